//! The `utl` commands `snapshot status`, `snapshot restore` and `hashkv`, which describe a snapshot file or create a
//! member's data directory from it. `ctl` offers the first two as well, as etcdctl does.

use std::{path::Path, time::Duration};

use super::{
    alarms::warn_of_alarms,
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
    show(report::print(
        format,
        &with(COLUMNS, Column("VERSION", "Version", "version")),
        Count::One,
        &[with(row, version)],
    ))
}

fn with<T>([hash, revision, keys, size]: [T; 4], version: T) -> [T; 5] {
    [hash, revision, keys, size, version]
}

/// Runs `utl hashkv`: prints the KV hash of a snapshot or data directory. It equals the hash that `endpoint hashkv`
/// shows for the same data.
pub fn hash_kv(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let store =
        mvcc::Store::open(Source::open(flags)?, StoreOptions { unread_bytes_max: 0, ..Default::default() })?;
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
    let data = &member.data.display().to_string();
    let dir = |name: &str| Path::new(data).join("member").join(name).display().to_string();
    let wal = member.wal.as_ref().map_or_else(|| dir("wal"), |dir| dir.display().to_string());
    let snap = dir("snap");
    let diag = |message| {
        let fields = [("path", path.as_str()), ("wal-dir", &wal), ("data-dir", data), ("snap-dir", &snap)];
        events::info("utl/snapshot.rs", message, &fields.map(|(name, text)| (name, Field::Text(text))));
    };
    diag("restoring snapshot");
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
    for one in member.founders.members() {
        let fields = [
            ("cluster-id", Field::Text(&cluster)),
            ("local-member-id", Field::Text("0")),
            ("added-peer-id", Field::Text(&one.id.to_string())),
            ("added-peer-peer-urls", Field::List(&one.peer_urls)),
        ];
        events::info("utl/snapshot.rs", "added member", &fields);
    }
    diag("restored snapshot");
    Ok(())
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
    if (bump > 0) != flags.on("mark-compacted") {
        return Err(Failure::args("--mark-compacted required if --revision-bump > 0"));
    }
    let initial = initial_members(flags)?;
    let name = flags.text("name");
    let me = initial.members().find(|member| member.name == name).map(|member| member.id);
    let me = me.expect("member name is not among the initial members");
    let data = match flags.text("data-dir") {
        "" => &format!("{name}.etcd"),
        data => data,
    };
    Ok(NewMember { data: data.into(), wal: wal_dir(flags, Path::new(data)), founders: initial, me, bump })
}

/// Builds the initial membership of the restored cluster from `--initial-cluster`. Fails unless it lists this member
/// with its advertised peer URLs.
fn initial_members(flags: &Flags) -> Result<Roster, Failure> {
    let refused = |error: String| Failure::new(Exit::Error, error);
    let peers = flags.text("initial-advertise-peer-urls");
    let mut config = Config {
        name: flags.text("name").into(),
        initial_cluster: flags.text("initial-cluster").into(),
        initial_cluster_token: flags.text("initial-cluster-token").into(),
        advertise_peer: Url::parse_list(peers).map_err(|error| refused(error.to_string()))?,
        ..Config::default()
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| refused(error.to_string()))?;
    let matched = runtime.block_on(discovery::match_advertised_urls(&mut config));
    matched.and_then(|()| config.initial_roster()).map_err(|error| refused(error.to_string()))
}

/// Opens a snapshot file, and rejects a placeholder without data. If the file is a copy of Kontiki's periodic
/// `member/snap/db`, it prints a note that says how old the copy is.
fn open_snapshot(path: &str, flags: &Flags) -> Result<OsFile, Failure> {
    let file = open_plain(path, flags)?;
    SnapDb::refuse_placeholder(&file, path)?;
    if SnapDb::of_file(&file) == SnapDb::Backup {
        let written = SnapDb::written_at(&file).map_or_else(|| "at an unknown time".into(), time_and_age);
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

/// Opens a snapshot file for a restore. Verifies its SHA-256 checksum unless `--skip-hash-check` is set, and checks that its
/// storage version is supported.
fn open_checked(path: &str, flags: &Flags, meter: &Meter) -> Result<Database<Counted<OsFile>>, Failure> {
    let file = meter.count(open_snapshot(path, flags)?);
    if !flags.on("skip-hash-check") {
        let _step = meter.step("checking the hash", file.len().unwrap_or(0));
        match interchange::checksum(&file, path)? {
            Checksum::Right => {}
            Checksum::Missing => {
                let text = "snapshot missing hash but --skip-hash-check=false";
                return Err(Failure::new(Exit::Error, text));
            }
            Checksum::Wrong { expected, found } => {
                let list = |hash: Vec<u8>| hash.iter().map(u8::to_string).collect::<Vec<_>>().join(" ");
                let text = format!("expected sha256 [{}], got [{}]", list(expected), list(found));
                return Err(Failure::new(Exit::Error, text));
            }
        }
    }
    let database = Database::open_with_prefix(file, path, &format!("{path}: "))?;
    interchange::check_version(&database, path)?;
    Ok(database)
}
