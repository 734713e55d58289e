//! The `utl` commands `defrag`, `backup` and `migrate`, which work directly on a member's data directory. `defrag`
//! shrinks the backend, `backup` copies the member, and `migrate` exists for compatibility with etcdutl and changes
//! nothing.

use std::{collections::BTreeMap, fs::File, path::Path, time::Duration};

use rustix::{
    fs::{CWD, FlockOperation, RenameFlags, fcntl_lock, renameat_with},
    io::Errno,
};

use super::{
    alarms::warn_of_alarms,
    directory::{Staging, failed},
    events::{self, Field},
    member_paths, path_flag,
    stopped::Stopped,
};
use crate::{
    cli::{
        fail::{self, Failure, Outcome},
        gnu_flags::Flags,
    },
    error::Fault,
    go,
    interchange::{self, NewMember},
    membership::Roster,
    state::Rows,
    storage::{Backend as _, Disk as _, MemBackend, OsDisk, Paths, RocksBackend, SnapDb},
    v2,
};

/// The size in bytes of the batches in which `defrag` copies backend rows.
const BATCH_BYTES: usize = 1 << 20;

/// The number of attempts that `utl backup` makes before it fails. A running member may delete a file during an
/// attempt.
const BACKUP_TRIES: usize = 4;

/// The interval at which `defrag` checks whether a running server has released its locks.
const LOCK_POLL: Duration = Duration::from_millis(50);

fn open_tables(dir: &Path) -> Result<RocksBackend, Fault> {
    RocksBackend::open(dir, &Default::default())
}

/// Returns the paths of the member in `--data-dir`. Fails unless that is a Kontiki data directory.
fn kontiki_paths(flags: &Flags) -> Result<Paths, Failure> {
    let data = Path::new(flags.text("data-dir"));
    let paths = member_paths(flags, data)?;
    if paths.backend.is_dir() {
        return Ok(paths);
    }
    let text = if SnapDb::is_etcds(&OsDisk, &paths) {
        format!("{} is an etcd data directory: use etcd's own etcdutl", data.display())
    } else {
        format!("{} is not a data directory", data.display())
    };
    Err(failed(text))
}

/// Returns whether a server holds the lock on the newest WAL segment or on the backend. Both are checked, because a
/// server takes and releases them one after the other.
///
/// Unlike `wal::check_unused`, this tries shared locks, so it does not disturb other commands that read the directory.
fn is_in_use(paths: &Paths) -> Result<bool, Failure> {
    let cannot_lock =
        |error: std::io::Error| failed(format!("lock {}: {}", paths.wal.display(), go::io_text(&error)));
    let names = OsDisk.list(&paths.wal).map_err(cannot_lock)?;
    let Some(newest) = names.iter().rfind(|name| name.ends_with(".wal")) else {
        return Err(failed(format!("no WAL found in {}", paths.wal.display())));
    };
    let segment = File::options().read(true).open(paths.wal.join(newest)).map_err(cannot_lock)?;
    match fcntl_lock(&segment, FlockOperation::NonBlockingLockShared) {
        Ok(()) => Ok(matches!(RocksBackend::lock_shared(&paths.backend), Err(Fault::Refused(_)))),
        Err(Errno::AGAIN | Errno::ACCESS) => Ok(true),
        Err(error) => Err(cannot_lock(error.into())),
    }
}

/// Returns a locked staging directory in `parent`, or `None` if a server or another `defrag` is in the way.
fn try_staging(paths: &Paths, parent: &Path) -> Result<Option<Staging>, Failure> {
    if is_in_use(paths)? {
        return Ok(None);
    }
    Ok(Staging::try_new(parent.join("handover.part"))?)
}

/// Waits until no server uses the data directory and no other `defrag` works in `parent`, then returns a locked staging
/// directory in `parent`. A `timeout` of zero means no limit.
///
/// It polls instead of blocking on a lock, because a running server moves on to new WAL segments, and to a new backend
/// after a snapshot.
fn wait_until_unused(paths: &Paths, parent: &Path, timeout: Duration) -> Result<Staging, Failure> {
    if let Some(staging) = try_staging(paths, parent)? {
        return Ok(staging);
    }
    diag!(
        "waiting for etcd to close and release its lock on {:?}. To defrag a running etcd instance, omit --data-dir.",
        paths.backend.display().to_string()
    );
    let released = async {
        loop {
            tokio::time::sleep(LOCK_POLL).await;
            if let Some(staging) = try_staging(paths, parent)? {
                return Ok(staging);
            }
        }
    };
    let limit = if timeout.is_zero() { Duration::MAX } else { timeout };
    fail::block_on(async {
        match tokio::time::timeout(limit, released).await {
            Ok(result) => result,
            Err(_) => Err(failed(format!(
                "timeout: {} is still in use by a server or another defrag",
                paths.data.display()
            ))),
        }
    })
}

/// Runs `utl defrag`: copies the backend's live rows into a new backend, which leaves out overwritten and deleted data,
/// and atomically swaps it with the old one.
pub fn defrag(flags: &Flags) -> Outcome {
    let paths = kontiki_paths(flags)?;
    let path = paths.backend.display().to_string();
    let cannot_replace = |error: std::io::Error| failed(format!("replace {path}: {}", go::io_text(&error)));
    // If the backend directory is a symbolic link, the new files go to the disk that it points to.
    let backend = OsDisk.resolve(&paths.backend).map_err(cannot_replace)?;
    let parent = backend.parent().unwrap_or(&paths.member);
    let staging = wait_until_unused(&paths, parent, flags.duration("timeout"))?;
    let member = Stopped::open(&paths)?;
    // The old files will be deleted, so check that they hold nothing that the copy would miss.
    RocksBackend::check_manifest(&paths.backend)?;
    member.log()?;
    let Some(old) = member.backend() else { return Ok(()) };

    log_sizes("defragmenting", &path, old.size()?, old.size_in_use()?);
    let new = open_tables(&staging.path)?;
    for batch in Rows::new(&old.snapshot()?, BATCH_BYTES) {
        new.write(batch?)?;
    }
    old.pass_on_compressed_size(&new)?;
    new.flush()?;
    let size = new.size()?;
    let used = new.size_in_use()?;
    drop(new);

    OsDisk
        .give_to_owner_of(&backend, &staging.path)
        .map_err(|error| failed(format!("chown {}: {}", staging.path.display(), go::io_text(&error))))?;
    renameat_with(CWD, &staging.path, CWD, &backend, RenameFlags::EXCHANGE)
        .map_err(|errno| cannot_replace(errno.into()))?;
    OsDisk.sync_parent(&backend).map_err(cannot_replace)?;
    log_sizes("finished defragmenting directory", &path, size, used);
    Ok(())
}

/// Logs `message` with the size of the backend at `path`, and the part of that size which is in use.
fn log_sizes(message: &str, path: &str, size: u64, used: u64) {
    let fields = [
        ("path", Field::Text(path)),
        ("current-db-size-bytes", Field::Number(size)),
        ("current-db-size", Field::Text(&go::human_size(size))),
        ("current-db-size-in-use-bytes", Field::Number(used)),
        ("current-db-size-in-use", Field::Text(&go::human_size(used))),
    ];
    events::info("utl/offline.rs", message, &fields);
}

/// Runs `utl backup`: copies a member's data, including entries that are only in its WAL so far, into the data
/// directory of a new one-member cluster. The source member may be running.
pub fn backup(flags: &Flags) -> Outcome {
    const NAME: &str = "etcdctl-v2-backup";
    let paths = kontiki_paths(flags)?;
    let cluster =
        BTreeMap::from([(NAME.to_owned(), vec!["http://use-flag--force-new-cluster:2080".to_owned()])]);
    // The new cluster has its own token, so that the copy never connects to its old cluster.
    let initial = Roster::initial(&cluster, &format!("backup {}", flags.text("backup-dir")))
        .map_err(|error| failed(error.to_string()))?;
    let me = initial.members().map(|member| member.id).next().expect("invalid single-member cluster");
    let wal = path_flag(flags, "backup-wal-dir");
    let member = NewMember { data: flags.text("backup-dir").into(), wal, founders: initial, me, bump: 0 };
    member.check_target(&OsDisk)?;

    let mut tries_left = BACKUP_TRIES;
    loop {
        tries_left -= 1;
        match copy_member(&paths, &member, flags.is_on("with-v3")) {
            Ok(()) => return Ok(()),
            // A running member may remove a file that is about to be read.
            Err(_) if tries_left > 0 => {}
            Err(fault) => return Err(fault.into()),
        }
    }
}

/// Creates `member` from the data of the member at `paths`. Unless `with_v3` is set, it copies only the v2 keys.
fn copy_member(paths: &Paths, member: &NewMember, with_v3: bool) -> Result<(), Fault> {
    let source = Stopped::open_unlocked(paths)?.acknowledged()?;
    if with_v3 {
        warn_of_alarms(&source)?;
        return interchange::make_member(&OsDisk, member, &source, open_tables);
    }
    let v2_only = MemBackend::new();
    v2_only.write(v2::Store::load(&source, true)?.to_rows())?;
    interchange::make_member(&OsDisk, member, &v2_only, open_tables)
}

/// Runs `utl migrate`, which only validates its flags. There is nothing to migrate: all Kontiki versions read the same
/// format, and so do all etcd versions after an export.
pub fn migrate(flags: &Flags) -> Outcome {
    let target = flags.text("target-version");
    let numbers: Vec<Option<u64>> = target.split('.').map(|number| number.parse().ok()).collect();
    match numbers.as_slice() {
        [Some(major), Some(minor)] if (*major, *minor) >= (3, 5) => {}
        [Some(_), Some(_)] => {
            return Err(Failure::args(format!("target version {target:?} not supported. Minimal \"3.5\"")));
        }
        _ => {
            return Err(Failure::args(format!(
                "wrong target version format, expected \"X.Y\", got {target:?}"
            )));
        }
    }
    kontiki_paths(flags)?;
    events::info("utl/offline.rs", "storage version up-to-date", &[("storage-version", Field::Text(target))]);
    Ok(())
}
