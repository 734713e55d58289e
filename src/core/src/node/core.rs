//! Implements [`Node`]: passes the driver's events to Raft, and turns Raft's output into effects and client responses.

use std::collections::{BTreeMap, VecDeque};

mod admission;
#[cfg(feature = "internals")]
mod audit;
mod departure;
mod divergence;
mod expiry;
mod mixed;
mod priority;
mod retry;
mod timeouts;
mod transfer;

use super::{
    effect::{Effect, Lead, Persist, Response, Status},
    event::{Event, Report, Request},
    forwarded::ForwardedProposals,
    leases::Leases,
    options::NodeOptions,
    policy::{LogPolicy, entry_bytes},
    state_hashes::StateHashes,
    waiters::{Proposals, Purpose, Reader, Reads, Transfer},
};
use crate::{
    error::Refusal,
    raft::{
        Body, HardState, Input, LogId, Message, Payload, PersistId, Raft, Ready, RestoreError, Restored,
        RoleKind, Snapshot, StepError,
    },
    state::Replied,
    types::{Index, Instant, LeaseId, NodeId, Term},
};

/// A member's pure core: Raft, pending requests and lease expiry. `W` is the caller's handle for a request's response.
pub struct Node<W> {
    options: NodeOptions,
    raft: Raft,
    now: Instant,
    lead: Lead,
    /// When this member learned who the current leader is.
    led_since: Option<Instant>,
    /// The commands, with their request ids, that Raft has not accepted yet, for example because there is no leader.
    unproposed: VecDeque<(u64, Payload)>,
    unproposed_changes: VecDeque<(u64, Payload)>,
    forwarded: ForwardedProposals,
    proposals: Proposals<W>,
    /// Returns whether a waiter's client has gone. Its proposal is then dropped, unless Raft has accepted it already.
    is_abandoned: fn(&W) -> bool,
    reads: Reads<W>,
    transfers: Vec<Transfer<W>>,
    /// When this member last started a leadership transfer because its own removal was proposed.
    removal_transfer: Option<Instant>,
    departure: departure::Departure,
    etcd: mixed::EtcdMembers,
    retries: retry::Retries,
    successors: priority::Successors,
    /// The responses that a removed leader holds back until a quorum of the other members knows of its removal.
    held_replies: Vec<(W, Result<Response, Refusal>)>,
    leases: Leases<W>,
    /// A hard state in which only the commit index changed. It needs no WAL write of its own, so it is saved with the
    /// next write, or at the next tick.
    unsaved_hard_state: Option<HardState>,
    /// A received snapshot, and the WAL write that must record it before it is installed.
    installing_snapshot: Option<(PersistId, Snapshot)>,
    log: LogPolicy,
    state_hashes: StateHashes,
    /// Whether this leader's state hash differs from the quorum's, so that it must transfer leadership at the next
    /// tick.
    is_outvoted: bool,
    /// When each member was last reported as corrupt because its state hash differs.
    corruption_reported_at: BTreeMap<NodeId, Instant>,
    /// The peers for which a snapshot is being built, each with the applied index when the build began. Raft repeats
    /// its request during a long build, and this prevents a second one.
    building_snapshots: BTreeMap<NodeId, Index>,
    /// The number of received snapshots that are still being verified.
    verifying_snapshots: usize,
    effects: Vec<Effect<W>>,
}

/// The initial state of a [`Node`], other than Raft's restored state.
#[derive(Debug, Default)]
pub struct Start {
    /// The time at which the node starts.
    pub now: Instant,
    /// Each lease's id, granted TTL and checkpointed remaining TTL (0 if none), in seconds.
    pub leases: Vec<(LeaseId, i64, i64)>,
    /// The log index of the newest checkpoint, up to which the backend has been flushed.
    pub checkpointed: Index,
}

impl<W> Node<W> {
    /// Creates a node from the state that was recovered from disk. Fails if the restored Raft state is inconsistent.
    pub fn new(options: NodeOptions, restored: Restored, start: Start) -> Result<Self, RestoreError> {
        let log = LogPolicy::restored(start.checkpointed, &restored);
        let raft = Raft::new(options.raft, restored)?;
        Ok(Self {
            log,
            leases: Leases::new(start.leases),
            options,
            raft,
            now: start.now,
            lead: Lead::default(),
            led_since: None,
            unproposed: VecDeque::new(),
            unproposed_changes: VecDeque::new(),
            forwarded: ForwardedProposals::default(),
            proposals: Proposals::default(),
            is_abandoned: |_| false,
            reads: Reads::default(),
            transfers: Vec::new(),
            removal_transfer: None,
            departure: departure::Departure::default(),
            etcd: mixed::EtcdMembers::default(),
            retries: retry::Retries::default(),
            successors: priority::Successors::default(),
            held_replies: Vec::new(),
            unsaved_hard_state: None,
            installing_snapshot: None,
            state_hashes: StateHashes::default(),
            is_outvoted: false,
            corruption_reported_at: BTreeMap::new(),
            building_snapshots: BTreeMap::new(),
            verifying_snapshots: 0,
            effects: Vec::new(),
        })
    }

    /// Returns the Raft state machine, for reading its status.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Processes one event. [`Node::poll`] returns the resulting effects, and may be called once for a batch of events.
    pub fn step(&mut self, event: Event<W>) {
        match event {
            Event::Tick(now) => self.tick(now),
            Event::Message(message) => self.handle_message(message),
            Event::Unreachable(peer) => self.step_raft(Input::Unreachable(peer)),
            Event::SnapshotSent { to, ok } => self.step_raft(Input::SnapshotSent { to, ok }),
            Event::SnapshotArrived => self.verifying_snapshots += 1,
            Event::SnapshotUnfit => self.verifying_snapshots = self.verifying_snapshots.saturating_sub(1),
            Event::SnapshotReceived { from, term, snapshot } => {
                self.verifying_snapshots = self.verifying_snapshots.saturating_sub(1);
                self.handle_snapshot(from, term, snapshot);
            }
            Event::SnapshotBuilt { to, snapshot } => {
                self.building_snapshots.remove(&to);
                // If the build failed, Raft requests another after an election timeout.
                let Some(snapshot) = snapshot else { return };
                if self.raft.step(Input::SnapshotBuilt { to, snapshot }).is_err() {
                    self.effects.push(Effect::Unsent(to));
                }
            }
            Event::Persisted(id) => self.handle_persisted(id),
            Event::Applied(report) => self.handle_apply_report(report),
            Event::Request(request) => self.handle_request(request),
        }
    }

    /// Returns the effects of all events since the last call, in the order in which the driver must carry them out.
    pub fn poll(&mut self) -> Vec<Effect<W>> {
        if self.is_alone() {
            self.step_raft(Input::Campaign);
        }
        self.propose_queued();
        self.request_read_index();
        while let Some(ready) = self.raft.poll_ready() {
            self.handle_ready(ready);
        }

        if !self.raft.is_leaving() {
            for (waiter, response) in self.held_replies.drain(..) {
                self.effects.push(Effect::Answer(waiter, response));
            }
        }
        self.respond_to_reads();
        self.trim_log();
        // Not earlier: the driver carries out no effects for a node that has left.
        if self.effects.iter().any(|effect| matches!(effect, Effect::Diverged(_))) {
            self.leave_raft();
        }
        std::mem::take(&mut self.effects)
    }

    /// Asks Raft for a read index, if reads are waiting and no request is in flight, or the last one is overdue.
    fn request_read_index(&mut self) {
        if let Some(id) = self.reads.next_request(self.now, self.options.read_retry_ms)
            && self.raft.step(Input::Read(id)).is_err()
        {
            // The read index is requested again when there is a leader, or after the retry interval.
            self.reads.record_rejected(id);
        }
    }

    /// Tells the node that the current leader's process has exited, so that it need not wait for the election timeout.
    #[doc(hidden)]
    pub fn report_leader_exit(&mut self) {
        self.raft.report_leader_exit();
    }

    /// Returns the size in bytes of the committed entries that are still in memory.
    #[doc(hidden)]
    pub fn log_bytes(&self) -> u64 {
        self.log.bytes_held()
    }

    /// Whether this member is the only voter and has no leader, so that it can campaign without waiting for a timeout.
    fn is_alone(&self) -> bool {
        let follows_nobody = self.raft.role() == RoleKind::Follower && self.raft.leader().is_none();
        follows_nobody && self.raft.configuration().voters().into_iter().eq([self.raft.id()])
    }

    fn is_leader(&self) -> bool {
        self.raft.role() == RoleKind::Leader
    }

    fn step_raft(&mut self, input: Input) {
        // Any other error means that Raft ignored the input, and nothing has changed.
        if let Err(diverged @ StepError::Diverged { .. }) = self.raft.step(input) {
            self.effects.push(Effect::Diverged(diverged));
        }
    }

    /// Tells Raft that work is complete, such as a log write. Panics if Raft rejects it, which would be a bug in the
    /// driver.
    fn report_completion(&mut self, input: Input) {
        let result = self.raft.step(input);
        assert!(result.is_ok(), "raft rejected a completion: {result:?}");
    }

    fn handle_message(&mut self, message: Message) {
        let Some(message) = self.drop_unsupported(message) else { return };
        // A usable snapshot arrives with its body, as `Event::SnapshotReceived`. A bare message has nothing to install.
        if matches!(message.body, Body::Snapshot(_)) {
            return;
        }
        if let Body::HeartbeatReply { state: Some(state_hash), .. } = message.body
            && message.term == self.raft.term()
            && self.is_leader()
            && self.raft.configuration().contains(message.from)
        {
            self.state_hashes.record_peer_hash(message.from, state_hash);
        }
        self.successors.record_heartbeat_response(&message);
        if matches!(message.body, Body::Propose { .. }) {
            let deadline = self.now.after(self.options.request_timeout_ms);
            self.propose_for_peer(message, deadline);
            return;
        }
        self.step_raft(Input::Receive(message));
    }

    fn tick(&mut self, now: Instant) {
        self.now = now;
        if let Some(state_hash) = self.state_hashes.tick(self.options.state_hashes_max) {
            self.step_raft(Input::StateHash(state_hash));
        }
        if let Some(hard) = self.unsaved_hard_state.take() {
            self.effects.push(Effect::Persist(Persist { hard: Some(hard), ..Persist::default() }));
        }

        self.raft.set_etcd_peers(self.has_etcd_members());
        if self.is_leader() {
            // The tick's heartbeats then confirm the waiting reads, which need no round of their own.
            self.request_read_index();
        }
        self.step_raft(Input::Tick);

        self.compare_state_hashes();
        self.expire_requests(now);
        self.forwarded.expire(now);
        self.log.track_peers(|| self.raft.peers(), now);
        self.transfer_by_priority();
        for transfer in self.transfers.extract_if(.., |transfer| transfer.deadline <= now) {
            self.effects.push(Effect::Answer(transfer.waiter, Err(Refusal::LeaderTransferTimeout)));
        }
        for waiter in self.leases.expire(now) {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::Timeout)));
        }
        self.tick_leases();
        self.clear_lease_checkpoints();
    }

    /// On the leader, reports the members whose state hash differs from the quorum's. If the leader itself differs, it
    /// transfers leadership one tick later, after its alarm has been proposed.
    fn compare_state_hashes(&mut self) {
        if !self.is_leader() {
            return;
        }
        let me = self.raft.id();
        if std::mem::take(&mut self.is_outvoted)
            && let Some(transferee) = self.raft.configuration().quorum().incoming.iter().find(|id| **id != me)
        {
            self.step_raft(Input::Transfer(*transferee));
        }
        for member in self.state_hashes.find_differing(me, self.raft.configuration()) {
            if let Some(reported_at) = self.corruption_reported_at.get(&member)
                && self.now.since(*reported_at) < self.options.request_timeout_ms
            {
                continue;
            }
            self.corruption_reported_at.insert(member, self.now);
            if member == me {
                self.is_outvoted = true;
            }
            self.effects.push(Effect::Corrupt(self.raft.term(), member));
        }
    }

    fn handle_request(&mut self, request: Request<W>) {
        match request {
            Request::Propose { id, payload, waiter } => {
                let payload = Payload::Command(payload);
                if let Some(waiter) = self.admit(&payload, waiter) {
                    self.await_proposal(id, waiter);
                    self.unproposed.push_back((id, payload));
                }
            }
            Request::AsLeader { term, payload } => {
                let payload = Payload::Command(payload);
                if self.is_leader() && self.raft.term() == term && (self.options.accepts)(&payload).is_ok() {
                    // If Raft has no capacity for the command, it becomes due again later.
                    let _ = self.raft.step(Input::Propose(vec![payload]));
                }
            }
            Request::Change { id, change, waiter } => {
                let change = Payload::Change(change);
                if let Some(waiter) = self.admit(&change, waiter) {
                    self.await_proposal(id, waiter);
                    self.unproposed_changes.push_back((id, change));
                }
            }
            Request::Read { waiter } => self.queue_read(waiter, Purpose::Read),
            Request::RenewLeases { leases, waiter } => {
                self.queue_leader_read(waiter, Purpose::Renew(leases, self.raft.term()));
            }
            Request::LeaseRemaining { lease, waiter } => {
                self.queue_leader_read(waiter, Purpose::Remaining(lease, self.raft.term()));
            }
            Request::LeaseOrder { waiter } => {
                let term = self.raft.term();
                let order = self.leases.by_remaining(self.leases_per_tick());
                let response = self.expirer_in_term(term).map(|_| Response::LeaseOrder(order));
                self.effects.push(Effect::Answer(waiter, response));
            }
            Request::Progress { waiter } => {
                let peers = self.raft.peers().into_iter().map(|(id, peer)| (id, peer.matched)).collect();
                let response =
                    if self.is_leader() { Ok(Response::Progress(peers)) } else { Err(Refusal::NotLeader) };
                self.effects.push(Effect::Answer(waiter, response));
            }
            Request::Status { waiter } => {
                let status = Status {
                    role: self.raft.role(),
                    term: self.raft.term(),
                    leader: self.raft.leader(),
                    commit: self.raft.commit(),
                    applied: self.raft.applied(),
                    vote: self.raft.hard_state().vote,
                    transferee: self.raft.transferee(),
                    peers: self.raft.peers(),
                };
                self.effects.push(Effect::Answer(waiter, Ok(Response::Status(Box::new(status)))));
            }
            Request::Transfer { to, waiter } => self.transfer_to(to, waiter),
        }
    }

    fn await_proposal(&mut self, id: u64, waiter: W) {
        let deadline = self.now.after(self.options.request_timeout_ms);
        if let Some(older) = self.proposals.insert(id, waiter, self.now, deadline) {
            self.effects.push(Effect::Answer(older, Err(Refusal::Stopped)));
        }
    }

    fn queue_read(&mut self, waiter: W, purpose: Purpose) {
        if self.reads.len() >= self.options.reads_max {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::TooManyRequests)));
            return;
        }
        let deadline = self.now.after(self.options.request_timeout_ms);
        self.reads.push(Reader { waiter, purpose, deadline });
    }

    fn queue_leader_read(&mut self, waiter: W, purpose: Purpose) {
        if self.is_leader() {
            self.queue_read(waiter, purpose);
        } else {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::NotLeader)));
        }
    }

    fn handle_ready(&mut self, ready: Ready) {
        let Ready { persist, snapshot, entries, hard, messages, committed, reads, .. } = ready;
        self.handle_leader_change();

        if let Some(id) = persist
            && let Some(snapshot) = &snapshot
        {
            let before =
                self.installing_snapshot.as_ref().map_or(Index(0), |(_, before)| before.meta.last.index);
            assert!(snapshot.meta.last.index > before, "snapshot is not newer than the last one");
            self.installing_snapshot = Some((id, snapshot.clone()));
        }
        if hard.is_some() {
            self.unsaved_hard_state = hard;
        }
        if persist.is_some() {
            let hard = self.unsaved_hard_state.take();
            let write = Persist { id: persist, snapshot, entries, hard };
            self.effects.push(Effect::Persist(write));
        }

        let (snapshots, mut messages): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|message| matches!(message.body, Body::Snapshot(_)));
        self.effects.extend(snapshots.into_iter().map(Effect::SendSnapshot));
        // While a received snapshot is being verified, appends may not match this member's log, but they will once it
        // is installed. A rejection would make the leader build another snapshot.
        if self.verifying_snapshots > 0 {
            messages.retain(|message| !matches!(message.body, Body::AppendRejected { .. }));
        }
        if !messages.is_empty() {
            self.effects.push(Effect::Send(messages));
        }

        if let Some(last) = committed.last() {
            self.log.record_apply_batch(last.index, committed.iter().map(entry_bytes).sum());
            self.effects.push(Effect::Apply(committed));
        }
        for (id, index) in reads {
            self.reads.confirm(id, index);
        }
        for id in ready.reads_dropped {
            self.reads.record_dropped(id);
        }
        for to in ready.need_snapshot {
            let applied_at_start = self.building_snapshots.entry(to).or_insert_with(|| {
                self.effects.push(Effect::BuildSnapshot(to));
                self.raft.applied()
            });
            self.log.retain_for_snapshot(to, *applied_at_start, self.now);
        }
    }

    /// Handles a change of term or leader: retries reads, fails pending lease requests, and completes leadership
    /// transfers.
    fn handle_leader_change(&mut self) {
        let lead = Lead { term: self.raft.term(), leader: self.raft.leader() };
        if lead == self.lead {
            return;
        }
        if lead.leader.is_some() {
            self.reads.retry_now();
            if lead.leader != self.lead.leader {
                self.led_since = Some(self.now);
            }
        }
        // Clients with lease requests must reach the next leader in time, even if this member's disk hangs.
        let leading_term = if self.is_leader() { Some(lead.term) } else { None };
        for reader in self.reads.take_deposed(leading_term) {
            self.effects.push(Effect::Answer(reader.waiter, Err(Refusal::NotLeader)));
        }
        self.lead = lead;
        self.effects.push(Effect::Lead(lead));

        // The term or the leader has changed. So if this member leads, it has just been elected.
        for waiter in self.leases.stop_expiry() {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::NotLeader)));
        }
        if self.is_leader() {
            self.state_hashes.forget_peers();
            self.corruption_reported_at.clear();
            self.is_outvoted = false;
        }
        for transfer in self.transfers.extract_if(.., |transfer| lead.leader == Some(transfer.to)) {
            self.effects.push(Effect::Answer(transfer.waiter, Ok(Response::Transferred)));
        }
    }

    fn handle_persisted(&mut self, id: PersistId) {
        if let Some((_, snapshot)) = self.installing_snapshot.take_if(|(installing, _)| *installing <= id) {
            assert!(snapshot.meta.last.index > self.raft.applied(), "snapshot is not ahead of applied index");
            self.effects.push(Effect::Install(snapshot));
        }
        self.report_completion(Input::Persisted(id));
    }

    fn handle_snapshot(&mut self, from: NodeId, term: Term, snapshot: Snapshot) {
        let LogId { index, .. } = snapshot.meta.last;
        let to = self.raft.id();
        self.step_raft(Input::Receive(Message { from, to, term, body: Body::Snapshot(snapshot) }));
        // If Raft accepted the snapshot, its log starts right after the snapshot's index.
        let is_accepted = self.raft.first_index() == index.next() && self.raft.applied() < index;
        if !is_accepted {
            self.effects.push(Effect::Discard(index));
        }
    }

    fn handle_apply_report(&mut self, report: Report) {
        let Report { index, state_hash, state_hashes, replies, leases, changes, leases_replaced, flushed } =
            report;
        // Raft requires each configuration change before `Input::Applied` for its index.
        for (index, change) in changes {
            self.step_raft(Input::ApplyChange { index, change });
        }
        assert!(index <= self.raft.commit(), "applied index is beyond commit index");
        let before = self.raft.applied();
        assert!(index == Index(0) || index > before, "applied index {index} is not above {before}");
        if index > before {
            self.report_completion(Input::Applied(index));
        }
        if index > Index(0)
            && let Some(state_hash) =
                self.state_hashes.record_applied(&state_hashes, state_hash, self.options.state_hashes_max)
        {
            self.step_raft(Input::StateHash(state_hash));
        }

        // Only an installed snapshot replaces the leases.
        if let Some(all) = leases_replaced {
            self.state_hashes.clear();
            self.leases.replace(all);
            self.log.record_snapshot_installed(index);
            self.forget_bindings();
        }
        for change in leases {
            for (waiter, seconds) in self.leases.apply_change(change, self.now) {
                self.effects.push(Effect::Answer(waiter, Ok(Response::Leases(seconds))));
            }
        }
        self.start_lease_expiry();

        for Replied { id, revision, reply, .. } in replies {
            let Some(waiter) = self.proposals.take(id) else { continue };
            let response = reply.map(|reply| Response::Applied(reply, revision));
            if self.raft.is_leaving() {
                self.held_replies.push((waiter, response));
            } else {
                self.effects.push(Effect::Answer(waiter, response));
            }
        }
        // Retry only after the replies, or a proposal that was just applied would count as lost.
        self.retry_lost();

        if let Some(flushed) = flushed {
            assert!(flushed <= self.raft.commit(), "flushed index is beyond commit index");
            self.log.record_checkpoint(flushed);
        }
    }

    fn respond_to_reads(&mut self) {
        for Reader { waiter, purpose, deadline } in self.reads.take_ready(self.raft.applied()) {
            let response = match purpose {
                Purpose::Read => Ok(Response::Fresh),
                Purpose::Renew(leases, term) if self.expirer_in_term(term).is_ok() => {
                    self.renew(&leases, waiter, deadline);
                    continue;
                }
                Purpose::Renew(..) => Err(Refusal::NotLeader),
                Purpose::Remaining(lease, term) => {
                    // Part of this millisecond has passed, so even a new lease has less than its full TTL left.
                    let now = self.now.after(1);
                    let remaining =
                        self.leases.expirer_of(lease).and_then(|expirer| expirer.remaining(lease, now));
                    self.expirer_in_term(term).map(|_| Response::Lease(remaining))
                }
            };
            self.effects.push(Effect::Answer(waiter, response));
        }
    }

    fn trim_log(&mut self) {
        // Term 1 has only the initial members' entries. Startup recognizes a restored member by a snapshot of that
        // term.
        let applied = self.raft.applied();
        let elected = self.raft.term_at(applied) > Some(Term(1));
        if elected && self.log.begin_checkpoint_if_due(applied, &self.options) {
            self.effects.push(Effect::Checkpoint);
        }
        if let Some(index) = self.log.compact_if_due(applied, &self.options) {
            assert!(index <= applied, "compacting unapplied entries");
            self.report_completion(Input::Compact(index));
        }
    }
}
