//! A single-threaded cluster of `Node`s, with fake disks, apply workers and network. The state machine is a toy that
//! tracks only the applied index, the configuration and leases. The node's golden scripts and fuzz target drive it.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_core::{
    error::Refusal,
    lease::LeaseChange,
    membership::{Change, Configuration},
    node::{Effect, Event, Node, NodeOptions, Persist, Report, Request, Response, Start},
    raft::{Body, Entry, HardState, LogId, Message, Payload, Restored, Snapshot, SnapshotMeta, StateHash},
    state::{Replied, Reply, STATE_HASH_EVERY},
    types::{Index, Instant, LeaseId, NodeId, Revision, Term},
};

use super::show::Shown;

pub const TICK_MS: u64 = 100;

/// Builds the toy state machine's reply to the request `id`. The revision is always 0, because the toy has no
/// revisions.
fn replied(id: u64, reply: Result<Reply, Refusal>) -> Replied {
    Replied { id, command: "Put", revision: Revision(0), reply }
}

/// A queued job for a member's fake apply worker: committed entries to apply, or a snapshot to install.
enum Job {
    Apply(Vec<Entry>),
    Install(Snapshot),
}

/// The state of the toy state machine: the last applied entry, the Raft configuration, and the leases.
#[derive(Clone, Default)]
pub struct State {
    last: LogId,
    config: Configuration,
    leases: BTreeMap<LeaseId, (i64, i64)>,
    /// An offset that is added to the state hash to simulate corruption; 0 means none. Members with the same offset
    /// agree with each other.
    pub hash_offset: u64,
}

impl State {
    fn state_hash(&self) -> StateHash {
        StateHash { index: self.last.index, hash: self.last.index.0 * 100 + self.hash_offset }
    }

    fn apply(&mut self, entries: &[Entry]) -> Report {
        let mut report = Report::default();
        for entry in entries {
            assert_eq!(entry.index, self.last.index.next(), "entries are applied in order");
            self.last = LogId { term: entry.term, index: entry.index };
            match &entry.payload {
                Payload::Empty => {}
                Payload::Command(bytes) => self.command(&String::from_utf8_lossy(bytes), &mut report),
                Payload::Change(change) => {
                    self.config = self.config.apply(change).expect("raft lets no illegal change in");
                    report.changes.push((entry.index, change.clone()));
                    if let Change::Single { id, .. } = change {
                        report.replies.push(replied(*id, Ok(Reply::Members(Vec::new()))));
                    }
                }
            }
            if entry.index.0.is_multiple_of(STATE_HASH_EVERY) {
                report.state_hashes.push(self.state_hash());
            }
        }
        report.index = self.last.index;
        report.state_hash = Some(self.state_hash());
        report
    }

    /// Applies a toy command and adds its reply to `report`. The text is `ID grant LEASE TTL`, `ID revoke LEASE` or
    /// `ID checkpoint LEASE=SECONDS...`, where `ID` is the request id. Any other text after `ID` has no effect.
    fn command(&mut self, text: &str, report: &mut Report) {
        let words: Vec<&str> = text.split(' ').collect();
        let number = |at: usize| words.get(at).and_then(|word| word.parse::<i64>().ok()).unwrap_or_default();
        let lease = LeaseId(number(2));
        let reply = match words.get(1) {
            Some(&"grant") if self.leases.contains_key(&lease) => Err(Refusal::LeaseExists),
            Some(&"grant") => {
                self.leases.insert(lease, (number(3), 0));
                report.leases.push(LeaseChange::Granted(lease, number(3)));
                Ok(Reply::LeaseGrant { id: lease, ttl: number(3) })
            }
            Some(&"revoke") => match self.leases.remove(&lease) {
                Some(_) => {
                    report.leases.push(LeaseChange::Revoked(lease));
                    Ok(Reply::LeaseRevoke)
                }
                None => Err(Refusal::LeaseNotFound),
            },
            Some(&"checkpoint") => {
                for word in &words[2..] {
                    let (id, left) = word.split_once('=').expect("it is ID=SECONDS");
                    let id = LeaseId(id.parse().expect("a number"));
                    let left = left.parse().expect("a number");
                    if let Some(lease) = self.leases.get_mut(&id) {
                        lease.1 = left;
                        report.leases.push(LeaseChange::Checkpointed(id, left));
                    }
                }
                Ok(Reply::LeaseCheckpoint)
            }
            _ => Ok(Reply::Done),
        };
        report.replies.push(replied(number(0) as u64, reply));
    }
}

/// One member of the test cluster: a `Node` with its fake disk, its queue of apply jobs, and its toy state machine.
pub struct Member {
    pub node: Node<u64>,
    config: NodeOptions,
    hard: HardState,
    entries: Vec<Entry>,
    writes: VecDeque<Persist>,
    jobs: VecDeque<Job>,
    pub state: State,
    /// The received snapshots that have not been verified yet, oldest first, each with its sender and the sender's
    /// term.
    arrived: VecDeque<(NodeId, Term, Snapshot)>,
    pub disk_paused: bool,
    pub apply_paused: bool,
    /// Whether the member's fake maintenance worker is paused. If so, checkpoints don't complete, and snapshots are not
    /// built or verified until the script says so.
    pub maintenance_paused: bool,
}

/// A single-threaded test cluster of `Node`s, with the messages in flight between them, a virtual clock, and a trace of
/// their effects.
#[derive(Default)]
pub struct Members {
    pub all: BTreeMap<NodeId, Member>,
    pub net: Vec<Message>,
    pub cut: BTreeSet<NodeId>,
    pub now: Instant,
    pub trace: Vec<String>,
    /// The toy state that each built snapshot holds, by snapshot index. It stands in for the snapshot's body.
    bodies: BTreeMap<Index, State>,
    asked: BTreeSet<u64>,
    answered: BTreeSet<u64>,
    own: u64,
}

impl Members {
    pub fn new(voters: u64, config: impl Fn(NodeId) -> NodeOptions) -> Self {
        let mut members = Self::default();
        let base = LogId { term: Term(1), index: Index(1) };
        let voters = Configuration::of_voters((1..=voters).map(NodeId));
        for id in voters.members() {
            let state = State { last: base, config: voters.clone(), ..State::default() };
            let hard = HardState { term: Term(1), vote: None, commit: Index(1) };
            members.add(id, config(id), state, hard);
        }
        members
    }

    /// Adds and starts a member whose state machine is at `state`, and whose log has no entries after it.
    pub fn add(&mut self, id: NodeId, config: NodeOptions, state: State, hard: HardState) {
        let meta = SnapshotMeta { last: state.last, config: state.config.clone() };
        let restored = Restored {
            hard,
            applied: meta.last.index,
            config: meta.config.clone(),
            snapshot: meta,
            entries: Vec::new(),
        };
        let leases = state.leases.iter().map(|(id, (ttl, left))| (*id, *ttl, *left)).collect();
        let start = Start { now: self.now, leases, checkpointed: state.last.index };
        let node = Node::new(config.clone(), restored, start).expect("a sound start");
        let member = Member {
            node,
            config,
            hard,
            entries: Vec::new(),
            writes: VecDeque::new(),
            jobs: VecDeque::new(),
            state,
            arrived: VecDeque::new(),
            disk_paused: false,
            apply_paused: false,
            maintenance_paused: false,
        };
        self.all.insert(id, member);
        self.drain(id);
    }

    pub fn member(&mut self, id: NodeId) -> &mut Member {
        self.all.get_mut(&id).expect("the member exists")
    }

    /// Adds a member with an empty log and state, and with the same `NodeOptions` as the first member.
    pub fn join(&mut self, id: NodeId) {
        let mut config = self.all.values().next().expect("somebody is there").config.clone();
        config.raft.id = id;
        self.add(id, config, State::default(), HardState::default());
    }

    fn say(&mut self, id: NodeId, what: impl std::fmt::Display) {
        self.trace.push(format!("{id}: {what}"));
    }

    pub fn request(&mut self, id: NodeId, waiter: u64, request: Request<u64>) {
        assert!(self.asked.insert(waiter), "waiter {waiter} asks twice");
        self.event(id, Event::Request(request));
    }

    /// Returns the waiter ids of the requests that have not had a response yet.
    pub fn waiting(&self) -> Vec<u64> {
        self.asked.difference(&self.answered).copied().collect()
    }

    pub fn event(&mut self, id: NodeId, event: Event<u64>) {
        self.member(id).node.step(event);
        self.drain(id);
    }

    /// Executes the effects of member `id` until it is idle. That includes its disk writes and apply jobs, unless those
    /// are paused.
    pub fn drain(&mut self, id: NodeId) {
        for _ in 0..10_000 {
            let effects = self.member(id).node.poll();
            let mut idle = effects.is_empty();
            for effect in effects {
                self.run_effect(id, effect);
            }
            if !self.member(id).disk_paused {
                idle &= !self.persist(id);
            }
            if !self.member(id).apply_paused {
                idle &= !self.apply(id);
            }
            if idle {
                return;
            }
        }
        panic!("{id} does not come to rest");
    }

    fn run_effect(&mut self, id: NodeId, effect: Effect<u64>) {
        match effect {
            Effect::Persist(persist) => {
                if self.member(id).disk_paused {
                    let number = persist.id.map_or("unsynced".to_owned(), |id| format!("#{}", id.0));
                    let snapshot = persist.snapshot.as_ref();
                    let what = snapshot.map_or(String::new(), |s| format!(" snapshot {}", s.meta.last.index));
                    let commit =
                        persist.hard.map_or(String::new(), |hard| format!(" commit {}", hard.commit));
                    self.say(id, format!("writes {number}{what}{commit} {}", Shown(&persist.entries)));
                }
                self.member(id).writes.push_back(persist);
            }
            Effect::Apply(entries) => {
                self.say(id, format!("applies {}", Shown(&entries)));
                self.member(id).jobs.push_back(Job::Apply(entries));
            }
            Effect::Install(snapshot) => {
                self.say(id, format!("installs {}", snapshot.meta.last.index));
                self.member(id).jobs.push_back(Job::Install(snapshot));
            }
            Effect::Unsent(to) => self.say(id, format!("drops the snapshot for {to}")),
            Effect::Discard(index) => self.say(id, format!("discards {index}")),
            Effect::Send(messages) => self.net.extend(messages),
            Effect::SendSnapshot(message) => {
                let to = message.to;
                self.say(id, format!("sends a snapshot to {to}"));
                self.net.push(message);
                self.member(id).node.step(Event::SnapshotSent { to, ok: true });
            }
            Effect::BuildSnapshot(to) if self.member(id).maintenance_paused => {
                self.say(id, format!("builds a snapshot for {to}"));
            }
            Effect::BuildSnapshot(to) => self.built(id, to, true),
            Effect::Checkpoint => self.checkpoint(id),
            Effect::RevokeLeases(term, leases) => {
                self.say(id, format!("revokes {leases:?}"));
                for lease in leases {
                    self.own += 1;
                    let payload = format!("{} revoke {}", 1_000_000 + self.own, lease.0).into();
                    let request = Request::AsLeader { term, payload };
                    self.member(id).node.step(Event::Request(request));
                }
            }
            Effect::CheckpointLeases(term, left) => {
                self.say(id, format!("checkpoints {left:?}"));
                self.own += 1;
                let left: Vec<String> = left.iter().map(|(id, left)| format!("{}={left}", id.0)).collect();
                let payload = format!("{} checkpoint {}", 1_000_000 + self.own, left.join(" ")).into();
                let own = 1_000_000 + self.own;
                let node = &mut self.member(id).node;
                node.step(Event::Request(match node.raft().leader() == Some(id) {
                    true => Request::AsLeader { term, payload },
                    false => Request::Propose { id: own, payload, waiter: own },
                }));
            }
            Effect::Corrupt(term, member) => self.say(id, format!("accuses {member} in term {term}")),
            Effect::Answer(waiter, answer) => {
                assert!(self.answered.insert(waiter), "waiter {waiter} is answered twice");
                let answer = match answer {
                    Ok(Response::Applied(reply, _)) => format!("{reply:?}"),
                    Ok(answer) => format!("{answer:?}"),
                    Err(refusal) => format!("refused, {refusal:?}"),
                };
                self.say(id, format!("answers {waiter}: {answer}"));
            }
            Effect::Lead(lead) => {
                let leader = lead.leader.map_or("nobody".to_owned(), |id| id.to_string());
                self.say(id, format!("is led by {leader} in term {}", lead.term));
            }
            Effect::Unfit(leader, index) => self.say(id, format!("does not take {index} of {leader}")),
            Effect::Diverged(how) => self.say(id, format!("stops: {how}")),
        }
    }

    /// Reports to member `id` that the snapshot for peer `to` has been built from its applied state, or that building
    /// failed if `ok` is false.
    pub fn built(&mut self, id: NodeId, to: NodeId, ok: bool) {
        let state = self.member(id).state.clone();
        let meta = SnapshotMeta { last: state.last, config: state.config.clone() };
        self.bodies.insert(state.last.index, state);
        let snapshot = ok.then(|| Snapshot { meta, data: Default::default() });
        self.member(id).node.step(Event::SnapshotBuilt { to, snapshot });
    }

    /// Finishes verifying the oldest snapshot that member `id` has received. The node is handed the snapshot if `whole`
    /// is true, and is otherwise told that it is unusable.
    pub fn checked(&mut self, id: NodeId, whole: bool) {
        let Some((from, term, snapshot)) = self.member(id).arrived.pop_front() else { return };
        let received = Event::SnapshotReceived { from, term, snapshot };
        self.event(id, if whole { received } else { Event::SnapshotUnfit });
    }

    fn checkpoint(&mut self, id: NodeId) {
        self.say(id, "checkpoints");
        let member = self.member(id);
        if !member.maintenance_paused {
            let report = Report { flushed: Some(member.state.last.index), ..Report::default() };
            member.node.step(Event::Applied(report));
        }
    }

    /// Makes the oldest pending disk write of member `id` durable, and acknowledges it to the node. Returns `false` if
    /// there was none.
    pub fn persist(&mut self, id: NodeId) -> bool {
        let member = self.member(id);
        let Some(write) = member.writes.pop_front() else { return false };
        if write.snapshot.is_some() {
            member.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            member.entries.retain(|entry| entry.index < first.index);
        }
        member.entries.extend(write.entries);
        member.hard = write.hard.unwrap_or(member.hard);
        if let Some(done) = write.id {
            member.node.step(Event::Persisted(done));
        }
        true
    }

    /// Runs the oldest job of the apply worker of member `id`, and reports the result to the node. Returns `false` if
    /// there was none.
    pub fn apply(&mut self, id: NodeId) -> bool {
        let Self { all, bodies, .. } = self;
        let member = all.get_mut(&id).expect("the member exists");
        let report = match member.jobs.pop_front() {
            None => return false,
            Some(Job::Apply(entries)) => {
                let durable = member.entries.last().map_or(member.node.raft().first_index(), |e| e.index);
                assert!(entries.iter().all(|e| e.index <= durable), "the state outran the log");
                member.state.apply(&entries)
            }
            Some(Job::Install(snapshot)) => {
                let index = snapshot.meta.last.index;
                member.state = bodies.get(&index).expect("its body came with it").clone();
                let leases = member.state.leases.iter().map(|(id, (ttl, left))| (*id, *ttl, *left)).collect();
                Report { index, leases_replaced: Some(leases), ..Report::default() }
            }
        };
        member.node.step(Event::Applied(report));
        true
    }

    /// Delivers the in-flight message at position `at` of `net`. The message is dropped if it would cross the
    /// partition, or if its receiver does not exist.
    pub fn deliver(&mut self, at: usize) {
        let message = self.net.remove(at);
        let apart = self.cut.contains(&message.from) != self.cut.contains(&message.to);
        if apart || !self.all.contains_key(&message.to) {
            return;
        }
        let Message { from, to, term, body } = message;
        match body {
            Body::Snapshot(snapshot) => {
                self.event(to, Event::SnapshotArrived);
                self.member(to).arrived.push_back((from, term, snapshot));
                if !self.member(to).maintenance_paused {
                    self.checked(to, true);
                }
            }
            body => self.event(to, Event::Message(Message { from, to, term, body })),
        }
    }

    pub fn settle(&mut self) {
        for _ in 0..10_000 {
            if self.net.is_empty() {
                return;
            }
            self.deliver(0);
        }
        panic!("messages without end");
    }
}
