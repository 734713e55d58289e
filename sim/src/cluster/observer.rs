//! Shows the oracle of promises what members do, at the moment when they do it, and judges what their disks would leave
//! after a power loss.
//!
//! It takes no lock of the world or the network, so both may call it while they hold theirs.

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
        Excuse,
        promises::{Broken, DurableLog, Kept, Promises, Request, Started},
    },
    history::{self, Call, Configuration, LogFact, Reply},
};

/// The observer of one cluster. Clones are the same one.
#[derive(Clone)]
pub(crate) struct Observer(Arc<Mutex<State>>);

struct State {
    promises: Promises,
    /// The members that run, by their ids.
    machines: BTreeMap<u64, Machine>,
    now: Box<dyn Fn() -> Micros + Send>,
    probe: Probe,
    /// Nothing is judged after it.
    broken: Option<String>,
}

/// What a member runs on.
pub(crate) struct Machine {
    pub disk: MemDisk,
    pub paths: Paths,
    pub wal: DurableWal,
    pub tables: MemBackend,
    /// Its clock, in milliseconds.
    pub clock: Box<dyn Fn() -> u64 + Send>,
    /// The snapshot that its log had at its start, if its backend was lost and is rebuilt from the entries before that.
    pub rebuilds: Option<u64>,
}

/// The applied index of tables.
pub(crate) fn applied_index(tables: &impl Tables) -> u64 {
    let row = tables.get(Table::Meta, b"consistent_index").expect("tables in memory can be read");
    row.map_or(0, |row| u64::from_be_bytes(row[..].try_into().expect("an index has eight bytes")))
}

/// The revision of the last compaction, as a backend stores it, if the backend has finished that compaction. Empty before the first.
pub(crate) fn finished_compaction(tables: &impl Tables) -> Option<Bytes> {
    let row = |name: &[u8]| tables.get(Table::Meta, name).expect("tables in memory can be read");
    let scheduled = row(b"scheduledCompactRev");
    (scheduled == row(b"finishedCompactRev")).then(|| scheduled.unwrap_or_default())
}

impl Machine {
    fn has_durable_table_files(&self, snapshot: u64) -> bool {
        let (dir, durable) = (
            kontiki::internals::received_snapshot(&self.paths.backend, kontiki::types::Index(snapshot)),
            self.disk.fork(),
        );
        durable.crash(|_| 0);
        super::table_files::load(&durable, &dir).is_ok_and(|tables| applied_index(&tables) == snapshot)
    }

    /// After a power loss now, a start finds the log's newest snapshot: in the flushed backend or as a received body. And it
    /// finds the segments from there on.
    fn can_restart(&self, node: u64, log: &DurableLog) -> Kept {
        let broken = |text| Err(Broken { rule: "disk/restart", text });
        let (snapshot, flushed) = (log.snapshot().last.index, applied_index(&self.tables.crash(0)));
        let needed = match self.rebuilds {
            _ if flushed >= snapshot.0 => snapshot.0,
            Some(index) if index == snapshot.0 => flushed,
            _ if self.disk.is_durable(&self.paths.received(snapshot)) => snapshot.0,
            _ if self.has_durable_table_files(snapshot.0) => snapshot.0,
            _ => {
                return broken(format!(
                    "the log of {node:x} continues from index {snapshot}; its backend is flushed up to {flushed}, and \
                     it has no durable body of that snapshot"
                ));
            }
        };
        match self.wal.first_index(&self.disk) {
            Some(first) if first <= needed => Ok(()),
            first => {
                broken(format!("{node:x} needs its WAL from index {needed} on, and has it from {first:?} on"))
            }
        }
    }

    /// The log never names a snapshot whose file is missing.
    fn has_snapshot_file(&self, node: u64, log: &DurableLog) -> Kept {
        let path = self.paths.snap.join(snapshot_name(log.snapshot().last));
        let text = || format!("the log of {node:x} names {}, which is not durable", path.display());
        self.disk.is_durable(&path).then_some(()).ok_or_else(|| Broken { rule: "disk/restart", text: text() })
    }

    fn changed(
        &mut self,
        promises: &mut Promises,
        now: history::Micros,
        node: u64,
        event: DiskEvent<'_>,
    ) -> Kept {
        let records = match event {
            DiskEvent::Synced(file) => self.wal.file_synced(&self.disk, file),
            DiskEvent::DirSynced(dir) if dir == self.paths.wal => self.wal.dir_synced(&self.disk),
            DiskEvent::DirSynced(_) | DiskEvent::Resized => return Ok(()),
            DiskEvent::Renamed(path) if !self.disk.is_synced(path) => {
                let text = format!("{node:x} has given {} its name before it was synced", path.display());
                return Err(Broken { rule: "disk/rename", text });
            }
            DiskEvent::Renamed(_) | DiskEvent::Removed => return self.can_restart(node, promises.log(node)),
        };
        if records.is_empty() {
            return Ok(());
        }
        let snapshot = promises.log(node).snapshot().last;
        promises.synced(now, node, records)?;
        let log = promises.log(node);
        if log.snapshot().last == snapshot {
            return Ok(());
        }
        self.has_snapshot_file(node, log)?;
        self.can_restart(node, log)
    }
}

impl State {
    fn note(&mut self, at: history::Micros, kept: Kept) {
        let Err(Broken { rule, text }) = kept else { return };
        let failure = format!("{rule} at {at}: {text}");
        self.probe.event(|| Event::Fault { member: 0, text: format!("FAILURE: {failure}") });
        self.broken.get_or_insert(failure);
    }
}

impl Observer {
    /// For a cluster whose clocks run apart by at most `drift_ppm`.
    pub fn new(now: impl Fn() -> Micros + Send + 'static, probe: Probe, drift_ppm: u64) -> Self {
        let (promises, machines) = (Promises::new(drift_ppm), BTreeMap::new());
        Self(Arc::new(Mutex::new(State { promises, machines, now: Box::new(now), probe, broken: None })))
    }

    /// The first promise that was broken.
    pub fn broken(&self) -> Option<String> {
        lock(&self.0).broken.clone()
    }

    /// Judges nothing from now on.
    pub fn look_away(&self) {
        Excuse::UnobservedWorld.count();
        lock(&self.0).broken = Some("oracle/blind: promises are not judged in this world".into());
    }

    /// Judges an event of a member. What a start does is judged at its end.
    fn judge(&self, node: u64, event: impl FnOnce(&mut Promises, &mut Machine, history::Micros) -> Kept) {
        let state = &mut *lock(&self.0);
        let is_judged = state.broken.is_none() && state.promises.runs(node);
        let Some(machine) = state.machines.get_mut(&node).filter(|_| is_judged) else { return };
        let now = history::Micros((state.now)());
        let kept = atomically(|| event(&mut state.promises, machine, now));
        state.note(now, kept);
    }

    /// A member's start is over.
    pub fn started(&self, node: u64, machine: Machine, started: Started<'_>) {
        let state = &mut *lock(&self.0);
        if state.broken.is_some() {
            return;
        }
        let now = history::Micros((state.now)());
        let kept = state.promises.started(now, node, started);
        state.note(now, kept.and_then(|()| machine.can_restart(node, state.promises.log(node))));
        state.machines.insert(node, machine);
    }

    /// A member's process has ended.
    pub fn stopped(&self, node: u64) {
        let mut state = lock(&self.0);
        let Some(machine) = state.machines.remove(&node) else { return };
        if state.promises.runs(node) {
            state.promises.stopped(node);
        }
        drop(state);
        machine.disk.unobserve();
    }

    /// What a member's WAL holds durably, if it is judged.
    pub fn with_log<T>(&self, node: u64, look: impl FnOnce(&DurableLog) -> T) -> Option<T> {
        let state = lock(&self.0);
        (state.broken.is_none() && state.promises.runs(node)).then(|| look(state.promises.log(node)))
    }

    pub fn disk_changed(&self, node: u64, event: DiskEvent<'_>) {
        self.judge(node, |promises, machine, now| machine.changed(promises, now, node, event));
    }

    /// A member hands messages to its links.
    pub fn sent(&self, messages: &[Message]) {
        let Some(first) = messages.first() else { return };
        self.judge(first.from.0, |promises, machine, now| {
            let clock = (machine.clock)();
            messages.iter().try_for_each(|message| promises.sent(now, message, clock))
        });
    }

    /// The links of a member report that the process of a peer has ended.
    pub fn finds_gone(&self, member: NodeId, peer: NodeId) {
        self.judge(member.0, |promises, _, _| {
            promises.finds_gone(member.0, peer.0);
            Ok(())
        });
    }

    /// An event is put into the inbox of the member `to`.
    pub fn comes(&self, to: NodeId, event: &PeerEvent) {
        let receive = |message: &Message| {
            self.judge(to.0, |promises, machine, _| {
                promises.received(to.0, message, (machine.clock)());
                Ok(())
            });
        };
        match event {
            PeerEvent::Message(message) => receive(message),
            PeerEvent::SnapshotReceived { from, term, snapshot, .. } => {
                receive(&Message { from: *from, to, term: *term, body: Body::Snapshot(snapshot.clone()) });
            }
            PeerEvent::Unreachable(_) | PeerEvent::SnapshotSent { .. } | PeerEvent::TurnedAwayBy(_) => {}
        }
    }

    pub fn applied(&self, node: u64, last: LogFact, revision: Option<i64>, config: Option<Configuration>) {
        self.judge(node, |promises, _, now| promises.applied(now, node, last, revision, config));
    }

    /// A member's start has applied entries up to `index`, which its flushed backend lacks.
    pub fn replayed(&self, node: u64, index: u64, config: Option<Configuration>) {
        self.judge(node, |promises, _, _| {
            promises.replayed(index, config);
            Ok(())
        });
    }

    /// A member has replaced its backend by a snapshot.
    pub fn installed(&self, node: u64) {
        self.judge(node, |promises, machine, _| {
            promises.installed(node, applied_index(&machine.tables.crash(0)))
        });
    }

    /// A client's request comes to a member.
    pub fn request(&self, node: u64, call: &Call) -> Option<Request> {
        let mut request = None;
        self.judge(node, |promises, _, now| {
            request = Some(promises.request(now, node, call));
            Ok(())
        });
        request
    }

    /// The successful response to it leaves the member.
    pub fn response(&self, request: Option<Request>, reply: &Reply) {
        let Some(request) = request else { return };
        self.judge(request.node(), |promises, _, now| promises.response(now, &request, reply));
    }
}
