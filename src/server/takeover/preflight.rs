//! Checks everything that a takeover of etcd's data directory and the following startup will need: the directory, disk
//! space, flags, certificates, keys and peers.
//!
//! No check writes, listens or takes a lock, so [`check`] can run while etcd is running. A takeover runs the same
//! checks before it converts anything.
#![allow(clippy::disallowed_methods)] // This code runs only in production, on real files.

use std::{
    collections::BTreeMap,
    fs, io,
    net::{IpAddr, UdpSocket},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use rustix::{
    fs::{Access, access},
    process::geteuid,
};

use super::leftovers;
use crate::{
    go,
    interchange::{self, Inspection, takeover::database_paths},
    server::{
        backup::store,
        discovery,
        member::jwt,
        net::{Tls, TlsFailure, pki::pem},
        peer::{ClientError, version_of},
        ports::open::peer_source_address,
        progress::Meter,
        settings::{Config, Extensions, JOURNAL, TlsFiles, V2Deprecation},
    },
    state::AlarmKind,
    storage::{BackendState, Disk as _, OsDisk, Paths, SnapDb, wal::WalOptions},
};

/// The timeout for a request for a peer's etcd version.
pub(super) const PEER_TIMEOUT: Duration = Duration::from_secs(2);

/// The results of the preflight checks for a takeover of etcd's data directory.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// Descriptions of the problems found, any of which prevents the takeover.
    pub problems: Vec<String>,
    pub warnings: Vec<String>,
    /// The contents of etcd's data directory, or `None` if it can't be read or is already Kontiki's.
    pub inspection: Option<Inspection>,
}

/// Runs all preflight checks for taking over the etcd data directory named in `config`, and returns the problems and
/// warnings found. Changes nothing, so etcd may be running.
pub(crate) async fn check(config: &Config, extensions: &Extensions, meter: &Meter) -> Report {
    let mut report = Report::default();
    report.check_listeners(config);
    let peer_tls = report.check_files(config);
    let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());
    report.check_layout(config, &paths);
    report.check_database(&paths, meter);
    if let Err(fault) = store::of_member(config, extensions) {
        report.problems.push(fault.to_string());
    }
    report.check_settings(config, extensions);
    if let Some(tls) = peer_tls {
        report.check_peers(&tls).await;
    }
    report
}

/// Returns an error if the peer `name` runs etcd 3.4 or older. Kontiki, like etcd 3.5, writes log entries that such a
/// peer does not know, and at which it would panic on every start.
pub(super) fn check_peer_version(name: &str, version: &str) -> Result<(), String> {
    if !is_before_3_5(version) {
        return Ok(());
    }
    Err(format!(
        "member {} runs etcd {}, which would crash at every start on entries that this version writes: upgrade all members \
         to etcd 3.5 or newer first",
        name.escape_debug(),
        version.escape_debug()
    ))
}

/// Returns whether etcd `version` is a 3.5 from before the stricter permission checks in transactions.
fn has_laxer_permissions(version: &str) -> bool {
    let patch = version.strip_prefix("3.5.").and_then(|patch| patch.parse::<u32>().ok());
    patch.is_some_and(|patch| patch < 29)
}

fn is_before_3_5(version: &str) -> bool {
    let mut parts = version.split('.').map(|part| part.parse::<u32>().unwrap_or(0));
    (parts.next(), parts.next()) < (Some(3), Some(5))
}

impl Report {
    /// Checks that no link, file or directory in the data directory would keep the server from starting.
    fn check_layout(&mut self, config: &Config, paths: &Paths) {
        if let Err(fault) = paths.check_links(&OsDisk) {
            self.problems.push(fault.to_string());
        }
        if paths.member.exists() && paths.data.join("proxy").exists() {
            self.problems
                .push(format!("both member and proxy directories exist in {}", paths.data.display()));
        }
        if config.client_tls.auto || config.peer_tls.auto {
            self.check_is_no_file(&paths.data.join("fixtures"));
        }
        self.check_is_no_file(&paths.backend);
    }

    /// Reports a problem if there is a file at `path`, where the server will need a directory.
    fn check_is_no_file(&mut self, path: &Path) {
        if path.is_file() {
            self.problems
                .push(format!("{} is a file, and the server needs a directory there", path.display()));
        }
    }

    /// Checks that the data directory has a database of etcd, and then checks its contents. Reports nothing if the
    /// directory is already Kontiki's.
    fn check_database(&mut self, paths: &Paths, meter: &Meter) {
        let database = paths.snap.join("db");
        let metadata = fs::metadata(&database);
        if matches!(BackendState::of(&OsDisk, paths), Ok(BackendState::Current)) {
            return;
        }
        if matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Placeholder)) {
            self.problems.push(format!(
                "{} is not a data directory of etcd: {} is Kontiki's placeholder",
                paths.data.display(),
                database.display()
            ));
            return;
        }
        if matches!(SnapDb::of(&OsDisk, paths), Ok(SnapDb::Backup)) {
            self.problems.push(SnapDb::advice(paths));
            return;
        }

        let owner = match metadata {
            Ok(metadata) => metadata.uid(),
            Err(error) => {
                self.problems.push(format!(
                    "{} is not a data directory of etcd (open {}: {}): give etcd's --data-dir",
                    paths.data.display(),
                    database.display(),
                    go::io_text(&error)
                ));
                return;
            }
        };
        let user = geteuid().as_raw();
        if owner != user {
            self.warnings.push(format!(
                "etcd's files belong to user {owner}, and permissions were checked for user {user}: run the \
                 check as the user of the service"
            ));
        }
        self.check_directory(paths, meter);
    }

    /// Checks that etcd's data directory is writable, that all its data can be read, and that there is enough disk
    /// space for a copy.
    pub(super) fn check_directory(&mut self, paths: &Paths, meter: &Meter) {
        let mut written = vec![paths.data.clone(), paths.member.clone(), paths.snap.clone()];
        if paths.wal.exists() {
            written.push(paths.wal.clone());
            written.extend(files_with_extension(&paths.wal, "wal").into_iter().max());
        }
        self.problems.extend(written.iter().filter_map(|path| unwritable_reason(path)));

        let _step = meter.step("checking etcd's data", database_bytes(paths));
        let mut inspection = match interchange::inspect(&meter.count(OsDisk), paths) {
            Ok(inspection) => inspection,
            Err(fault) => {
                self.problems.push(fault.to_string());
                return;
            }
        };
        self.problems.append(&mut inspection.problems);
        self.check_free_space(paths, inspection.data_bytes);
        for alarm in &inspection.alarms {
            let kind = if alarm.kind == AlarmKind::NoSpace { "NOSPACE" } else { "CORRUPT" };
            let member = alarm.member;
            self.warnings.push(format!("member {member} has raised the alarm {kind}, which stays raised"));
        }
        self.inspection = Some(inspection);
    }

    /// Reports a problem for each file system that lacks the free space that the takeover needs. `data_bytes` is the
    /// uncompressed size of the new backend.
    fn check_free_space(&mut self, paths: &Paths, data_bytes: u64) {
        let mut copied =
            [files_with_extension(&paths.wal, "wal"), files_with_extension(&paths.snap, "snap")].concat();
        for database in database_paths(&OsDisk, paths) {
            // On the same file system, a hard link takes the place of a copy.
            if device_id(&database) != device_id(&paths.data) {
                copied.push(database);
            }
        }
        let copied_bytes: u64 =
            copied.iter().filter_map(|file| fs::metadata(file).ok()).map(|metadata| metadata.len()).sum();

        // The server will reserve one more segment.
        let segment = WalOptions::default().segment_bytes;
        let mut disks = BTreeMap::new();
        for (dir, bytes) in [(&paths.data, copied_bytes), (&paths.member, data_bytes), (&paths.wal, segment)]
        {
            let (_, needed) = disks.entry(device_id(dir)).or_insert((dir, 0));
            *needed += bytes;
        }

        for (dir, needed) in disks.into_values() {
            match OsDisk.room(dir) {
                Ok(free) if free < needed => self.problems.push(format!(
                    "the disk of {} has {} free, and a takeover needs {} for a copy of the data and the WAL: free disk space",
                    dir.display(),
                    go::human_size(free),
                    go::human_size(needed)
                )),
                Ok(_) => {}
                Err(error) => {
                    self.warnings.push(format!("the free space of {} is not known: {error}", dir.display()));
                }
            }
        }
    }

    /// Reports a problem or warning if etcd has v2 data that the server would reject, delete or not serve, given
    /// `--v2-deprecation` (`stage`) and `--enable-v2` (`served`).
    fn check_v2_content(&mut self, stage: V2Deprecation, served: bool) {
        let Some(inspection) = &self.inspection else { return };
        if !inspection.has_v2_content {
            return;
        }

        let example = inspection.v2_keys.first().map(|key| format!(", such as {key:?}")).unwrap_or_default();
        let description = format!("etcd has data of the v2 API ({} keys{example})", inspection.v2_keys.len());
        if stage == V2Deprecation::WriteOnly {
            self.problems.push(format!("{description}: {}", V2Deprecation::DISALLOWED));
        } else if stage.drops_data() {
            self.warnings.push(format!(
                "{description}, which --v2-deprecation={stage} deletes if this is the only member"
            ));
        } else if !served {
            self.warnings.push(format!("{description}, which are kept, but served only with --enable-v2"));
        }
    }

    /// Checks the flags whose problems the server would otherwise notice only after the takeover: the tracing address,
    /// the v2 flags, the settings that etcd has ignored, and the backend quota.
    pub(super) fn check_settings(&mut self, config: &Config, extensions: &Extensions) {
        if config.tracing.enabled
            && let Err(error) = format!("http://{}", config.tracing.address).parse::<hyper::Uri>()
        {
            self.problems.push(format!("--distributed-tracing-address: {error}"));
        }
        self.check_v2_content(extensions.v2.stage(config), extensions.v2.enabled);

        let Some(inspection) = &self.inspection else { return };
        self.problems.extend(skipped_authority(&config.client_tls));
        self.problems.extend(skipped_authority(&config.peer_tls));
        let leftovers = leftovers::check(inspection, config, extensions);
        self.problems.extend(leftovers.problems);
        self.warnings.extend(leftovers.warnings);
        if inspection.data_bytes >= config.quota_bytes() {
            self.problems.push(format!(
                "the store has {} bytes, and its quota is {}, so the first write would raise the alarm NOSPACE: raise \
                 --quota-backend-bytes",
                inspection.data_bytes,
                config.quota_bytes()
            ));
        }
    }

    /// Checks that the other members are reachable with this member's peer certificate, and that they run etcd 3.5 or
    /// newer.
    pub(super) async fn check_peers(&mut self, tls: &Arc<Tls>) {
        let Some(inspection) = &self.inspection else { return };
        let peers: Vec<_> =
            inspection.roster.members().filter(|member| member.id != inspection.handed.node).collect();
        let peer_urls: Vec<String> = peers.iter().flat_map(|peer| peer.peer_urls.clone()).collect();
        discovery::look_up_ahead(&peer_urls).await;
        let responses =
            join_all(peers.iter().map(|peer| version_of(tls, &peer.peer_urls, PEER_TIMEOUT))).await;
        let none_responded = responses.iter().all(Result::is_err);

        for (peer, response) in peers.iter().zip(responses) {
            let name = if peer.name.is_empty() { peer.id.to_string() } else { peer.name.clone() };
            let error = match response {
                Ok(versions) => {
                    if let Err(problem) = check_peer_version(&name, &versions.server) {
                        self.problems.push(problem);
                    }
                    if inspection.has_auth && has_laxer_permissions(&versions.server) {
                        self.warnings.push(format!(
                            "member {} runs etcd {}, which permits operations in transactions that Kontiki denies, so their \
                             data could diverge: upgrade all members to etcd 3.5.29 or newer first",
                            name.escape_debug(),
                            versions.server.escape_debug()
                        ));
                    }
                    continue;
                }
                Err(error) => error,
            };

            let is_tls = matches!(&error, ClientError::Unreachable { error, .. } if TlsFailure::is(error));
            let unreachable = format!("member {} can't be reached ({error})", name.escape_debug());
            if none_responded && is_tls {
                self.problems.push(format!(
                    "{unreachable}: check --peer-cert-file, --peer-key-file and --peer-trusted-ca-file"
                ));
            } else if inspection.roster.version().is_some_and(is_before_3_5) {
                self.problems.push(format!(
                    "{unreachable}, and the cluster's version is before 3.5: start that member with etcd 3.5 or \
                     newer first"
                ));
            } else {
                self.warnings
                    .push(format!("{unreachable}: the cluster may have no quorum while this one is down"));
            }
        }
    }

    /// Reports the listen URLs that the server could not bind even after etcd has released its ports.
    fn check_listeners(&mut self, config: &Config) {
        let flags =
            [&config.listen_peer, &config.listen_client, &config.listen_client_http, &config.listen_metrics];
        // The first flag that names each address.
        let mut first_flag = BTreeMap::new();
        for (flag, urls) in flags.into_iter().enumerate() {
            for url in urls {
                let is_exclusive = !config.reuse_port && !url.address().ends_with(":0");
                let address = url.address().replace("localhost:", "127.0.0.1:");
                let problem = if url.scheme().is_unix() {
                    unwritable_reason(directory_of(Path::new(url.address())))
                } else if is_exclusive && *first_flag.entry(address).or_insert(flag) != flag {
                    Some("another listener of this server has the same address".into())
                } else if url.host().parse().is_ok_and(is_foreign) {
                    Some("this machine does not have that address".into())
                } else {
                    None
                };
                if let Some(why) = problem {
                    self.problems.push(format!("can't listen at {url}: {why}"));
                }
            }
        }
    }

    /// Checks the files that the server opens before a takeover: the JWT keys, the log outputs, and the TLS
    /// certificates and keys. Returns the TLS configuration for peers, if it is usable.
    fn check_files(&mut self, config: &Config) -> Option<Arc<Tls>> {
        if let Err(fault) = jwt::of_flag(&config.auth_token) {
            self.problems.push(fault.to_string());
        }
        for name in &config.logging.outputs {
            if let Some(why) = unusable_log_output(name) {
                self.problems.push(format!("--log-outputs: {why}"));
            }
        }

        let listeners = [&config.listen_client, &config.listen_client_http, &config.listen_metrics];
        if listeners.into_iter().flatten().any(|url| url.scheme().is_tls()) {
            self.check_tls("clients", &config.client_tls, config);
        }
        let peers = self.check_tls("peers", &config.peer_tls, config)?;
        Some(Arc::new(peers.dialling_from(peer_source_address(config))))
    }

    fn check_tls(&mut self, side: &str, files: &TlsFiles, config: &Config) -> Option<Tls> {
        // With auto TLS, the server would generate a certificate. The checks need none, because no peer asks for it.
        let automatic = files.auto && files.cert.is_empty();
        let all_files =
            if automatic { TlsFiles { trust_any: true, ..TlsFiles::default() } } else { files.clone() };
        let first_problem = match load_tls(side, all_files, config) {
            Ok(tls) => return Some(tls),
            Err(problem) => problem,
        };
        self.problems.push(first_problem.clone());

        // Loading stops at the first bad file. To report all of them, load each one separately.
        let TlsFiles { cert, key, client_cert, client_key, trusted_ca, crl, .. } = files.clone();
        let parts = [
            TlsFiles { cert, key, ..TlsFiles::default() },
            TlsFiles { client_cert, client_key, ..TlsFiles::default() },
            TlsFiles { trusted_ca, ..TlsFiles::default() },
            TlsFiles { crl, ..TlsFiles::default() },
        ];
        for part in parts {
            if let Err(problem) = load_tls(side, part, config)
                && problem != first_problem
            {
                self.problems.push(problem);
            }
        }
        None
    }
}

/// Loads the TLS `files` of `side`, which is "clients" or "peers". The error is the problem to report.
fn load_tls(side: &str, files: TlsFiles, config: &Config) -> Result<Tls, String> {
    let tls = Tls::new(files, config.tls.clone());
    tls.load().map_err(|error| format!("TLS for {side}: {error}"))?;
    Ok(tls)
}

/// Returns why the server could not log to `name`, an item of `--log-outputs`, or `None` if it could.
fn unusable_log_output(name: &str) -> Option<String> {
    if ["default", "stdout", "stderr", JOURNAL].contains(&name) {
        return None;
    }
    let file = Path::new(name.strip_prefix("file://").unwrap_or(name));
    let written = if file.exists() { file } else { directory_of(file) };
    if let Some(problem) = unwritable_reason(written) {
        return Some(problem);
    }
    if file.is_dir() {
        return Some(format!("{name} is a directory"));
    }
    None
}

/// Returns the id of the file system that holds `path`, or `None` if that can't be determined.
fn device_id(path: &Path) -> Option<u64> {
    fs::metadata(path).ok().map(|metadata| metadata.dev())
}

/// Returns the problem with a CA in `files` that etcd has skipped, and that Kontiki would trust.
fn skipped_authority(files: &TlsFiles) -> Option<String> {
    let authorities = fs::read(&files.trusted_ca).ok()?;
    if !pem::has_block_after_mark(&authorities) {
        return None;
    }
    Some(format!(
        "etcd has skipped the CA after a byte order mark in {}, but Kontiki would trust it: remove that CA, or the mark if \
         the CA is meant",
        files.trusted_ca
    ))
}

/// Returns the size in bytes of etcd's database file, including free pages, or 0 if it is unknown. Used for progress
/// reports.
pub(crate) fn database_bytes(paths: &Paths) -> u64 {
    fs::metadata(paths.snap.join(SnapDb::NAME)).map_or(0, |metadata| metadata.len())
}

/// Returns the files in `directory` that have `extension`. The list is empty if the directory can't be read, which
/// other checks report.
fn files_with_extension(directory: &Path, extension: &str) -> Vec<PathBuf> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|actual| actual == extension))
        .collect()
}

/// Returns whether `ip` is not an address of this machine. Tests that by binding a UDP socket, which sends nothing.
fn is_foreign(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
}

fn directory_of(file: &Path) -> &Path {
    file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn unwritable_reason(path: &Path) -> Option<String> {
    let error = access(path, Access::WRITE_OK).err()?;
    Some(format!(
        "user {} can't write to {}: {}",
        geteuid().as_raw(),
        path.display(),
        go::io_text(&error.into())
    ))
}
