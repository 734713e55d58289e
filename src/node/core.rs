//! The node itself.

use std::collections::{BTreeMap, VecDeque};

#[cfg(feature = "internals")]
mod audit;
mod divergence;
mod intake;
mod mixed;
mod priority;
mod retry;
mod timeouts;
mod transfer;

use super::{
    effect::{Answer, Effect, Lead, Persist, Status},
    event::{Event, Report, Request},
    forwarded::ForwardedProposals,
    leases::{Leases, Outcome},
    options::NodeOptions,
    policy::{LogPolicy, entry_bytes},
    state_hashes::StateHashes,
    waiters::{Proposals, Purpose, Reader, Reads, Transfer},
};
use crate::{
    error::Refusal,
    lease::{Expirer, ExpirerOptions},
    raft::{
        Body, HardState, Input, LogId, Message, Payload, PersistId, Raft, Ready, RestoreError, Restored,
        RoleKind, Snapshot, StepError,
    },
    state::Replied,
    types::{Index, Instant, LeaseId, NodeId, Term},
};

/// A member's decisions. See the module.
pub struct Node<W> {
    options: NodeOptions,
    raft: Raft,
    now: Instant,
    lead: Lead,
    /// Since when that leader is known.
    led_since: Option<Instant>,
    /// Waits for a leader, or for the change before it.
    unproposed: VecDeque<(u64, Payload)>,
    unproposed_changes: VecDeque<(u64, Payload)>,
    forwarded: ForwardedProposals,
    proposals: Proposals<W>,
    /// Whether a waiter has left. Its proposal is then withdrawn, unless raft has it already.
    is_abandoned: fn(&W) -> bool,
    reads: Reads<W>,
    transfers: Vec<Transfer<W>>,
    /// When this member last began a transfer because its removal was proposed.
    removal_transfer: Option<Instant>,
    etcd: mixed::EtcdMembers,
    retries: retry::Retries,
    successors: priority::Successors,
    /// Answers of a leader that was removed, which wait until the others know of that.
    farewells: Vec<(W, Result<Answer, Refusal>)>,
    leases: Leases<W>,
    /// A hard state with nothing but a new commit index, which is not worth a write of its own: it goes with the
    /// next one, or at the next tick.
    unsaved: Option<HardState>,
    /// A snapshot that the log is to name before it is installed.
    installing: Option<(PersistId, Snapshot)>,
    log: LogPolicy,
    state_hashes: StateHashes,
    /// This leader's own state is not the quorum's: it goes on to hand over.
    unfit: bool,
    /// When members whose state differs were last reported.
    accused: BTreeMap<NodeId, Instant>,
    /// Peers whose snapshots are being built, each with what was applied when that began. Raft asks again and again until
    /// one is there, which may take long: once is enough.
    building: BTreeMap<NodeId, Index>,
    /// How many snapshots that came in are still being checked.
    looked_at: usize,
    effects: Vec<Effect<W>>,
}

/// What a node starts from besides raft's own state.
#[derive(Debug, Default)]
pub struct Start {
    /// The time.
    pub now: Instant,
    /// All leases, with seconds granted and remaining.
    pub leases: Vec<(LeaseId, i64, i64)>,
    /// The newest checkpoint.
    pub checkpointed: Index,
}

impl<W> Node<W> {
    /// A node that goes on from what its disk holds.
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
            etcd: mixed::EtcdMembers::default(),
            retries: retry::Retries::default(),
            successors: priority::Successors::default(),
            farewells: Vec::new(),
            unsaved: None,
            installing: None,
            state_hashes: StateHashes::default(),
            unfit: false,
            accused: BTreeMap::new(),
            building: BTreeMap::new(),
            looked_at: 0,
            effects: Vec::new(),
        })
    }

    /// Raft's state, to look at.
    pub fn raft(&self) -> &Raft {
        &self.raft
    }

    /// Takes an event. What comes of it is handed out by [`Node::poll`]; many events may come before it.
    pub fn step(&mut self, event: Event<W>) {
        match event {
            Event::Tick(now) => self.tick(now),
            Event::Message(message) => self.message(message),
            Event::Unreachable(peer) => self.input(Input::Unreachable(peer)),
            Event::SnapshotSent { to, ok } => self.input(Input::SnapshotSent { to, ok }),
            Event::SnapshotArrived => self.looked_at += 1,
            Event::SnapshotUnfit => self.looked_at = self.looked_at.saturating_sub(1),
            Event::SnapshotReceived { from, term, snapshot } => {
                self.looked_at = self.looked_at.saturating_sub(1);
                self.snapshot_received(from, term, snapshot);
            }
            Event::SnapshotBuilt { to, snapshot } => {
                self.building.remove(&to);
                // If it could not be made, raft asks again after an election timeout.
                let built = snapshot.map(|snapshot| self.raft.step(Input::SnapshotBuilt { to, snapshot }));
                if built.is_some_and(|taken| taken.is_err()) {
                    self.effects.push(Effect::Unsent(to));
                }
            }
            Event::Persisted(id) => self.persisted(id),
            Event::Applied(report) => self.report(report),
            Event::Request(request) => self.request(request),
        }
    }

    /// Hands out what is to be done, in order.
    pub fn poll(&mut self) -> Vec<Effect<W>> {
        if self.is_alone() {
            self.input(Input::Campaign);
        }
        self.propose_queued();
        if let Some(id) = self.reads.ask(self.now, self.options.read_retry_ms)
            && self.raft.step(Input::Read(id)).is_err()
        {
            // Asked again when there is a leader, or after the retry time.
            self.reads.refused(id);
        }
        while let Some(ready) = self.raft.poll_ready() {
            self.ready(ready);
        }
        if !self.raft.is_leaving() {
            self.effects
                .extend(self.farewells.drain(..).map(|(waiter, answer)| Effect::Answer(waiter, answer)));
        }
        self.answer_reads();
        self.keep_log_short();
        std::mem::take(&mut self.effects)
    }

    /// Reports that the process of the current leader has ended.
    #[doc(hidden)]
    pub fn leader_gone(&mut self) {
        self.raft.leader_gone();
    }

    /// The bytes of the committed entries that are in memory.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.log.bytes_held()
    }

    /// Whether it follows nobody and nobody else could ever lead: there is no timeout to wait for.
    fn is_alone(&self) -> bool {
        let follows_nobody = self.raft.role() == RoleKind::Follower && self.raft.leader().is_none();
        follows_nobody && self.raft.configuration().voters().into_iter().eq([self.raft.id()])
    }

    fn leads(&self) -> bool {
        self.raft.role() == RoleKind::Leader
    }

    fn input(&mut self, input: Input) {
        // Raft ignored the input for any other reason: nothing has changed.
        if let Err(diverged @ StepError::Diverged { .. }) = self.raft.step(input) {
            self.effects.push(Effect::Diverged(diverged));
        }
    }

    /// Gives raft what a driver reports of work that raft asked for. It can't be refused: then the driver has lost
    /// count.
    fn done(&mut self, input: Input) {
        let taken = self.raft.step(input);
        assert!(taken.is_ok(), "raft rejected a completion: {taken:?}");
    }

    fn message(&mut self, message: Message) {
        let Some(message) = self.sift(message) else { return };
        // A snapshot comes with its body, as an event of its own. Without one there is nothing to install.
        if matches!(message.body, Body::Snapshot(_)) {
            return;
        }
        if let Body::HeartbeatReply { state: Some(state_hash), .. } = message.body
            && message.term == self.raft.term()
            && self.leads()
            && self.raft.configuration().contains(message.from)
        {
            self.state_hashes.heard(message.from, state_hash);
        }
        self.successors.hear(&message);
        if matches!(message.body, Body::Propose { .. }) {
            return self.propose_for_peer(message, self.now.after(self.options.request_timeout_ms));
        }
        self.input(Input::Receive(message));
    }

    fn tick(&mut self, now: Instant) {
        self.now = now;
        if let Some(state_hash) = self.state_hashes.tick(self.options.state_hashes_max) {
            self.input(Input::StateHash(state_hash));
        }
        if let Some(hard) = self.unsaved.take() {
            self.effects.push(Effect::Persist(Persist { hard: Some(hard), ..Persist::default() }));
        }
        self.raft.set_etcd_peers(self.has_etcd_members());
        self.input(Input::Tick);
        self.compare_state_hashes();
        self.time_out(now);
        self.forwarded.expire(now);
        self.log.look_at_peers(|| self.raft.peers(), now);
        self.follow_priorities();
        for transfer in self.transfers.extract_if(.., |transfer| transfer.deadline <= now) {
            self.effects.push(Effect::Answer(transfer.waiter, Err(Refusal::LeaderTransferTimeout)));
        }
        for waiter in self.leases.expire(now) {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::Timeout)));
        }
        self.look_at_leases();
        self.clear_lease_checkpoints();
    }

    fn look_at_leases(&mut self) {
        // A leader that has just stepped down knows no more when leases end: its successor extends them.
        let term = self.raft.term();
        let Some(expirer) = self.leases.expirer().filter(|_| self.raft.role() == RoleKind::Leader) else {
            return;
        };
        // A renewal that came in time must not lose its lease while it waits for a slow disk or quorum.
        for lease in self.reads.renewals() {
            expirer.renew(lease, self.now);
        }
        let (due, left) = (expirer.due(self.now, usize::MAX), expirer.checkpoint(self.now));
        if !due.is_empty() {
            self.effects.push(Effect::RevokeLeases(term, due));
        }
        if !left.is_empty() {
            self.effects.push(Effect::CheckpointLeases(term, left));
        }
    }

    /// Tells of members whose state is not the quorum's; a leader that is one of them hands over, once its alarm
    /// is on its way.
    fn compare_state_hashes(&mut self) {
        if !self.leads() {
            return;
        }
        let me = self.raft.id();
        if std::mem::take(&mut self.unfit)
            && let Some(transferee) = self.raft.configuration().quorum().incoming.iter().find(|id| **id != me)
        {
            self.input(Input::Transfer(*transferee));
        }
        for member in self.state_hashes.differing(me, self.raft.configuration()) {
            let reported = self.accused.get(&member);
            if reported.is_some_and(|then| self.now.since(*then) < self.options.request_timeout_ms) {
                continue;
            }
            self.accused.insert(member, self.now);
            self.unfit |= member == me;
            self.effects.push(Effect::Corrupt(self.raft.term(), member));
        }
    }

    fn request(&mut self, request: Request<W>) {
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
                if self.leads() && self.raft.term() == term && (self.options.accepts)(&payload).is_ok() {
                    // What raft has no room for now is due again later.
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
            Request::Read { waiter } => self.read(waiter, Purpose::Read),
            Request::RenewLeases { leases, waiter } => {
                self.leader_read(waiter, Purpose::Renew(leases, self.raft.term()));
            }
            Request::LeaseRemaining { lease, waiter } => {
                self.leader_read(waiter, Purpose::Remaining(lease, self.raft.term()));
            }
            Request::LeaseOrder { waiter } => {
                let term = self.raft.term();
                let answer = self.leading_in(term).map(|e| Answer::LeaseOrder(e.by_remaining()));
                self.effects.push(Effect::Answer(waiter, answer));
            }
            Request::Progress { waiter } => {
                let peers = self.raft.peers().into_iter().map(|(id, peer)| (id, peer.matched)).collect();
                let answer = if self.leads() { Ok(Answer::Progress(peers)) } else { Err(Refusal::NotLeader) };
                self.effects.push(Effect::Answer(waiter, answer));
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
                self.effects.push(Effect::Answer(waiter, Ok(Answer::Status(Box::new(status)))));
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

    fn read(&mut self, waiter: W, purpose: Purpose) {
        if self.reads.len() >= self.options.reads_max {
            return self.effects.push(Effect::Answer(waiter, Err(Refusal::TooManyRequests)));
        }
        let deadline = self.now.after(self.options.request_timeout_ms);
        self.reads.push(Reader { waiter, purpose, deadline });
    }

    fn leader_read(&mut self, waiter: W, purpose: Purpose) {
        if self.leads() {
            self.read(waiter, purpose);
        } else {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::NotLeader)));
        }
    }

    fn ready(&mut self, ready: Ready) {
        let Ready { persist, snapshot, entries, hard, messages, committed, reads, .. } = ready;
        self.note_lead();
        if let (Some(id), Some(snapshot)) = (persist, &snapshot) {
            let before = self.installing.as_ref().map_or(Index(0), |(_, before)| before.meta.last.index);
            assert!(snapshot.meta.last.index > before, "snapshot is not newer than the last one");
            self.installing = Some((id, snapshot.clone()));
        }
        self.unsaved = hard.or(self.unsaved);
        if persist.is_some() {
            let hard = self.unsaved.take();
            let write = Persist { id: persist, snapshot, entries, hard };
            self.effects.push(Effect::Persist(write));
        }
        let (snapshots, mut messages): (Vec<_>, Vec<_>) =
            messages.into_iter().partition(|m| matches!(m.body, Body::Snapshot(_)));
        self.effects.extend(snapshots.into_iter().map(Effect::SendSnapshot));
        // While a snapshot that came in is checked, appends may not fit this member's log. They will once it is
        // installed. If the leader heard of a rejection, it would build another snapshot.
        if self.looked_at > 0 {
            messages.retain(|m| !matches!(m.body, Body::AppendRejected { .. }));
        }
        if !messages.is_empty() {
            self.effects.push(Effect::Send(messages));
        }
        if let Some(last) = committed.last() {
            self.log.handed(last.index, committed.iter().map(entry_bytes).sum());
            self.effects.push(Effect::Apply(committed));
        }
        for (id, index) in reads {
            self.reads.confirm(id, index);
        }
        for id in ready.reads_dropped {
            self.reads.dropped(id);
        }
        for to in ready.need_snapshot {
            let begun = self.building.entry(to).or_insert_with(|| {
                self.effects.push(Effect::BuildSnapshot(to));
                self.raft.applied()
            });
            self.log.snapshot_wanted(to, *begun, self.now);
        }
    }

    /// Notices changes of leadership: a leader knows when leases end, a transfer may be over.
    fn note_lead(&mut self) {
        let lead = Lead { term: self.raft.term(), leader: self.raft.leader() };
        if lead == self.lead {
            return;
        }
        if lead.leader.is_some() {
            self.reads.ask_again();
            if lead.leader != self.lead.leader {
                self.led_since = Some(self.now);
            }
        }
        // Their clients must get to the next leader in time, also if this member's disk hangs.
        for reader in self.reads.deposed(self.leads().then_some(lead.term)) {
            self.effects.push(Effect::Answer(reader.waiter, Err(Refusal::NotLeader)));
        }
        self.lead = lead;
        self.effects.push(Effect::Lead(lead));
        // Term and leader have changed. So if this member leads, it has just begun to.
        for waiter in self.leases.follow() {
            self.effects.push(Effect::Answer(waiter, Err(Refusal::NotLeader)));
        }
        if self.leads() {
            self.state_hashes.forget_peers();
            self.accused.clear();
            self.unfit = false;
        }
        for transfer in self.transfers.extract_if(.., |transfer| lead.leader == Some(transfer.to)) {
            self.effects.push(Effect::Answer(transfer.waiter, Ok(Answer::Transferred)));
        }
    }

    /// Extends the leases as a new leader does, if the tick that was `due` comes an election timeout late: while the process was paused,
    /// no client could renew.
    pub(crate) fn extend_leases_after_pause(&mut self, due: Instant, now: Instant) {
        let election_ms = self.options.election_ms();
        if let Some(expirer) = self.leases.expirer().filter(|_| now.since(due) >= election_ms) {
            expirer.extend_after_pause(self.now, now, election_ms);
        }
    }

    /// A leader knows when leases end once it has applied an entry of its term, and so all that came before: what an
    /// earlier leader told a client about a lease may rest on an entry that was not applied here yet.
    fn lead_leases(&mut self) {
        let knows_all = self.raft.term_at(self.raft.applied()) == Some(self.raft.term());
        if !self.leads() || !knows_all || self.leases.expirer().is_some() {
            return;
        }
        // Between two ticks the time is that of the first.
        let options = ExpirerOptions { slack_ms: self.options.tick_ms, ..self.options.expirer };
        self.leases.lead(options, self.options.election_ms(), self.now, !self.has_etcd_members());
    }

    fn persisted(&mut self, id: PersistId) {
        if let Some((_, snapshot)) = self.installing.take_if(|(installing, _)| *installing <= id) {
            assert!(snapshot.meta.last.index > self.raft.applied(), "snapshot is not ahead of applied index");
            self.effects.push(Effect::Install(snapshot));
        }
        self.done(Input::Persisted(id));
    }

    fn snapshot_received(&mut self, from: NodeId, term: Term, snapshot: Snapshot) {
        let LogId { index, .. } = snapshot.meta.last;
        let to = self.raft.id();
        self.input(Input::Receive(Message { from, to, term, body: Body::Snapshot(snapshot) }));
        // Whether raft took it shows in its log, which then starts behind it.
        if self.raft.first_index() != index.next() || self.raft.applied() >= index {
            self.effects.push(Effect::Discard(index));
        }
    }

    fn report(&mut self, report: Report) {
        let Report { index, state_hash, state_hashes, replies, leases, changes, leases_replaced, flushed } =
            report;
        for (index, change) in changes {
            self.input(Input::ApplyChange { index, change });
        }
        assert!(index <= self.raft.commit(), "applied index is beyond commit index");
        let before = self.raft.applied();
        assert!(index == Index(0) || index > before, "applied index {index} is not above {before}");
        if index > before {
            self.done(Input::Applied(index));
        }
        if index > Index(0)
            && let Some(state_hash) =
                self.state_hashes.applied(&state_hashes, state_hash, self.options.state_hashes_max)
        {
            self.input(Input::StateHash(state_hash));
        }
        if let Some(all) = leases_replaced {
            self.state_hashes.replaced();
            self.leases.replace(all);
            self.log.installed(index);
            self.forget_bindings();
        }
        for change in leases {
            for (waiter, seconds) in self.leases.applied(change, self.now) {
                self.effects.push(Effect::Answer(waiter, Ok(Answer::Leases(seconds))));
            }
        }
        self.lead_leases();
        for Replied { id, revision, reply, .. } in replies {
            let Some(waiter) = self.proposals.take(id) else { continue };
            let answer = reply.map(|reply| Answer::Applied(reply, revision));
            if self.raft.is_leaving() {
                self.farewells.push((waiter, answer));
            } else {
                self.effects.push(Effect::Answer(waiter, answer));
            }
        }
        self.retry_lost();
        if let Some(flushed) = flushed {
            assert!(flushed <= self.raft.commit(), "flushed index is beyond commit index");
            self.log.checkpointed(flushed);
        }
    }

    fn answer_reads(&mut self) {
        for Reader { waiter, purpose, deadline } in self.reads.ready(self.raft.applied()) {
            let answer = match purpose {
                Purpose::Read => Ok(Answer::Fresh),
                Purpose::Renew(leases, term) if self.leading_in(term).is_ok() => {
                    self.renew(&leases, waiter, deadline);
                    continue;
                }
                Purpose::Renew(..) => Err(Refusal::NotLeader),
                Purpose::Remaining(lease, term) => {
                    // Part of this millisecond has passed: even a new lease has less than its whole time left.
                    let now = self.now.after(1);
                    self.leading_in(term).map(|e| Answer::Lease(e.remaining(lease, now)))
                }
            };
            self.effects.push(Effect::Answer(waiter, answer));
        }
    }

    fn renew(&mut self, leases: &[LeaseId], waiter: W, deadline: Instant) {
        let Outcome { answer, undo } = self.leases.renew(leases, waiter, deadline, self.now);
        if let Some((waiter, seconds)) = answer {
            self.effects.push(Effect::Answer(waiter, Ok(Answer::Leases(seconds))));
        }
        for some in undo.chunks(self.options.expirer.checkpoint_leases_max) {
            self.effects.push(Effect::CheckpointLeases(self.raft.term(), some.to_vec()));
        }
    }

    /// The leases' clock, if this member has led ever since `term`.
    fn leading_in(&mut self, term: Term) -> Result<&mut Expirer, Refusal> {
        let leads = self.leads() && self.raft.term() == term;
        self.leases.expirer().filter(|_| leads).ok_or(Refusal::NotLeader)
    }

    fn keep_log_short(&mut self) {
        // In term 1 there is nothing but the initial members. A snapshot of that term is how a start knows a restored member.
        let applied = self.raft.applied();
        let elected = self.raft.term_at(applied) > Some(Term(1));
        if elected && self.log.checkpoint_due(applied, &self.options) {
            self.effects.push(Effect::Checkpoint);
        }
        if let Some(index) = self.log.compact_to(applied, &self.options) {
            assert!(index <= applied, "compacting unapplied entries");
            self.done(Input::Compact(index));
        }
    }
}
