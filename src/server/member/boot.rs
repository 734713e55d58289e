//! Boots a member from its data directory: bootstraps a new cluster, joins one, or restarts.

use std::path::Path;

use super::{
    admission::{FORCE_SURVIVOR, InitialMember, Joined},
    bootstrap,
    directory::{self, Begin, Contents},
    forcing,
    history_file::{self, Known},
    joining::join,
    log_tail,
    log_worker::SnapshotFiles,
    recovery::{self, Foreseen},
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
    server::settings::MemberOptions,
    state::{AlarmKind, Machine, MachineOptions},
    storage::{
        Backend, BackendState, Disk, OpenMode, Paths, SnapDb, index_file, snapshot_body, snapshot_dir,
        snapshot_file,
        wal::{self, StoredLog, Wal, WalOptions},
    },
    types::{ClusterId, Index, NodeId, Term},
};

/// A member, ready to start.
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
    /// Members that the log does not list yet, with the URLs to reach them until it does.
    pub remotes: Vec<Member>,
    /// The members that the log knows. Others may ask for them before the backend has caught up.
    pub foreseen: Foreseen,
    /// Set if the member must first ask the others whether it may take part.
    pub(super) initial_member: Option<InitialMember>,
}

impl<R: Runtime> Booted<R> {
    /// Whether the member has never had a leader.
    pub fn is_new(&self) -> bool {
        self.restored.hard.term <= Term(1) && self.restored.applied == Index(0)
    }
}

/// Checks what the data directory holds, then bootstraps a cluster, joins one or restarts.
pub(crate) async fn boot<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    memory: MemoryBudget,
) -> Result<Booted<R>, StopReason> {
    let disk = runtime.disk();
    wal::check_unused(&disk, &paths.wal)?;
    let contents = look(&disk, paths)?;
    let begin = directory::begin(contents).map_err(|unfit| unfit.explain(paths))?;
    prepare_dirs(&disk, paths, contents)?;
    if begin == Begin::Again && !(contents.bootstrapping && is_only_bootstrapped(&disk, options, paths)?) {
        return restart(runtime, options, paths, memory, contents.bootstrapping).await;
    }
    // A member that has lost its disk would otherwise remove those that have the data, and ask nobody for admission.
    if options.force_new_cluster {
        tracing::warn!(
            "--force-new-cluster is ignored: this member has no data. To recover a cluster, stop this member, and \
             {FORCE_SURVIVOR}"
        );
    }
    let (joined, first) =
        if options.existing { (join(runtime, options).await?, Vec::new()) } else { new_cluster(options)? };
    if contents.bootstrapping {
        // The member never took part, so it begins anew: its flags may have changed. The marker stays until there is a
        // new WAL, because a backend with neither is taken for that of a member that lost its WAL.
        wal::remove(&disk, &paths.wal)?;
    }
    // A sole initial member has no peer to ask. It needs the marker, too: a crash may leave its WAL empty.
    let bootstraps = !first.is_empty();
    if bootstraps {
        bootstrap::begin(&disk, paths)?;
    }
    let identity = wal::Identity { node: joined.id, cluster: joined.cluster };
    wal::forget_end(&disk, paths)?;
    history_file::store(&disk, paths, None)?;
    let mut wal = Wal::create(disk.clone(), &paths.wal, identity, wal_options(options))?;
    let entries: Vec<Entry> = first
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
        hard,
        log: Log::New(entries),
        is_forced: false,
    };
    finish(runtime, options, paths, joined, bootstraps, wal, found).await
}

/// Whether the log holds only what an initial member writes before it takes part. It holds more if etcd ran on it since.
fn is_only_bootstrapped(disk: &impl Disk, options: &MemberOptions, paths: &Paths) -> Result<bool, Fault> {
    let (_, log) = Wal::lock(disk.clone(), &paths.wal, wal_options(options))?;
    let log = log.load(disk)?;
    Ok(recovery::is_only_bootstrapped(&log.hard_state, &log.start, &log.entries))
}

/// The state that a start continues from: what the disk holds.
struct Found<B: Backend> {
    backend: B,
    /// The state machine, if it was opened on the same backend while it was read-only.
    machine: Option<Opened<B>>,
    history: Known,
    hard: HardState,
    log: Log,
    /// Whether a new cluster is to be forced from this state.
    is_forced: bool,
}

/// The entries that a start continues from.
enum Log {
    /// The first entries of a new member.
    New(Vec<Entry>),
    /// The WAL of a member that restarts, and the budget for what is loaded of it.
    Stored(Box<StoredLog>, MemoryBudget),
}

/// A state machine, and why it could not use the saved key index.
type Opened<B> = (Machine<B>, Option<Unusable>);

pub(crate) fn wal_options(options: &MemberOptions) -> WalOptions {
    WalOptions { segment_bytes: options.segment_bytes, wals_max: options.wals_max, ..WalOptions::default() }
}

/// Creates the directories, and checks that they are writable. It syncs them, too: a process that was killed may have left
/// changes there that this start acts on, and that a power loss would take back.
fn prepare_dirs(disk: &impl Disk, paths: &Paths, contents: Contents) -> Result<(), Fault> {
    // This comes first, because leftovers may be what fills the disk.
    snapshot_file::remove_leftovers(disk, &paths.snap)?;
    snapshot_dir::remove_all_outgoing(disk, paths)?;
    for dir in [&paths.data, &paths.member, &paths.snap] {
        let fault = |e| Fault::io(format!("cannot access data directory {}", dir.display()), e);
        disk.create_dir_all(dir).map_err(fault)?;
        let touch = dir.join(".touch");
        drop(disk.open(&touch, OpenMode::Truncate).map_err(fault)?);
        disk.remove_file(&touch).map_err(fault)?;
        disk.sync_dir(dir).map_err(fault)?;
    }
    if contents.log {
        disk.sync_dir(&paths.wal).map_err(|e| Fault::io(format!("sync {}", paths.wal.display()), e))?;
    }
    Ok(())
}

/// Checks what the data directory holds, and changes nothing.
fn look(disk: &impl Disk, paths: &Paths) -> Result<Contents, Fault> {
    let has = |path: &Path| disk.exists(path).map_err(|e| Fault::io(format!("stat {}", path.display()), e));
    let db = SnapDb::of(disk, paths)
        .map_err(|e| Fault::io(format!("stat {}", paths.snap.join("db").display()), e))?;
    Ok(Contents {
        log: wal::exists(disk, &paths.wal)?,
        backend: BackendState::of(disk, paths)? == BackendState::Current,
        etcd: db == SnapDb::Etcd,
        backup: db == SnapDb::Backup,
        bootstrapping: has(&paths.founding)?,
        restoring: has(&paths.restoring)?,
    })
}

/// For a new cluster: returns this member's identity, and the membership changes that its log begins with.
fn new_cluster(options: &MemberOptions) -> Result<(Joined, Vec<Change>), Fault> {
    let roster =
        Roster::initial(&options.cluster, &options.token).map_err(|e| Fault::Refused(e.to_string()))?;
    let id = roster.members().find(|m| m.name == options.name).map(|m| m.id).ok_or_else(|| {
        Fault::Refused(format!(
            "couldn't find local name \"{}\" in the initial cluster configuration",
            options.name
        ))
    })?;
    let joined = Joined { id, cluster: roster.initial_cluster_id(), others: Vec::new() };
    let roster = if options.own_names { roster.without_names() } else { roster };
    Ok((joined, roster.bootstrap_changes()))
}

/// Goes on from the data directory. The WAL and the backend are checked before the first write.
async fn restart<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    memory: MemoryBudget,
    bootstraps: bool,
) -> Result<Booted<R>, StopReason> {
    let disk = runtime.disk();
    let read_only = runtime.read_backend(&paths.backend).map_err(StopReason::of_backend)?;
    let applied = read_only.as_ref().map_or(Ok(Index(0)), snapshot_body::applied_index);
    let applied = applied.map_err(StopReason::of_backend)?;
    let history = Known::read(&disk, paths, applied);
    let from = recovery::read_from(&snapshot_file::list_snapshots(&disk, &paths.snap)?, applied);
    let read =
        |start| Wal::lock(disk.clone(), &paths.wal, WalOptions { from, start, ..wal_options(options) });
    let (locked, log) = stored::read_log(&disk, paths, applied, read)?;
    let (base, recovered) = (log.base(), &log.summary);
    let machine = if applied < base {
        check_received(runtime, paths, base).map_err(StopReason::unchanged)?;
        drop(read_only);
        None
    } else {
        read_only.map(|backend| open_machine(&disk, options, paths, &backend)).transpose()?
    };
    let backend = runtime.open_backend(&paths.backend).map_err(StopReason::of_backend)?;
    let wal = locked.repair()?;
    if let Some(repaired) = &recovered.repaired {
        tracing::warn!(repaired, "repaired WAL: truncated a torn write left by a crash");
    }
    if recovered.snapshot_records.iter().any(|record| record.last.index > base) {
        tracing::warn!(%applied, "backend is older than the latest snapshot; rebuilding it from the WAL");
    }
    let (wal::Identity { node: me, cluster }, hard) = (recovered.identity, recovered.hard_state);
    tracing::info!(
        local_member_id = %me, cluster_id = %cluster, commit_index = %hard.commit, "restarting local member"
    );
    warn_of_ignored(options, me, cluster);
    let log = Log::Stored(Box::new(log), memory);
    let found = Found { backend, machine, history, hard, log, is_forced: options.force_new_cluster };
    let joined = Joined { id: me, cluster, others: Vec::new() };
    finish(runtime, options, paths, joined, bootstraps, wal, found).await
}

/// Checks the body of a received snapshot that the WAL names, and that the start is going to install.
fn check_received<R: Runtime>(runtime: &R, paths: &Paths, index: Index) -> Result<(), Fault> {
    if !snapshot_dir::is_received(&runtime.disk(), paths, index)? {
        return snapshot_body::check_received(&runtime.disk(), paths, index);
    }
    let dir = snapshot_dir::received(&paths.backend, index);
    let found = runtime.read_backend(&dir)?.as_ref().map(snapshot_body::applied_index).transpose()?;
    if found == Some(index) {
        return Ok(());
    }
    Err(Fault::corrupt(format!(
        "the snapshot {} is corrupt: it has no backend at index {index}",
        dir.display()
    )))
}

/// Warns if the flags contradict the data directory. The directory counts, as with etcd.
fn warn_of_ignored(options: &MemberOptions, me: NodeId, cluster: ClusterId) {
    if options.existing || options.cluster.is_empty() || !options.cluster_given {
        // Here --initial-cluster lists the members at the time of the join, or nobody, as discovery was to find them.
        // The cluster's id does not follow from that. Nor does it from a default.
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
             ignored. They describe a different cluster. To start a new cluster, use new data and WAL directories"
        ),
    }
}

/// Brings the backend to the index where the WAL begins, and opens the state machine. If the member `bootstraps`, it
/// must first ask the others whether it may take part.
async fn finish<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    joined: Joined,
    bootstraps: bool,
    mut wal: Wal<R::Disk>,
    found: Found<R::Backend>,
) -> Result<Booted<R>, StopReason> {
    let Found { backend, machine, mut history, mut hard, log, is_forced } = found;
    let base = if let Log::Stored(log, _) = &log { log.base() } else { Index(0) };
    let mut machine = machine_from(&runtime.disk(), options, paths, backend, machine, base)?;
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
        let known = Foreseen::of(machine.roster(), applied, Index(u64::MAX), &entries, options.learners_max);
        forcing::check_not_removed(runtime, &joined, known.members).await?;
        let members = (machine.roster(), applied);
        let removals =
            recovery::force_alone(&mut entries, &mut hard, members, joined.id, options.learners_max)?;
        tracing::warn!("forcing a new cluster of this member alone; the others can join it as new members");
        wal.append(&removals, Some(hard), true)?;
        history = history.id().map_or(history, |id| Known::Id(id.forked(runtime.entropy().next_u64())));
    }
    history_file::store(&runtime.disk(), paths, history.id())?;
    let start = Start {
        now: runtime.clock().now(),
        leases: machine.leases().seconds().collect(),
        checkpointed: base,
    };
    let foreseen = Foreseen::of(machine.roster(), applied, hard.commit, &entries, options.learners_max);
    let Joined { id: me, cluster, others: remotes } = joined;
    let initial_member =
        bootstraps.then(|| InitialMember { id: me, cluster, members: foreseen.members.clone() });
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
        foreseen,
        initial_member,
    })
}

/// The state machine on a backend that includes the entry `base`. It installs a received snapshot if necessary.
fn machine_from<B: Backend>(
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
    // The WAL names no other body, and a crash may have left one half removed.
    snapshot_dir::remove_received(disk, paths, |_| true)?;
    let (mut machine, unusable) = match machine {
        Some(opened) => opened,
        None => open_machine(disk, options, paths, &backend)?,
    };
    machine.rebind(backend.clone());
    if let Some(why) = unusable {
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
    let pieces = saved.as_mut().map(|pieces| pieces as &mut dyn Iterator<Item = _>);
    Machine::open_from(backend.clone(), config, pieces).map_err(StopReason::of_backend)
}
