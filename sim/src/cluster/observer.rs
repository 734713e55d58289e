//! Reports each action of a member to the invariant checker (`Invariants`) at the moment when it happens. It also
//! checks that a member could restart from what its disk would hold after a power loss.
//!
//! The observer takes no lock of the simulated cluster or the network, so both may call it while they hold theirs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use kontiki::{
    raft::{Body, Message},
    runtime::PeerEvent,
    storage::{DiskEvent, MemBackend, MemDisk, Paths, snapshot_file::snapshot_name},
    table::{Table, Tables},
    types::NodeId,
};

use super::{
    durable_wal::DurableWal,
    probe::{Event, Probe},
};
use crate::{
    base::{fiber::atomically, lock::lock, units::Micros},
    check::{
        Exemption,
        invariants::{Broken, DurableLog, Invariants, Kept, Request, Started},
    },
    history::{self, Call, Configuration, LogFact, Reply},
};

/// Checks the invariants of one cluster's members as they send messages, sync their disks and respond to clients.
/// Clones share its state.
#[derive(Clone)]
pub(crate) struct Observer(Arc<Mutex<State>>);

struct State {
    invariants: Invariants,
    /// The storage and clock of each running member, by member id.
    machines: BTreeMap<u64, Machine>,
    now: Box<dyn Fn() -> Micros + Send>,
    probe: Probe,
    /// The first violated invariant, or the reason why checking was turned off. Nothing is checked once this is set.
    first_failure: Option<String>,
}

/// The disk, backend and clock of a running member, which the observer inspects to check invariants.
pub(crate) struct Machine {
    pub disk: MemDisk,
    pub paths: Paths,
    pub wal: DurableWal,
    pub tables: MemBackend,
    /// Reads the member's monotonic clock, in milliseconds.
    pub clock: Box<dyn Fn() -> u64 + Send>,
    /// If the member lost its backend and is rebuilding it by replaying the WAL, the index of the newest snapshot in
    /// its log at startup.
    pub rebuilds: Option<u64>,
}

/// Returns the applied index (`consistent_index`) stored in a backend, or 0 if there is none.
pub(crate) fn applied_index(tables: &impl Tables) -> u64 {
    let row = tables.get(Table::Meta, b"consistent_index").expect("tables in memory can be read");
    row.map_or(0, |row| u64::from_be_bytes(row[..].try_into().expect("an index has eight bytes")))
}

/// Returns the encoded revision of a backend's last compaction, or `None` if that compaction has not finished. The
/// bytes are empty if there has been no compaction.
pub(crate) fn finished_compaction(tables: &impl Tables) -> Option<Bytes> {
    let scheduled = tables.get(Table::Meta, b"scheduledCompactRev").expect("tables in memory can be read");
    let finished = tables.get(Table::Meta, b"finishedCompactRev").expect("tables in memory can be read");
    if scheduled == finished { Some(scheduled.unwrap_or_default()) } else { None }
}

impl Machine {
    fn has_durable_table_files(&self, snapshot: u64) -> bool {
        let dir = kontiki::internals::received_snapshot(&self.paths.backend, kontiki::types::Index(snapshot));
        let durable = self.disk.fork();
        durable.crash(|_| 0);
        super::table_files::load(&durable, &dir).is_ok_and(|tables| applied_index(&tables) == snapshot)
    }

    /// Checks that the member could restart after a power loss now. The state at the log's newest snapshot must be
    /// durable, in the flushed backend or as a received snapshot, and so must the WAL segments from there on.
    fn can_restart(&self, node: u64, log: &DurableLog) -> Kept {
        judge::judged!("disk/restart");
        let snapshot = log.snapshot().last.index;
        let flushed = applied_index(&self.tables.crash(0));
        let needed = if flushed >= snapshot.0 {
            snapshot.0
        } else if self.rebuilds == Some(snapshot.0) {
            // The member has lost its backend, and replays the WAL from what it has flushed since.
            flushed
        } else if self.disk.is_durable(&self.paths.received(snapshot))
            || self.has_durable_table_files(snapshot.0)
        {
            snapshot.0
        } else {
            let text = format!(
                "the log of {node:x} continues from index {snapshot}; its backend is flushed up to {flushed}, and \
                 it has no durable body of that snapshot"
            );
            return Err(Broken { rule: "disk/restart", text });
        };

        let first = self.wal.first_index(&self.disk);
        if first.is_some_and(|first| first <= needed) {
            return Ok(());
        }
        let text = format!("{node:x} needs its WAL from index {needed} on, and has it from {first:?} on");
        Err(Broken { rule: "disk/restart", text })
    }

    /// Checks that the newest snapshot recorded in the member's WAL has a durable snapshot file.
    fn has_snapshot_file(&self, node: u64, log: &DurableLog) -> Kept {
        let path = self.paths.snap.join(snapshot_name(log.snapshot().last));
        if self.disk.is_durable(&path) {
            return Ok(());
        }
        let text = format!("the log of {node:x} names {}, which is not durable", path.display());
        Err(Broken { rule: "disk/restart", text })
    }

    fn on_disk_event(
        &mut self,
        invariants: &mut Invariants,
        now: history::Micros,
        node: u64,
        event: DiskEvent<'_>,
    ) -> Kept {
        if matches!(event, DiskEvent::Renamed(_)) {
            judge::judged!("disk/rename");
        }
        let was_stuck = self.wal.decode_error().is_some();
        let records = match event {
            DiskEvent::Synced(file) => self.wal.file_synced(&self.disk, file),
            DiskEvent::DirSynced(dir) if dir == self.paths.wal => self.wal.dir_synced(&self.disk),
            DiskEvent::DirSynced(_) | DiskEvent::Resized => return Ok(()),
            DiskEvent::Renamed(path) if !self.disk.is_synced(path) => {
                let text = format!("{node:x} has given {} its name before it was synced", path.display());
                return Err(Broken { rule: "disk/rename", text });
            }
            DiskEvent::Renamed(_) | DiskEvent::Removed => {
                return self.can_restart(node, invariants.log(node));
            }
        };
        // The member has just written this record, so no bit rot has reached it.
        if !was_stuck && let Some(why) = self.wal.decode_error() {
            return Err(Broken { rule: "oracle/blind", text: format!("{node:x} has synced {why}") });
        }
        if records.is_empty() {
            return Ok(());
        }
        let snapshot = invariants.log(node).snapshot().last;
        invariants.synced(now, node, records)?;
        let log = invariants.log(node);
        if log.snapshot().last == snapshot {
            return Ok(());
        }
        self.has_snapshot_file(node, log)?;
        self.can_restart(node, log)
    }
}

impl State {
    fn note(&mut self, at: history::Micros, verdict: Kept) {
        let Err(Broken { rule, text }) = verdict else { return };
        let failure = format!("{rule} at {at}: {text}");
        self.probe.event(|| Event::Fault { member: 0, text: format!("FAILURE: {failure}") });
        self.first_failure.get_or_insert(failure);
    }
}

impl Observer {
    /// Creates an observer for a cluster whose clock rates differ by at most `drift_ppm` parts per million.
    pub fn new(now: impl Fn() -> Micros + Send + 'static, probe: Probe, drift_ppm: u64) -> Self {
        let invariants = Invariants::new(drift_ppm);
        let machines = BTreeMap::new();
        Self(Arc::new(Mutex::new(State {
            invariants,
            machines,
            now: Box::new(now),
            probe,
            first_failure: None,
        })))
    }

    /// Returns the first invariant violation, if there has been one.
    pub fn broken(&self) -> Option<String> {
        lock(&self.0).first_failure.clone()
    }

    /// Turns off all invariant checks for the rest of the run. From then on, [`Self::broken`] reports `oracle/blind`.
    pub fn disable_checks(&self) {
        Exemption::UnobservedWorld.count();
        lock(&self.0).first_failure = Some("oracle/blind: promises are not judged in this world".into());
    }

    /// Runs the invariant check `event` for the member `node`, and records its violation. It is skipped while the
    /// member is starting, because a start is checked as a whole when it completes.
    fn judge(&self, node: u64, event: impl FnOnce(&mut Invariants, &mut Machine, history::Micros) -> Kept) {
        let state = &mut *lock(&self.0);
        let is_judged = state.first_failure.is_none() && state.invariants.runs(node);
        if !is_judged {
            return;
        }
        let Some(machine) = state.machines.get_mut(&node) else { return };
        let now = history::Micros((state.now)());
        let verdict = atomically(|| event(&mut state.invariants, machine, now));
        state.note(now, verdict);
    }

    /// Reports that the member `node` has finished starting. Checks the state that it recovered, and begins to observe
    /// it.
    pub fn started(&self, node: u64, machine: Machine, started: Started<'_>) {
        let state = &mut *lock(&self.0);
        if state.first_failure.is_some() {
            return;
        }
        let now = history::Micros((state.now)());
        let mut verdict = state.invariants.started(now, node, started);
        if verdict.is_ok() {
            verdict = machine.can_restart(node, state.invariants.log(node));
        }
        state.note(now, verdict);
        state.machines.insert(node, machine);
    }

    /// Reports that the process of the member `node` has exited, and stops observing it.
    pub fn stopped(&self, node: u64) {
        let mut state = lock(&self.0);
        let Some(machine) = state.machines.remove(&node) else { return };
        if state.invariants.runs(node) {
            state.invariants.stopped(node);
        }
        drop(state);
        machine.disk.unobserve();
    }

    /// Calls `inspect` with the durable contents of the member's WAL. Returns `None` if the member is not running or
    /// invariant checks have stopped.
    pub fn with_log<T>(&self, node: u64, inspect: impl FnOnce(&DurableLog) -> T) -> Option<T> {
        let state = lock(&self.0);
        if state.first_failure.is_some() || !state.invariants.runs(node) {
            return None;
        }
        Some(inspect(state.invariants.log(node)))
    }

    pub fn disk_changed(&self, node: u64, event: DiskEvent<'_>) {
        self.judge(node, |invariants, machine, now| machine.on_disk_event(invariants, now, node, event));
    }

    /// Checks the Raft messages that one member is about to pass to its transport.
    pub fn sent(&self, messages: &[Message]) {
        let Some(first) = messages.first() else { return };
        self.judge(first.from.0, |invariants, machine, now| {
            let clock = (machine.clock)();
            messages.iter().try_for_each(|message| invariants.sent(now, message, clock))
        });
    }

    /// Records that the transport of `member` has reported the process of `peer` as gone.
    pub fn finds_gone(&self, member: NodeId, peer: NodeId) {
        self.judge(member.0, |invariants, _, _| {
            invariants.finds_gone(member.0, peer.0);
            Ok(())
        });
    }

    /// Records the Raft message or snapshot in `event`, which is being put into the inbox of the member `to`.
    pub fn received_event(&self, to: NodeId, event: &PeerEvent) {
        match event {
            PeerEvent::Message(message) => self.record_received(to, message),
            PeerEvent::SnapshotReceived { from, term, snapshot, .. } => {
                let body = Body::Snapshot(snapshot.clone());
                self.record_received(to, &Message { from: *from, to, term: *term, body });
            }
            PeerEvent::Unreachable(_) | PeerEvent::SnapshotSent { .. } | PeerEvent::TurnedAwayBy(_) => {}
        }
    }

    /// Records that `message` has reached the member `to`.
    fn record_received(&self, to: NodeId, message: &Message) {
        self.judge(to.0, |invariants, machine, _| {
            invariants.received(to.0, message, (machine.clock)());
            Ok(())
        });
    }

    pub fn applied(&self, node: u64, last: LogFact, revision: Option<i64>, config: Option<Configuration>) {
        self.judge(node, |invariants, _, now| invariants.applied(now, node, last, revision, config));
    }

    /// Records that a member, while starting, has replayed the entries up to `index` that its flushed backend lacked.
    pub fn replayed(&self, node: u64, index: u64, config: Option<Configuration>) {
        self.judge(node, |invariants, _, _| {
            invariants.applied_during_start(node, index, config);
            Ok(())
        });
    }

    /// Reports that the member `node` has replaced its backend with a snapshot, and checks the index that is durable
    /// there.
    pub fn installed(&self, node: u64) {
        self.judge(node, |invariants, machine, _| {
            invariants.installed(node, applied_index(&machine.tables.crash(0)))
        });
    }

    /// Records that a client's request has reached the member `node`. Returns the value to pass to [`Self::response`],
    /// or `None` if the member is not being checked.
    pub fn request(&self, node: u64, call: &Call) -> Option<Request> {
        let mut request = None;
        self.judge(node, |invariants, _, now| {
            request = Some(invariants.request(now, node, call));
            Ok(())
        });
        request
    }

    /// Checks the successful response to `request` at the moment when it leaves the member.
    pub fn response(&self, request: Option<Request>, reply: &Reply) {
        let Some(request) = request else { return };
        self.judge(request.node(), |invariants, _, now| invariants.response(now, &request, reply));
    }
}
