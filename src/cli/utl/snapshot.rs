//! The `utl` commands `snapshot status`, `snapshot restore` and `hashkv`, which describe a snapshot file or create a
//! member's data directory from it. `ctl` offers the first two as well, as etcdctl does.

use std::{path::Path, time::Duration};

use super::{
    alarms::warn_of_alarms,
    directory::failed,
    events::{self, Field},
    format, in_place, show,
    source::{Source, open_plain},
    wal_dir,
};
use crate::{
    cli::{
        clock,
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        output::Format,
        progress,
        report::{self, Cell, Column, Count},
    },
    go,
    interchange::{self, Checksum, NewMember, bbolt::Database},
    membership::{Roster, urls::Url},
    mvcc::{self, StoreOptions},
    server::{
        discovery,
        progress::{Counted, Meter},
        settings::Config,
    },
    storage::{DiskFile as _, OsDisk, OsFile, RocksBackend, RocksOptions, SnapDb},
    table::{Table, Tables as _},
    types::Revision,
};

/// Runs `snapshot status`: prints the hash, revision, key count and size of a snapshot file. The file need not end with
/// a SHA-256 checksum.
pub fn status(flags: &Flags) -> Outcome {
    let [path] = flags.args.as_slice() else {
        return Err(Failure::args("snapshot status requires exactly one argument"));
    };
    let format = format(flags)?;
    if let Err(error) = std::fs::metadata(path) {
        return Err(Failure::new(Exit::Error, format!("stat {path}: {}", go::io_text(&error))));
    }
    let database = Database::open(open_snapshot(path, flags)?, path)?;
    let summary = interchange::summarize(&database)?;
    if let Some(warning) = database.warning_for_etcd()? {
        diag!("Warning: {warning}.");
    }
    const COLUMNS: [Column; 4] = [
        Column("HASH", "Hash", "hash"),
        Column("REVISION", "Revision", "revision"),
        Column("TOTAL KEYS", "Keys", "totalKey"),
        Column("TOTAL SIZE", "Size", "totalSize"),
    ];
    let row = [
        Cell::hash(summary.hash),
        Cell::number(summary.revision.0),
        Cell::number(summary.rows),
        Cell::size(summary.size),
    ];
    // etcd 3.6 added the storage version. Scripts read the other formats by position, so those keep their four columns.
    let version = database.get(Table::Meta, b"storageVersion")?.unwrap_or_default();
    let version = match format {
        Format::Json => Cell::text(&version),
        Format::Fields => Cell::text(&version).unquoted(),
        _ => return show(report::print(format, &COLUMNS, Count::One, &[row])),
    };
    let columns = with_version(COLUMNS, Column("VERSION", "Version", "version"));
    let row = with_version(row, version);
    show(report::print(format, &columns, Count::One, &[row]))
}

/// Appends the version to the four other columns or cells of `snapshot status`.
fn with_version<T>([hash, revision, keys, size]: [T; 4], version: T) -> [T; 5] {
    [hash, revision, keys, size, version]
}

/// Runs `utl hashkv`: prints the KV hash of a snapshot or data directory. It equals the hash that `endpoint hashkv`
/// shows for the same data.
pub fn hash_kv(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let source = Source::open(flags)?;
    let store = mvcc::Store::open(source, StoreOptions { unread_bytes_max: 0, ..Default::default() })?;
    let hash = store.hash_kv(Revision(flags.int("rev"))).map_err(|error| match error {
        // Strip the `etcdserver: ` prefix, since no server is involved.
        mvcc::Error::Refused(refusal) => {
            Failure::new(Exit::Error, refusal.to_string().trim_start_matches("etcdserver: "))
        }
        mvcc::Error::Fault(fault) => fault.into(),
    })?;
    const COLUMNS: [Column; 3] = [
        Column("HASH", "Hash", "hash"),
        Column("HASH REVISION", "Hash revision", "hashRevision"),
        Column("COMPACT REVISION", "Compact revision", "compactRevision"),
    ];
    let row = [Cell::number(hash.hash), Cell::number(hash.revision.0), Cell::number(hash.compacted.0)];
    show(report::print(format, &COLUMNS, Count::One, &[row]))
}

/// Runs `snapshot restore`: creates the data directory of a new cluster's member from a snapshot file. Without
/// `--data-dir`, the directory is `<name>.etcd`.
pub fn restore(flags: &Flags) -> Outcome {
    // `ctl snapshot restore` calls this directly, bypassing `utl::run`, so the umask is set here too.
    OsDisk::restrict_umask();
    let [path] = flags.args.as_slice() else {
        return Err(Failure::args("snapshot restore requires exactly one argument"));
    };
    let member = new_member(flags)?;

    log_restore("restoring snapshot", path, &member);
    let meter = progress::meter();
    if !in_place::restore(path, &member, &meter)? {
        let database = open_checked(path, flags, &meter)?;
        events::info("utl/snapshot.rs", "Trimming membership information from the backend...", &[]);
        warn_of_alarms(&database)?;
        let _step = meter.step("writing the data directory", database.size());
        interchange::make_member(&OsDisk, &member, &database, |dir| {
            RocksBackend::open(dir, &RocksOptions::for_loading(database.size()))
        })?;
    }

    let cluster = member.founders.initial_cluster_id().to_string();
    for added in member.founders.members() {
        let fields = [
            ("cluster-id", Field::Text(&cluster)),
            ("local-member-id", Field::Text("0")),
            ("added-peer-id", Field::Text(&added.id.to_string())),
            ("added-peer-peer-urls", Field::List(&added.peer_urls)),
        ];
        events::info("utl/snapshot.rs", "added member", &fields);
    }
    log_restore("restored snapshot", path, &member);
    Ok(())
}

/// Logs `message` with the snapshot's `path` and the directories of `member`, as etcdutl does around a restore.
fn log_restore(message: &str, path: &str, member: &NewMember) {
    let member_dir = member.data.join("member");
    let wal_dir = member.wal.clone().unwrap_or_else(|| member_dir.join("wal"));
    let snap_dir = member_dir.join("snap");
    let fields = [
        ("path", Field::Text(path)),
        ("wal-dir", Field::Text(&wal_dir.display().to_string())),
        ("data-dir", Field::Text(&member.data.display().to_string())),
        ("snap-dir", Field::Text(&snap_dir.display().to_string())),
    ];
    events::info("utl/snapshot.rs", message, &fields);
}

/// Returns the new member that the flags of a restore describe. Fails unless its data and WAL directories are empty or
/// don't exist.
pub(super) fn new_member(flags: &Flags) -> Result<NewMember, Failure> {
    let member = described_member(flags)?;
    member.check_target(&OsDisk)?;
    Ok(member)
}

/// Returns the new member that the flags of a restore describe, like [`new_member`], but without checking its
/// directories.
pub(super) fn described_member(flags: &Flags) -> Result<NewMember, Failure> {
    let bump = u64::try_from(flags.int("bump-revision"))
        .map_err(|_| Failure::args("--bump-revision must not be negative"))?;
    if (bump > 0) != flags.is_on("mark-compacted") {
        return Err(Failure::args("--mark-compacted required if --revision-bump > 0"));
    }
    let initial = initial_members(flags)?;
    let name = flags.text("name");
    let me = initial
        .members()
        .find(|member| member.name == name)
        .map(|member| member.id)
        .expect("member name is not among the initial members");
    let data = match flags.text("data-dir") {
        "" => &format!("{name}.etcd"),
        data => data,
    };
    Ok(NewMember { data: data.into(), wal: wal_dir(flags, Path::new(data)), founders: initial, me, bump })
}

/// Builds the initial membership of the restored cluster from `--initial-cluster`. Fails unless it lists this member
/// with its advertised peer URLs.
fn initial_members(flags: &Flags) -> Result<Roster, Failure> {
    let peers = flags.text("initial-advertise-peer-urls");
    let mut config = Config {
        name: flags.text("name").into(),
        initial_cluster: flags.text("initial-cluster").into(),
        initial_cluster_token: flags.text("initial-cluster-token").into(),
        advertise_peer: Url::parse_list(peers).map_err(|error| failed(error.to_string()))?,
        ..Config::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| failed(error.to_string()))?;
    runtime
        .block_on(discovery::match_advertised_urls(&mut config))
        .map_err(|error| failed(error.to_string()))?;
    config.initial_roster().map_err(|error| failed(error.to_string()))
}

/// Opens a snapshot file, and rejects a placeholder without data. If the file is a copy of Kontiki's periodic
/// `member/snap/db`, it prints a note that says how old the copy is.
fn open_snapshot(path: &str, flags: &Flags) -> Result<OsFile, Failure> {
    let file = open_plain(path, flags)?;
    SnapDb::refuse_placeholder(&file, path)?;
    if SnapDb::of_file(&file) == SnapDb::Backup {
        let written = match SnapDb::written_at(&file) {
            Some(unix_seconds) => time_and_age(unix_seconds),
            None => "at an unknown time".into(),
        };
        diag!(
            "Note: {path} is a periodic copy from member/snap/db, written {written}. It lacks any later writes. To save \
             those too, run `kontiki utl salvage --data-dir DIR --output FILE` on the stopped member."
        );
    }
    Ok(file)
}

/// Describes a time in the past, such as "at 2026-01-04T20:30:00.000Z, 3h2m5s ago".
fn time_and_age(unix_seconds: u64) -> String {
    let time = clock::rfc3339(Duration::from_secs(unix_seconds));
    match clock::now().as_secs().checked_sub(unix_seconds) {
        Some(age) => format!("at {time}, {} ago", go::format_duration(Duration::from_secs(age))),
        None => format!("at {time}, which is ahead of this machine's clock"),
    }
}

/// Opens a snapshot file for a restore. Verifies its SHA-256 checksum unless `--skip-hash-check` is set, and checks
/// that its storage version is supported.
fn open_checked(path: &str, flags: &Flags, meter: &Meter) -> Result<Database<Counted<OsFile>>, Failure> {
    let file = meter.count(open_snapshot(path, flags)?);
    if !flags.is_on("skip-hash-check") {
        let _step = meter.step("checking the hash", file.len().unwrap_or(0));
        match interchange::checksum(&file, path)? {
            Checksum::Right => {}
            Checksum::Missing => {
                let text = "snapshot missing hash but --skip-hash-check=false";
                return Err(Failure::new(Exit::Error, text));
            }
            Checksum::Wrong { expected, found } => {
                let text = format!(
                    "expected sha256 [{}], got [{}]",
                    decimal_bytes(&expected),
                    decimal_bytes(&found)
                );
                return Err(Failure::new(Exit::Error, text));
            }
        }
    }
    let database = Database::open_with_prefix(file, path, &format!("{path}: "))?;
    interchange::check_version(&database, path)?;
    Ok(database)
}

/// Formats `bytes` as decimal numbers with spaces between them, as Go prints a byte slice.
fn decimal_bytes(bytes: &[u8]) -> String {
    let numbers: Vec<_> = bytes.iter().map(u8::to_string).collect();
    numbers.join(" ")
}
