//! Boots a member from its data directory: bootstraps a new cluster, joins one, or restarts. It validates and opens the
//! WAL and the backend, and returns a [`Booted`], from which `start` launches the workers.

use std::{io, path::Path};

use super::{
    admission::{FORCE_SURVIVOR, InitialMember, Joined},
    bootstrap,
    directory::{self, Begin, Contents},
    forcing,
    history_file::{self, Known},
    joining::join,
    log_tail,
    log_worker::SnapshotFiles,
    recovery::{self, UnappliedMembership},
    space,
    stop_reason::StopReason,
    stored,
};
use crate::{
    error::Fault,
    membership::{Change, Member, Roster},
    mvcc::{SavedIndexName, Unusable},
    node::Start,
    raft::{Entry, HardState, Payload, Restored, SnapshotMeta},
    runtime::{Clock, Entropy as _, MemoryBudget, Part, Runtime},
    server::settings::{MemberOptions, Settings},
    state::{AlarmKind, Machine, MachineOptions},
    storage::{
        Backend, BackendState, Disk, OpenMode, Paths, SnapDb, index_file, snapshot_body, snapshot_dir,
        snapshot_file,
        wal::{self, Opening, StoredLog, Wal, WalOptions},
        wal_id::WalId,
    },
    types::{ClusterId, Index, NodeId, Term},
};

/// A member whose WAL and backend are opened and recovered, and whose workers can be started.
pub(crate) struct Booted<R: Runtime> {
    pub me: NodeId,
    pub cluster: ClusterId,
    pub history: Known,
    pub wal: Wal<R::Disk>,
    pub end: wal::EndMark<<R::Disk as Disk>::File>,
    pub files: SnapshotFiles<R::Disk>,
    pub machine: Machine<R::Backend>,
    pub restored: Restored,
    pub start: Start,
    /// The peers learned while joining a cluster. Their URLs are used to reach them until the member's own log lists
    /// them.
    pub remotes: Vec<Member>,
    /// The membership according to the log, including unapplied entries. Peers may request the member list before the
    /// backend has caught up.
    pub log_membership: UnappliedMembership,
    /// Set if this is an initial member of a new cluster that must first confirm with its peers that it has not run
    /// before.
    pub(super) initial_member: Option<InitialMember>,
}

impl<R: Runtime> Booted<R> {
    /// Returns whether the member has never had a leader: its term is at most 1, and it has applied no entry.
    pub fn is_new(&self) -> bool {
        self.restored.hard.term <= Term(1) && self.restored.applied == Index(0)
    }
}

/// Checks what the data directory holds, then bootstraps a cluster, joins one or restarts.
pub(crate) async fn boot<R: Runtime>(
    runtime: &R,
    options: &Settings,
    paths: &Paths,
) -> Result<Booted<R>, StopReason> {
    let disk = runtime.disk();
    wal::check_unused(&disk, &paths.wal)?;
    let contents = inspect_dir(&disk, paths)?;
    let begin = directory::begin(contents).map_err(|unusable_dir| unusable_dir.explain(paths))?;
    prepare_dirs(&disk, paths, contents)?;
    if begin == Begin::Restart {
        let starts_over = contents.may_start_over() && is_only_bootstrapped(&disk, options, paths)?;
        if !starts_over {
            return restart(runtime, options, paths, contents.bootstrapping).await;
        }
    }

    // A member without data ignores `--force-new-cluster`. If it obeyed after losing its disk, it would remove the
    // members that have the data, and skip admission.
    if options.force_new_cluster {
        tracing::warn!(
            "--force-new-cluster is ignored: this member has no data. To recover a cluster, stop this member, and \
             {FORCE_SURVIVOR}"
        );
    }
    let (joined, initial_changes) =
        if options.existing { (join(runtime, options).await?, Vec::new()) } else { new_cluster(options)? };
    if contents.bootstrapping {
        // The member never took part, so it starts over: its flags may have changed. The bootstrap marker stays until
        // there is a new WAL, because a backend with neither looks like that of a member that lost its WAL.
        wal::remove(&disk, &paths.wal)?;
    }
    forget_previous_wal(&disk, paths)?;
    // A sole initial member has no peer to ask. It needs the marker, too: a crash may leave its WAL empty.
    let bootstraps = !initial_changes.is_empty();
    if bootstraps {
        bootstrap::begin(&disk, paths)?;
    }

    let identity = wal::Identity { node: joined.id, cluster: joined.cluster };
    let mut wal = Wal::create(disk.clone(), &paths.wal, identity, wal_options(options))?;
    let entries: Vec<Entry> = initial_changes
        .into_iter()
        .zip(1..)
        .map(|(change, index)| Entry { term: Term(1), index: Index(index), payload: Payload::Change(change) })
        .collect();
    let mut hard = HardState::default();
    if let Some(last) = entries.last() {
        hard = HardState { term: last.term, vote: None, commit: last.index };
        wal.append(&entries, Some(hard), true)?;
    } else if contents.bootstrapping {
        bootstrap::end(&disk, paths)?;
    }

    tracing::info!(local_member_id = %joined.id, cluster_id = %joined.cluster, "starting local member");
    let backend = runtime.open_backend(&paths.backend).map_err(StopReason::of_backend)?;
    let found = Found {
        backend,
        machine: None,
        history: Known::Pending,
        wal_id: WalId::new(identity, None),
        hard,
        log: Log::New(entries),
        is_forced: false,
    };
    finish(runtime, options, paths, joined, bootstraps, wal, found).await
}

/// Removes the files that describe a previous WAL of this data directory, before a new WAL is created.
fn forget_previous_wal(disk: &impl Disk, paths: &Paths) -> Result<(), Fault> {
    wal::forget_end(disk, paths)?;
    WalId::forget(disk, paths)?;
    history_file::store(disk, paths, None)?;
    snapshot_file::remove_after(disk, &paths.snap, Index(0))
}

/// Returns whether the WAL holds only the entries that an initial member writes before it takes part in Raft. It holds
/// more if etcd has run on the directory since.
fn is_only_bootstrapped(disk: &impl Disk, options: &MemberOptions, paths: &Paths) -> Result<bool, Fault> {
    let (_, log) = Wal::lock(disk.clone(), &paths.wal, wal_options(options))?;
    let log = log.load(disk)?;
    Ok(recovery::is_only_bootstrapped(&log.hard_state, &log.start, &log.entries))
}

/// The on-disk state that a starting member continues from.
struct Found<B: Backend> {
    backend: B,
    /// The state machine, if startup has already opened it on the read-only backend.
    machine: Option<Opened<B>>,
    history: Known,
    wal_id: WalId,
    hard: HardState,
    log: Log,
    /// Whether `--force-new-cluster` applies to this start.
    is_forced: bool,
}

/// The Raft log that a starting member continues from.
enum Log {
    /// The initial log entries of a member that starts without data.
    New(Vec<Entry>),
    /// The WAL of a restarting member, and the memory budget that limits how many of its entries are loaded.
    Stored(Box<StoredLog>, MemoryBudget),
}

/// An opened state machine.
struct Opened<B: Backend> {
    machine: Machine<B>,
    /// The reason why the saved key index was unusable, if it was.
    unusable_index: Option<Unusable>,
}

pub(crate) fn wal_options(options: &MemberOptions) -> WalOptions {
    WalOptions { segment_bytes: options.segment_bytes, wals_max: options.wals_max, ..WalOptions::default() }
}

/// Creates the data directories, checks that they are writable, and syncs them. The sync is needed because a killed
/// process may have left unsynced changes that this start acts on, and that a power loss would undo.
fn prepare_dirs(disk: &impl Disk, paths: &Paths, contents: Contents) -> Result<(), Fault> {
    // Remove leftovers before writing anything, because they may be what fills the disk.
    snapshot_file::remove_leftovers(disk, &paths.snap)?;
    snapshot_dir::remove_all_outgoing(disk, paths)?;
    for dir in [&paths.data, &paths.member, &paths.snap] {
        prepare_dir(disk, dir)
            .map_err(|e| Fault::io(format!("cannot access data directory {}", dir.display()), e))?;
    }
    if contents.log {
        disk.sync_dir(&paths.wal).map_err(|e| Fault::io(format!("sync {}", paths.wal.display()), e))?;
    }
    Ok(())
}

/// Creates `dir`, checks that a file can be created in it, and syncs it.
fn prepare_dir(disk: &impl Disk, dir: &Path) -> io::Result<()> {
    disk.create_dir_all(dir)?;
    let touch = dir.join(".touch");
    drop(disk.open(&touch, OpenMode::Truncate)?);
    disk.remove_file(&touch)?;
    disk.sync_dir(dir)
}

fn exists(disk: &impl Disk, path: &Path) -> Result<bool, Fault> {
    disk.exists(path).map_err(|e| Fault::io(format!("stat {}", path.display()), e))
}

/// Inspects which kinds of files the data directory holds, without modifying it.
fn inspect_dir(disk: &impl Disk, paths: &Paths) -> Result<Contents, Fault> {
    let db = SnapDb::of(disk, paths)
        .map_err(|e| Fault::io(format!("stat {}", paths.snap.join("db").display()), e))?;
    Ok(Contents {
        log: wal::exists(disk, &paths.wal)?,
        backend: BackendState::of(disk, paths)? == BackendState::Current,
        etcd: db == SnapDb::Etcd,
        backup: db == SnapDb::Backup,
        bootstrapping: exists(disk, &paths.founding)?,
        snapshot: !snapshot_file::list_snapshots(disk, &paths.snap)?.is_empty(),
        restoring: exists(disk, &paths.restoring)?,
    })
}

/// Returns this member's identity in a newly bootstrapped cluster, and the membership changes that its log begins with.
fn new_cluster(options: &MemberOptions) -> Result<(Joined, Vec<Change>), Fault> {
    let roster =
        Roster::initial(&options.cluster, &options.token).map_err(|e| Fault::Refused(e.to_string()))?;
    let Some(me) = roster.members().find(|member| member.name == options.name) else {
        return Err(Fault::Refused(format!(
            "couldn't find local name \"{}\" in the initial cluster configuration",
            options.name
        )));
    };
    let joined = Joined { id: me.id, cluster: roster.initial_cluster_id(), others: Vec::new() };
    let roster = if options.own_names { roster.without_names() } else { roster };
    Ok((joined, roster.bootstrap_changes()))
}

/// Restarts the member from its existing data directory. The WAL and the backend are validated before the first write.
async fn restart<R: Runtime>(
    runtime: &R,
    options: &Settings,
    paths: &Paths,
    bootstraps: bool,
) -> Result<Booted<R>, StopReason> {
    let disk = runtime.disk();
    let read_only = runtime.read_backend(&paths.backend).map_err(StopReason::of_backend)?;
    let dir = stored::describe(&disk, paths, read_only.as_ref()).map_err(StopReason::of_backend)?;
    let applied = dir.applied();
    let opening = Opening::read(&disk, &paths.wal);
    let history = Known::read(&disk, paths, applied);
    let from = recovery::read_from(&snapshot_file::list_snapshots(&disk, &paths.snap)?, applied);
    let (locked, log) = stored::read_log(&disk, paths, &dir, |start| {
        Wal::lock(disk.clone(), &paths.wal, WalOptions { from, start, ..wal_options(options) })
    })?;
    let base = log.base();
    let recovered = &log.summary;
    let machine = if applied < base {
        check_received(runtime, paths, base).map_err(StopReason::unchanged)?;
        drop(read_only);
        None
    } else if let Some(backend) = read_only {
        Some(open_machine(&disk, options, paths, &backend)?)
    } else {
        None
    };

    // The validation is done, so the directory may be written from here on.
    let backend = runtime.open_backend(&paths.backend).map_err(StopReason::of_backend)?;
    let wal = locked.repair()?;
    if let Some(repaired) = &recovered.repaired {
        tracing::warn!(repaired, "repaired WAL: truncated a torn write left by a crash");
    }
    if recovered.snapshot_records.iter().any(|record| record.last.index > base) {
        tracing::warn!(%applied, "backend is older than the latest snapshot; rebuilding it from the WAL");
    }
    let wal::Identity { node: me, cluster } = recovered.identity;
    let hard = recovered.hard_state;
    tracing::info!(
        local_member_id = %me, cluster_id = %cluster, commit_index = %hard.commit, "restarting local member"
    );
    warn_of_ignored_flags(options, me, cluster);

    let wal_id = match WalId::read(&disk, paths) {
        // The first command is gone, but the file can still tell it from that of another WAL.
        Some(stored) if opening.is_purged => stored,
        Some(_) | None => WalId::of(recovered.identity, &opening),
    };
    let log = Log::Stored(Box::new(log), options.memory);
    let found = Found { backend, machine, history, wal_id, hard, log, is_forced: options.force_new_cluster };
    let joined = Joined { id: me, cluster, others: Vec::new() };
    finish(runtime, options, paths, joined, bootstraps, wal, found).await
}

/// Validates the stored data of the received snapshot at `index`, which the WAL refers to and startup is about to
/// install.
fn check_received<R: Runtime>(runtime: &R, paths: &Paths, index: Index) -> Result<(), Fault> {
    if !snapshot_dir::is_received(&runtime.disk(), paths, index)? {
        return snapshot_body::check_received(&runtime.disk(), paths, index);
    }
    let dir = snapshot_dir::received(&paths.backend, index);
    if let Some(backend) = runtime.read_backend(&dir)?
        && snapshot_body::applied_index(&backend)? == index
    {
        return Ok(());
    }
    Err(Fault::corrupt(format!(
        "the snapshot {} is corrupt: it has no backend at index {index}",
        dir.display()
    )))
}

/// Logs a warning if `--name` or the initial-cluster flags contradict the data directory. As in etcd, the directory
/// takes precedence.
fn warn_of_ignored_flags(options: &MemberOptions, me: NodeId, cluster: ClusterId) {
    if options.existing || options.cluster.is_empty() || !options.cluster_given {
        // Here --initial-cluster lists the members at the time of the join, is empty because of discovery, or is a
        // default. The cluster id can't be derived from any of those.
        return;
    }
    match new_cluster(options) {
        Ok((meant, _)) if meant.cluster == cluster && meant.id == me => {}
        Ok((meant, _)) if meant.cluster == cluster => tracing::warn!(
            member = %me, name = options.name, meant = %meant.id,
            "--name does not match the member in the data directory; starting as the member in the data \
             directory"
        ),
        Ok(_) | Err(_) => tracing::warn!(
            member = %me, cluster = %cluster,
            "the data directory is already initialized, so --initial-cluster and --initial-cluster-token are \
             ignored. They describe a different cluster. If the members have only moved, keep their data, and \
             follow `kontiki ctl doctor`. To start a new cluster, use new data and WAL directories"
        ),
    }
}

/// Completes a boot: brings the backend up to the index where the WAL begins, opens the state machine, and loads the
/// log. If `bootstraps` is true, the member must then ask its peers whether it may take part.
async fn finish<R: Runtime>(
    runtime: &R,
    options: &Settings,
    paths: &Paths,
    joined: Joined,
    bootstraps: bool,
    mut wal: Wal<R::Disk>,
    found: Found<R::Backend>,
) -> Result<Booted<R>, StopReason> {
    let Found { backend, machine, mut history, wal_id, mut hard, log, is_forced } = found;
    // Store the WAL's id before any new entry. Without it, a restored backend takes a WAL with new entries for an old
    // one.
    wal_id.store(&runtime.disk(), paths)?;
    let base = if let Log::Stored(log, _) = &log { log.base() } else { Index(0) };
    let mut machine = recover_machine(&runtime.disk(), options, paths, backend, machine, base)?;
    let (snapshot, mut entries) = match log {
        Log::New(entries) => (SnapshotMeta::default(), entries),
        Log::Stored(log, memory) => {
            log_tail::load(&runtime.disk(), &log, &mut machine, history, memory.share(Part::Log) as u64)?
        }
    };
    wal.lock_again()?;
    space::log_alarms(&[], &machine.alarms().get(AlarmKind::None));
    let applied = machine.applied();
    let config = machine.configuration().clone();
    // A change of the commit index alone is not synced to the WAL, so the backend may be ahead of it.
    hard.commit = hard.commit.max(applied);
    if is_forced {
        let changes =
            force_new_cluster(runtime, options, paths, &joined, &machine, &mut entries, &mut hard).await?;
        wal.append(&changes, Some(hard), true)?;
        if let Known::Id(id) = history {
            history = Known::Id(id.forked(runtime.entropy().next_u64()));
        }
    }
    history_file::store(&runtime.disk(), paths, history.id())?;

    let start = Start {
        now: runtime.clock().now(),
        leases: machine.leases().seconds().collect(),
        checkpointed: base,
    };
    let log_membership =
        UnappliedMembership::of(machine.roster(), applied, hard.commit, &entries, options.learners_max);
    let Joined { id: me, cluster, others: remotes } = joined;
    let initial_member = if bootstraps {
        Some(InitialMember { id: me, cluster, members: log_membership.members.clone() })
    } else {
        None
    };
    let restored = Restored { hard, snapshot, entries, applied, config };
    let end = wal::EndMark::open(&runtime.disk(), paths)?;
    let files = SnapshotFiles { disk: runtime.disk(), dir: paths.snap.clone(), max: options.snapshots_max };
    Ok(Booted {
        me,
        cluster,
        history,
        wal,
        end,
        files,
        machine,
        restored,
        start,
        remotes,
        log_membership,
        initial_member,
    })
}

/// Applies `--force-new-cluster` to the log `entries` and to `hard`, unless a peer objects. Returns the new entries,
/// which the caller must append to the WAL.
async fn force_new_cluster<R: Runtime>(
    runtime: &R,
    options: &Settings,
    paths: &Paths,
    joined: &Joined,
    machine: &Machine<R::Backend>,
    entries: &mut Vec<Entry>,
    hard: &mut HardState,
) -> Result<Vec<Entry>, Fault> {
    let roster = machine.roster();
    let applied = machine.applied();
    let known = UnappliedMembership::of(roster, applied, Index(u64::MAX), entries, options.learners_max);
    forcing::check(runtime, options, joined, known.members).await?;
    // A crash may have left a received snapshot that the WAL never got.
    snapshot_file::remove_after(&runtime.disk(), &paths.snap, hard.commit)?;
    let peer_urls = if options.peer_urls_given { Some(&options.peer_urls[..]) } else { None };
    let changes = recovery::force_sole_member(
        entries,
        hard,
        (roster, applied),
        joined.id,
        peer_urls,
        options.learners_max,
    )?;
    tracing::warn!("forcing a new cluster of this member alone; the others can join it as new members");
    Ok(changes)
}

/// Returns the state machine on a backend that has applied at least index `base`. If the backend is behind that, the
/// received snapshot at `base` is installed first.
fn recover_machine<B: Backend>(
    disk: &impl Disk,
    options: &MemberOptions,
    paths: &Paths,
    mut backend: B,
    machine: Option<Opened<B>>,
    base: Index,
) -> Result<Machine<B>, StopReason> {
    if snapshot_body::applied_index(&backend)? < base {
        backend = snapshot_body::install_at_start(disk, paths, &backend, base)?;
    }
    // The WAL refers to no other received snapshot, and a crash may have left one half removed.
    snapshot_dir::remove_received(disk, paths, |_| true)?;
    let Opened { mut machine, unusable_index } = match machine {
        Some(opened) => opened,
        None => open_machine(disk, options, paths, &backend)?,
    };
    machine.rebind(backend.clone());
    if let Some(why) = unusable_index {
        tracing::warn!(%why, "failed to load the saved key index; rebuilt it from the backend, which takes longer");
        backend.write(SavedIndexName::forget())?;
    }
    Ok(machine)
}

/// Opens the state machine, with the saved key index if there is one.
fn open_machine<B: Backend>(
    disk: &impl Disk,
    options: &MemberOptions,
    paths: &Paths,
    backend: &B,
) -> Result<Opened<B>, StopReason> {
    let config = MachineOptions { learners_max: options.learners_max, store: options.tuning.store() };
    let mut saved = index_file::open(disk, paths, backend)?;
    let chunks = saved.as_mut().map(|chunks| chunks as &mut dyn Iterator<Item = _>);
    let (machine, unusable_index) =
        Machine::open_from(backend.clone(), config, chunks).map_err(StopReason::of_backend)?;
    Ok(Opened { machine, unusable_index })
}
