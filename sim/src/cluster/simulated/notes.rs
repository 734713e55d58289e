//! Records facts about members in the run's history for the oracles: their Raft configurations, the batches and
//! snapshots that they apply, their compactions, and the log that they recover at each start.

use std::sync::{Arc, Mutex};

use kontiki::{raft::Message, server::api::MemberApi as _, state, types::NodeId, wire::etcdserverpb as pb};

use super::{
    Occasion, SimCluster, SimHandle, State, order,
    recovery::{is_provisional, recover},
};
use crate::{
    base::{fiber::atomically, lock::lock, units::Address},
    check::{self, Exemption, ledger::Ledger},
    cluster::{
        backend::{Brought, Change, OnBatch},
        net::OnMessage,
        probe::{Event, Probe},
    },
    drivers::host::Host,
    history::{Applied, ConfigFact, Configuration, Fact, LogFact, MessageFact, Micros, Op},
    plan::Moment,
};

impl<H: Host> SimCluster<H> {
    /// At the first start of an initial member, records the Raft configuration that it took from `--initial-cluster`.
    pub(super) fn note_initial_config(&self, address: Address, handle: &SimHandle<H>) {
        let is_bootstrap =
            self.slot(address, |slot| slot.incarnation == 0 && !slot.existing).unwrap_or(false);
        if is_bootstrap {
            let mut voters: Vec<u64> = handle.members().iter().map(|member| member.id.0).collect();
            voters.sort_unstable();
            let at = self.time();
            let node = handle.header().member.0;
            let config = Configuration { voters, ..Configuration::default() };
            self.record(|history| history.configs.push(ConfigFact { at, node, index: 0, config }));
        }
    }

    /// Reports each change of leader that the member sees to the trace, and to the faults that wait for an election.
    pub(super) async fn watch_leader(&self, address: Address, handle: SimHandle<H>) {
        let mut leader = handle.leader().clone();
        loop {
            let current = *leader.borrow_and_update();
            let header = handle.header();
            let term = header.term.0;
            let leads = current == Some(header.member);
            self.probe.fold(&[address as u8, leads.into()]);
            if current.is_some() {
                self.probe.event(|| Event::Lead { member: address, term, leads });
            }
            if leads {
                self.moments.come(Moment::Leads, address);
                self.probe.count("leader elected");
            }
            if leader.changed().await.is_err() {
                return;
            }
        }
    }

    /// Returns the callback that reports each change of a member's backend to the history, the trace, the invariant
    /// checks and waiting faults.
    pub(super) fn on_batch(&self, address: Address, incarnation: u32) -> OnBatch {
        let cluster = self.clone();
        Arc::new(move |change| match change {
            Change::Brought(brought) => cluster.note_applied(address, incarnation, brought),
            Change::Compacted => cluster.moments.come(Moment::Compacts, address),
            Change::Flushed => cluster.moments.come(Moment::Flushes, address),
            Change::NotFlushed => cluster.expect_exit(address),
            Change::Replaced => {
                cluster.probe.count("backend replaced by a snapshot");
                cluster.note_install(address, incarnation);
                cluster.audit(address);
                cluster.occasions.report(address, Occasion::Recovered);
                cluster.moments.come(Moment::Installs, address);
            }
        })
    }

    /// Records that the backend of the member at `address` has written a batch of applied entries.
    fn note_applied(&self, address: Address, incarnation: u32, brought: Brought) {
        let Brought { index, term, hash, revision, config, compacted } = brought;
        if config.is_some() {
            self.moments.come(Moment::Changes, address);
            if self.leader() == Some(address) {
                self.moments.come(Moment::LeaderChanges, address);
            }
        }
        self.probe.applied(address, index, term, hash.unwrap_or(0));

        // A member has no id until its first start completes, and applies nothing before that.
        let Some(NodeId(node)) = self.id(address) else { return };
        let at = self.time();
        if let Some(revision) = compacted {
            self.note_compaction(revision);
        }
        let config = config.and_then(|row| self.configuration(address, &row));
        self.observer.applied(node, LogFact { term, index }, revision, config.clone());

        let applied = Applied { at, node, incarnation, index, term, hash, revision, snapshot: false };
        self.record(|history| {
            history.applied.push(applied);
            if let Some(config) = config {
                history.configs.push(ConfigFact { at, node, index, config });
            }
        });
    }

    /// Records that a member has replaced its backend with a snapshot. A snapshot installed during a start or a repair
    /// is recorded in that start's `Boot` instead.
    fn note_install(&self, address: Address, incarnation: u32) {
        let Some(NodeId(node)) = self.id(address) else { return };
        self.observer.installed(node);
        if self.handle(address).is_none() {
            return;
        }
        let Some(tables) = self.copy_of_tables(address) else { return };
        let LogFact { term, index } = match state::position(&tables) {
            Ok(position) => position.last.into(),
            Err(fault) => {
                self.fail(format!("oracle/blind: the snapshot of member {address}: {fault}"));
                return;
            }
        };
        let at = self.time();
        let applied =
            Applied { at, node, incarnation, index, term, hash: None, revision: None, snapshot: true };
        self.record(|history| history.applied.push(applied));
    }

    /// Records a compaction at `revision`. With automatic compaction on, it enters the history as a member's own
    /// operation; if a client requested it, that client's response shows so. A lagging member may report a compaction
    /// that others applied in one batch with a later one.
    fn note_compaction(&self, revision: i64) {
        let mut state = self.lock();
        if state.compacted.insert(revision) && self.knobs.retention_ms > 0 {
            let at = Micros(self.host.now());
            let id = state.history.ops.len() as u64;
            let call = pb::CompactionRequest { revision, physical: false };
            state.history.ops.push(Op::by_a_member(id, at, call));
        }
    }

    /// Returns the highest revision at which any member has begun a compaction, or -1 if there has been none, as in the
    /// store.
    pub fn compacted(&self) -> i64 {
        self.lock().compacted.last().copied().unwrap_or(-1)
    }

    /// Decodes a Raft configuration from a backend's `confState` row. Fails the run and returns `None` if the row is
    /// malformed.
    pub(super) fn configuration(&self, address: Address, row: &[u8]) -> Option<Configuration> {
        match serde_json::from_slice(row) {
            Ok(config) => Some(config),
            Err(error) => {
                self.fail(format!("oracle/blind: the configuration of member {address}: {error}"));
                None
            }
        }
    }

    /// Records the log of a damaged member after its start, if the log was unreadable before the start. The member has
    /// replaced it with a checkpoint, and its durability guarantees still apply.
    pub(super) fn note_boot_after_damage(&self, address: Address, id: NodeId) {
        if !self.is_damaged(address) {
            return;
        }
        let Some(incarnation) = self.slot(address, |slot| slot.incarnation) else { return };
        let is_noted = self.record(|history| {
            history.boots.iter().any(|boot| boot.node == id.0 && boot.incarnation == incarnation)
        });
        if !is_noted {
            self.note_recovered_log(address);
        }
    }

    /// Records in the history which log a starting member will recover, read from a copy of its disk. Fails the run if
    /// an undamaged member's WAL is missing or unreadable.
    pub(super) fn note_recovered_log(&self, address: Address) {
        if self.has_unnoted_repair(address) {
            // This start makes the repair durable, and `note_repair` then records its log.
            return;
        }
        let state = self.lock();
        let Some(slot) = state.slots.get(&address) else { return };
        let is_sound = !slot.health.damaged && !slot.is_exempt;
        let disk = slot.disk.fork();
        let tables = slot.tables.clone();
        let incarnation = slot.incarnation;
        let forgets = slot.forgets;
        drop(state);

        if disk.is_off() {
            Exemption::RecoveryPowerOff.count();
            return;
        }
        // Scheduled disk faults are meant for the member's own start, not for this copy.
        disk.heal();
        disk.disown();
        let had_log = is_sound && self.id(address).is_some() && !is_provisional(&disk);
        match recover(disk, &tables, self.knobs.segment_bytes) {
            Ok(Some(mut boot)) => {
                boot.at = self.time();
                boot.incarnation = incarnation;
                boot.forgets = forgets;
                self.record(|history| order::push_boot(history, boot));
            }
            Ok(None) if had_log => self.fail(format!("disk/restart: the WAL of member {address} is gone")),
            Ok(None) => {}
            Err(fault) if is_sound => {
                self.fail(format!("disk/restart: the WAL of member {address} can't be read: {fault}"));
            }
            Err(_) => Exemption::RecoveryDamaged.count(),
        }
    }
}

/// Returns the callback that checks each Raft message that is sent, and records it in the ledger and the history.
pub(super) fn on_message<H: Host>(
    host: H,
    probe: Probe,
    state: Arc<Mutex<State<H>>>,
    ledger: Arc<Mutex<Ledger>>,
) -> OnMessage {
    Arc::new(move |message: &Message| {
        atomically(|| {
            lock(&ledger).note_message(Micros(host.now()), message);
            let Some(fact) = MessageFact::of(Micros(host.now()), message) else { return };
            check_campaign(&state, &fact);
            if is_vote_of_non_member(&state, &fact) {
                probe.count("vote of a member that does not list itself");
            }
            order::push_message(&mut lock(&state).history, fact);
        });
    })
}

/// If `message` is a vote request, checks that its sender has applied all membership changes that it knows are
/// committed. Otherwise it would count votes by an outdated configuration.
fn check_campaign<H: Host>(state: &Mutex<State<H>>, message: &MessageFact) {
    if !matches!(message.fact, Fact::Vote { .. }) {
        return;
    }
    let Some(handle) = sender(state, message) else { return };
    let status = handle.status();
    let committed = status.committed.0;
    let applied = status.applied.0;
    let mut state = lock(state);
    let wrong = check::raft::unapplied(message.from, committed, applied, &state.history.configs);
    state.failures.extend(wrong);
}

/// Returns whether `message` grants a vote although its sender's member list lacks the sender, as it does once the
/// sender has applied its own removal.
fn is_vote_of_non_member<H: Host>(state: &Mutex<State<H>>, message: &MessageFact) -> bool {
    if !matches!(message.fact, Fact::VoteReply { pre: false, granted: true }) {
        return false;
    }
    let Some(handle) = sender(state, message) else { return false };
    handle.members().iter().all(|member| member.id.0 != message.from)
}

/// Returns the handle of the member that sent `message`, or `None` if that member is not serving.
fn sender<H: Host>(state: &Mutex<State<H>>, message: &MessageFact) -> Option<SimHandle<H>> {
    let id = NodeId(message.from);
    lock(state).slots.values().filter(|slot| slot.id == Some(id)).find_map(|slot| slot.up.clone())
}
