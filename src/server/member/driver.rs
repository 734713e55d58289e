//! The driver: passes events from clients, peers and workers to the node (the pure core around Raft), and carries out
//! the effects that the node returns. The node makes all decisions.
//!
//! Requests and peer messages go through the driver's task, which handles all that have arrived as one batch. A worker
//! with a small report locks the node and steps it on its own thread. This saves a context switch to the task, so a
//! lone client gets its response sooner.
//!
//! ```text
//!   requests, peers, time ──▶ task ──┐ one at a time
//!                                    ├──▶ Core: the node, and the channels for its effects
//!   log, apply workers ──▶ reports ──┘
//! ```

use std::{
    pin::pin,
    sync::{Arc, Weak, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::{Fuse, FusedFuture as _, FutureExt as _};
use tokio::sync::{Notify, mpsc, oneshot};

use super::{
    context::Shared,
    handover::Handover,
    jobs::{ApplyJob, LogJob, MaintenanceJob, Waiter},
    stop_reason::StopReason,
    watch_worker::HubJob,
};
use crate::{
    auth::Who,
    error::{Advice, Fault},
    knob::Knob,
    node::{Condition, Effect, Event, HashMismatch, Lead, LostEntries, Node, PendingLeases, Request},
    raft::{Body, Message, Payload, StepError},
    runtime::{Clock, PeerEvent, PeerNet, Runtime, task::behind_others},
    state::{Alarm, AlarmAction, AlarmKind, Command},
    sync::lock,
    types::{Index, Instant, LeaseId, NodeId, Term},
    wire::{self, nested::TXN_LEVELS_MAX},
};

/// The maximum number of peer events, and separately of client events, that the driver passes to the node in one batch
/// before it carries out the effects.
const EVENTS_MAX: Knob<usize> = Knob::new("driver.events_max", 4096, 1..=16);

/// The node (the pure core around Raft), together with the channels and state that the driver needs to carry out its
/// effects.
pub(crate) struct Core<R: Runtime> {
    node: Node<Waiter>,
    clock: R::Clock,
    tick_ms: u64,
    next_tick: Instant,
    log: mpsc::UnboundedSender<LogJob>,
    shared: Arc<Shared<R>>,
    /// The index of the last entry that the node rejected because this release can't apply it. It is kept so that the
    /// entry is logged only once.
    last_unsupported: Index,
    /// The number of consecutive ticks for which the member has seen peers from a different bootstrap or restore of the
    /// cluster, and had no leader from its own.
    leaderless_ticks: u64,
    /// The latest term for which the leader's capabilities have been reported to the node.
    capabilities_term: Term,
    /// The commit index that a leader reported in the most recent read index response.
    read_index: Index,
}

/// Shares the node between the driver's task and the worker threads, and queues the workers' reports that the node has
/// not handled yet.
pub(crate) struct Driver<R: Runtime> {
    shared: Handover<Core<R>, Event<Waiter>>,
    /// Wakes the driver's task when a worker has queued a report for it.
    reported: Notify,
}

/// The handle through which a worker reports events to the driver. It is weak, because the driver may already be gone
/// while the member stops.
pub(crate) struct Reports<R: Runtime>(Weak<Driver<R>>);

/// Which thread passes a worker's report to the node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReportRoute {
    /// The worker steps the node on its own thread. This is for reports with few effects.
    Inline,
    /// The driver's task steps the node. It can wake many waiting tasks more cheaply, and the worker is free to
    /// continue.
    Task,
}

impl ReportRoute {
    /// Chooses the route for a report that covers `entries` log entries: the worker's own thread for a few, the
    /// driver's task for more.
    pub fn of(entries: usize) -> Self {
        const FEW: Knob<usize> = Knob::new("driver.few", 4, 1..=64);
        if entries <= FEW.get() { Self::Inline } else { Self::Task }
    }
}

impl<R: Runtime> Reports<R> {
    /// Calls `inspect` with the node after the node has handled all queued reports. Does nothing if another thread has
    /// locked the node, or the member has left Raft.
    #[cfg(feature = "internals")]
    pub fn inspect(&self, mut inspect: impl FnMut(&Node<Waiter>)) {
        let Some(driver) = self.0.upgrade() else { return };
        driver.shared.turn(|core, reports| {
            if !reports.is_empty() {
                core.run_round([], reports);
            }
            if !core.node.has_left_raft() {
                inspect(&core.node);
            }
        });
    }

    pub fn send(&self, event: Event<Waiter>, route: ReportRoute) {
        let Some(driver) = self.0.upgrade() else { return };
        driver.shared.report(event);
        match route {
            ReportRoute::Inline => driver.turn(),
            ReportRoute::Task => driver.reported.notify_one(),
        }
    }
}

impl<R: Runtime> Driver<R> {
    pub fn new(core: Core<R>) -> Arc<Self> {
        Arc::new(Self { shared: Handover::new(core), reported: Notify::new() })
    }

    pub fn reporter(self: &Arc<Self>) -> Reports<R> {
        Reports(Arc::downgrade(self))
    }

    /// Passes the workers' queued reports to the node. If another thread has locked the node, that thread handles them.
    fn turn(&self) {
        self.shared.turn(|core, reports| core.run_round([], reports));
    }

    /// Runs the driver's event loop until `stop` fires, or until all senders of `inbox` or of `peer_events` are
    /// dropped.
    pub async fn run(
        self: Arc<Self>,
        clock: R::Clock,
        mut inbox: mpsc::UnboundedReceiver<Event<Waiter>>,
        mut peer_events: mpsc::Receiver<PeerEvent>,
        mut stop: oneshot::Receiver<()>,
    ) {
        let mut events = Vec::with_capacity(EVENTS_MAX.get());
        let mut peer_batch = Vec::with_capacity(EVENTS_MAX.get());
        let mut next_tick = clock.now();
        let mut is_under_load = false;
        // One timer serves all rounds of a tick, because setting a timer takes a lock and may wake another thread.
        let mut timer = pin!(Fuse::terminated());
        loop {
            if timer.is_terminated() {
                timer.set(clock.sleep(Duration::from_millis(next_tick.since(clock.now()))).fuse());
            }
            tokio::select! {
                biased;
                _ = &mut stop => break,
                count = peer_events.recv_many(&mut peer_batch, EVENTS_MAX.get()) => if count == 0 { return },
                count = inbox.recv_many(&mut events, EVENTS_MAX.get()) => if count == 0 { return },
                () = self.reported.notified() => {}
                () = &mut timer => {}
            }
            // Under load, yield so that other tasks can add their events to the batch. For a lone client, that would
            // only wake another thread.
            if is_under_load {
                behind_others().await;
            }
            // Both queues are read, whichever woke the task: neither peers nor clients can keep the other waiting.
            while peer_batch.len() < EVENTS_MAX.get()
                && let Ok(event) = peer_events.try_recv()
            {
                peer_batch.push(event);
            }
            while events.len() < EVENTS_MAX.get()
                && let Ok(event) = inbox.try_recv()
            {
                events.push(event);
            }
            let mut core = match self.shared.lock() {
                Ok(core) => core,
                Err(poisoned) => {
                    // A worker panicked while it held the lock, so the node may be in an inconsistent state.
                    poisoned
                        .into_inner()
                        .stop_for_worker_exit("a worker panicked while holding the raft node lock");
                    return;
                }
            };
            let reports = self.shared.take();
            // A report that is routed to this task covers many entries, so it indicates load.
            is_under_load = peer_batch.len() + events.len() > 1 || !reports.is_empty();
            core.run_round(peer_batch.drain(..), reports.into_iter().chain(events.drain(..)));
            next_tick = core.next_tick;
            drop(core);
            self.turn();
        }
        // One last tick: the node now writes to the log what it had held back until a tick.
        if let Ok(mut core) = self.shared.lock()
            && !core.node.has_left_raft()
        {
            let now = core.clock.now();
            core.node.step(Event::Tick(now));
            core.flush();
        }
    }
}

impl<R: Runtime> Core<R> {
    pub fn new(
        node: Node<Waiter>,
        tick_ms: u64,
        log: mpsc::UnboundedSender<LogJob>,
        shared: Arc<Shared<R>>,
    ) -> Self {
        let clock = shared.runtime.clock();
        let next_tick = clock.now().after(tick_ms);
        Self {
            node: node.dropping_abandoned(Waiter::is_gone),
            next_tick,
            clock,
            tick_ms,
            log,
            shared,
            last_unsupported: Index(0),
            leaderless_ticks: 0,
            capabilities_term: Term(0),
            read_index: Index(0),
        }
    }

    /// Runs one driver round: passes a due tick, the peer events and the other events to the node, then carries out its
    /// effects.
    fn run_round(
        &mut self,
        peer_events: impl IntoIterator<Item = PeerEvent>,
        events: impl IntoIterator<Item = Event<Waiter>>,
    ) {
        // Every round checks the time, so that a full inbox does not delay ticks. It does so first, so that after a
        // pause of the process no lease is renewed with an outdated time.
        let due = self.next_tick;
        if self.node.has_left_raft() {
            self.next_tick = self.clock.now().after(self.tick_ms);
            return;
        }
        self.next_tick = self.tick_if_due(due);
        // Propose the tick's lease decisions before a report from the apply worker can make them outdated.
        if self.next_tick != due && self.leads() {
            self.flush();
        }
        for event in peer_events {
            self.handle_peer_event(event);
        }
        if self.node.has_left_raft() {
            return;
        }
        for event in events {
            self.node.step(event);
        }
        self.flush();
    }

    /// Runs the tick that is due at `next`, if that time has come. Returns when the next tick is due.
    fn tick_if_due(&mut self, next: Instant) -> Instant {
        let now = self.clock.now();
        if now < next {
            return next;
        }
        let late_ms = now.since(next);
        if late_ms >= self.tick_ms {
            let stats = &self.shared.stats;
            stats.paused_millis.add(late_ms);
            stats.longest_pause_millis.raise(late_ms);
            stats.heartbeat_failures.add(self.leads().into());
        }
        self.node.extend_leases_after_pause(next, now);
        self.check_histories();
        self.detect_etcd_members();
        self.node.set_priorities(self.shared.leader_priorities(now));
        if self.leads() {
            // Before the tick, whose heartbeats then confirm the read.
            self.begin_heartbeat_read(now);
        }
        self.node.step(Event::Tick(now));
        self.check_leader();
        if self.shared.watch_activity.is_tick_due(now) {
            drop(self.shared.hub.send(HubJob::Tick(now)));
        }
        if self.node.state_hashes_agree() {
            self.shared.stats.checked.state_hash.set(self.clock.unix_millis() / 1000);
        }
        // After a pause of the process, the missed ticks are skipped.
        next.after(self.tick_ms).max(now)
    }

    /// Passes the read barrier that waits for a heartbeat to the node, if it is due.
    fn begin_heartbeat_read(&mut self, now: Instant) {
        if let Some(waiter) = self.shared.heartbeat_read.take_due(now) {
            self.node.step(Event::Request(Request::Read { waiter }));
        }
    }

    /// Stops the member if it must yield to peers from a different bootstrap or restore of the cluster. A member that
    /// is already removed counts those peers as confirming its removal, since they will never need its vote.
    fn check_histories(&mut self) {
        let foreign = self.shared.peers.foreign_peers();
        let is_led = self.node.raft().leader().is_some_and(|leader| !foreign.contains(&leader));
        self.leaderless_ticks = if is_led || foreign.is_empty() { 0 } else { self.leaderless_ticks + 1 };
        if self.shared.is_known_removed(self.shared.me) {
            for peer in foreign {
                self.handle_removed_rejection(peer);
            }
        } else if self.shared.stop_if_yielding_to(foreign, self.leaderless_ticks) {
            self.node.leave_raft();
        }
    }

    /// Handles `peer` rejecting this member as removed from the cluster. Once enough peers have done so, the member
    /// stops.
    fn handle_removed_rejection(&mut self, peer: NodeId) {
        let Shared { me, facts, exits, .. } = &*self.shared;
        let Some(rejected_by) = self.node.note_rejected_as_removed(peer, &facts.view().roster) else {
            return;
        };
        facts.note_removed(rejected_by);
        exits.report(StopReason::Removed);
        if self.node.leave_unless_removal_is_logged(self.shared.is_known_removed(*me)) {
            tracing::warn!(%peer, "a peer has removed this member; it takes no further part in raft");
            facts.note_lead(Lead { term: facts.term(), leader: None });
        }
    }

    /// Reports to the node which of the connected members run etcd.
    fn detect_etcd_members(&mut self) {
        let peers = &self.shared.peers;
        for id in self.shared.facts.view().roster.members().map(|member| member.id) {
            if id != self.shared.me && peers.active_since(id).is_some() {
                self.node.set_runs_etcd(id, !peers.capabilities(id).runs_kontiki);
            }
        }
    }

    /// Notifies the node if the leader's process has exited.
    fn check_leader(&mut self) {
        let Shared { me, peers, .. } = &*self.shared;
        if self.node.raft().leader().is_some_and(|leader| leader != *me && peers.is_gone(leader)) {
            self.node.report_leader_exit();
        }
    }

    /// Reports a new leader's capabilities to the node, before any proposal is forwarded to that leader.
    fn report_leader_capabilities(&mut self) {
        let term = self.node.raft().term();
        let Some(leader) = self.node.raft().leader() else { return };
        let is_new_term = std::mem::replace(&mut self.capabilities_term, term) != term;
        if is_new_term && self.shared.peers.capabilities(leader).takes_bound_proposals {
            self.node.enable_bound_proposals();
        }
    }

    fn handle_peer_event(&mut self, event: PeerEvent) {
        if self.node.has_left_raft() {
            return;
        }
        match event {
            PeerEvent::Message(mut message) => {
                if let Some(lost) = self.node.leave_if_entries_are_lost(&message) {
                    self.stop_for_lost_entries(lost);
                    return;
                }
                if let Body::Propose { payloads } = &mut message.body {
                    lock(&self.shared.facts.dropped_proposals).filter(payloads, || self.clock.now());
                }
                if let Body::Heartbeat { .. } = message.body {
                    self.begin_heartbeat_read(self.clock.now());
                }
                self.note_awaited_entries(&message);
                self.node.step(Event::Message(message));
            }
            PeerEvent::Unreachable(peer) => {
                self.node.step(Event::Unreachable(peer));
                self.check_leader();
            }
            PeerEvent::SnapshotSent { to, ok } => {
                drop(self.shared.maintenance.send(MaintenanceJob::Sent(to)));
                self.node.step(Event::SnapshotSent { to, ok });
            }
            PeerEvent::SnapshotReceived { from, term, snapshot, body } => {
                self.node.step(Event::SnapshotArrived);
                drop(self.shared.maintenance.send(MaintenanceJob::Verify { from, term, snapshot, body }));
            }
            PeerEvent::TurnedAwayBy(peer) => self.handle_removed_rejection(peer),
        }
    }

    /// Records the current time for the relay if `message` shows that this member is behind only because entries from
    /// the leader have not arrived yet.
    fn note_awaited_entries(&mut self, message: &Message) {
        if let Body::ReadIndexReply { index, .. } = message.body {
            self.read_index = index;
        }
        let raft = self.node.raft();
        if self.read_index > raft.commit()
            && raft.leader() == Some(message.from)
            && raft.is_log_settled()
            && self.shared.peers.refused_snapshot_bytes().is_none()
        {
            self.shared.facts.awaited_entries_at.store(self.clock.now().0, Relaxed);
        }
    }

    /// Carries out the node's effects until it has none left, and publishes its Raft status.
    fn flush(&mut self) {
        self.report_leader_capabilities();
        // Carrying out an effect may give the node new effects at once.
        loop {
            let effects = self.node.poll();
            if effects.is_empty() {
                break;
            }
            for effect in effects {
                self.execute_effect(effect);
            }
        }
        self.shared.facts.note_raft(self.node.raft());
        self.shared.stats.log_bytes.set(self.node.log_bytes());
    }

    /// Stops the member because a worker has exited unexpectedly. Clients and peers would otherwise wait for that
    /// worker forever.
    fn stop_for_worker_exit(&self, what: &str) {
        self.shared.exits.report(Fault::Refused(format!("{what}: this is a bug, please report it")));
    }

    fn apply(&self, job: ApplyJob<R>) {
        if self.shared.applier.send(job).is_err() {
            self.stop_for_worker_exit("apply worker exited unexpectedly");
        }
    }

    fn execute_effect(&mut self, effect: Effect<Waiter>) {
        match effect {
            Effect::Persist(persist) => {
                if self.log.send(LogJob::Append(persist)).is_err() {
                    self.stop_for_worker_exit("WAL worker exited unexpectedly");
                }
            }
            Effect::Apply(entries) => {
                // No response may reflect an entry beyond the published commit index.
                self.shared.facts.note_raft(self.node.raft());
                self.apply(ApplyJob::Apply(entries));
            }
            Effect::Install(snapshot) => self.apply(ApplyJob::Install(snapshot)),
            Effect::Discard(index) => drop(self.shared.maintenance.send(MaintenanceJob::Discard(index))),
            Effect::Send(messages) => self.shared.peers.send(messages),
            Effect::SendSnapshot(message) => {
                let body = self.shared.paths.body_of(&message);
                self.shared.peers.send_snapshot(message.to, message, body);
            }
            Effect::Unsent(to) => drop(self.shared.maintenance.send(MaintenanceJob::Sent(to))),
            Effect::BuildSnapshot(to) => {
                drop(self.shared.maintenance.send(MaintenanceJob::BuildSnapshot(to)))
            }
            Effect::Checkpoint => drop(self.shared.maintenance.send(MaintenanceJob::Checkpoint)),
            Effect::RevokeLeases(term, ids) => self.revoke(term, ids),
            Effect::CheckpointLeases(term, remaining) => self.checkpoint_leases(term, remaining),
            Effect::Corrupt(term, member) => self.handle_hash_mismatch(term, member),
            Effect::Answer(waiter, response) => waiter.respond(response),
            Effect::Unfit(leader, index) => self.warn_unsupported(leader, index),
            Effect::Diverged(how) => self.stop_for_divergence(&how),
            Effect::Lead(lead) => {
                let before = *self.shared.facts.leader.borrow();
                let changed = lead.leader.is_some() && lead.leader != before;
                self.shared.stats.leader_changes.add(changed.into());
                if before.is_some() {
                    self.shared.facts.had_leader_at.store(self.clock.now().0, Relaxed);
                }
                self.shared.facts.note_lead(lead);
            }
        }
    }

    /// Returns the effects on leases of the log entries that are not applied yet. An entry that fails to decode is
    /// skipped here, and stops the member when it is applied.
    fn pending_leases(&self) -> PendingLeases {
        PendingLeases::of(self.node.raft().unapplied().filter_map(|entry| match &entry.payload {
            Payload::Command(bytes) => wire::command::decode(bytes).ok().map(|request| request.command),
            Payload::Empty | Payload::Change(_) => None,
        }))
    }

    /// Proposes a lease checkpoint, which records the remaining TTLs in `remaining`, in seconds.
    fn checkpoint_leases(&mut self, term: Term, mut remaining: Vec<(LeaseId, i64)>) {
        let Shared { me, peers, facts, .. } = &*self.shared;
        let all_run_kontiki = facts
            .view()
            .roster
            .members()
            .all(|member| member.id == *me || peers.capabilities(member.id).runs_kontiki);
        PendingLeases::retain_checkpoints(&mut remaining, all_run_kontiki, || self.pending_leases());
        if remaining.is_empty() {
            return;
        }
        if self.node.raft().leader() == Some(self.shared.me) {
            self.propose_own(term, Command::LeaseCheckpoint(remaining));
            return;
        }
        // A follower may clear checkpoints under any leader. The node repeats the request if this proposal is lost, so
        // nobody waits for it.
        if remaining.iter().all(|(_, seconds)| *seconds == 0) {
            let (id, payload) = self.shared.encode(Who::member(), Command::LeaseCheckpoint(remaining));
            let waiter = Waiter::NOBODY;
            self.node.step(Event::Request(Request::Propose { id, payload, waiter }));
        }
    }

    fn leads(&self) -> bool {
        *self.shared.facts.leader.borrow() == Some(self.shared.me)
    }

    fn warn_unsupported(&mut self, leader: NodeId, index: Index) {
        self.shared.facts.note_unsupported_entry(index);
        if std::mem::replace(&mut self.last_unsupported, index) != index {
            tracing::error!(
                %leader, %index,
                "the leader sent an entry that this version of Kontiki does not support: an operation of a \
                 newer version, a transaction nested more than {TXN_LEVELS_MAX} levels deep, or a user or \
                 role name that is not UTF-8. This member is unhealthy and accepts no further entries until \
                 it runs the same version as the leader. If the leader runs etcd, `kontiki utl export` \
                 writes a data directory for etcd"
            );
        }
    }

    fn stop_for_divergence(&self, how: &StepError) {
        let cause = format!("{how}: the raft logs of the two members have diverged");
        self.shared.stop_as_damaged(Condition::OtherHistory, cause, Advice::KeepHistory);
    }

    /// Stops the member because it has lost entries that it had acknowledged.
    fn stop_for_lost_entries(&self, LostEntries { leader, last, acknowledged }: LostEntries) {
        let cause = format!(
            "the WAL is corrupt: it ends at index {last}, but this member had acknowledged index {acknowledged} to the leader"
        );
        let condition = Condition::after_lost_entries(self.shared.me, leader, &self.shared.members_known());
        self.shared.stop_as_damaged(condition, cause, Advice::Replace);
    }

    /// Handles a mismatch in the state hash of `member`, as the leader. It either leaves the decision to that member,
    /// which may repair itself, or raises a CORRUPT alarm.
    fn handle_hash_mismatch(&mut self, term: Term, member: NodeId) {
        let Shared { me, peers, integrity, .. } = &*self.shared;
        // A leader that can't repair itself proposes its own alarm at once: it transfers leadership at the next tick,
        // and accepts no proposal then.
        let member_decides = if member == *me {
            integrity.can_repair(&self.shared.handle())
        } else {
            peers.capabilities(member).answers_calls
        };
        let alarm = Alarm { member, kind: AlarmKind::Corrupt };
        let has_alarm = self.shared.facts.view().alarms.contains(&alarm);
        match HashMismatch::of(self.node.outvoted_at(member), member_decides, has_alarm) {
            HashMismatch::Outvoted(index) => {
                integrity.outvoted(member, index);
                return;
            }
            HashMismatch::Known => return,
            HashMismatch::Alarm => {}
        }
        match self.node.outvoted_at(member) {
            Some(_) => tracing::error!(
                %member,
                "data inconsistency: the member's hash differs from the majority's; raising a CORRUPT alarm for it. {}",
                Advice::REPLACE_AND_DISARM
            ),
            None => {
                tracing::error!(%member, "data inconsistency: raising a CORRUPT alarm; {}", Advice::NO_MAJORITY)
            }
        }
        self.propose_own(term, Command::Alarm { action: AlarmAction::Activate, alarm });
    }

    fn propose_own(&mut self, term: Term, command: Command) {
        // The member itself proposes this, so no user's permissions apply.
        let (_, payload) = self.shared.encode(Who::member(), command);
        self.node.step(Event::Request(Request::AsLeader { term, payload }));
    }

    fn revoke(&mut self, term: Term, mut ids: Vec<LeaseId>) {
        let pending = self.pending_leases();
        ids.retain(|id| pending.may_revoke(*id));
        self.shared.stats.leases_expired.add(ids.len() as u64);
        for id in ids {
            self.propose_own(term, Command::LeaseRevoke { id });
        }
    }
}
