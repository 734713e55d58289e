//! A single-threaded cluster of Raft instances with fake disks and a fake network, for Raft's golden scripts and random
//! tests. It asserts the invariants of figure 3 of the Raft paper, that nothing is acknowledged or applied before it is
//! durable, and that reads are not stale.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki_core::{
    membership::{Change, Configuration},
    raft::{
        Body, Entry, HardState, Input, LogId, Message, Payload, PersistId, Raft, RaftOptions, ReadId, Ready,
        Restored, RoleKind, Snapshot, SnapshotMeta, StepError,
    },
    types::{Index, NodeId, Term},
};

use super::show::{Shown, show_ready};

/// A write that a member's fake disk has received, but not yet synced.
#[derive(Clone, Debug)]
pub struct Write {
    pub id: Option<PersistId>,
    pub hard: Option<HardState>,
    pub snapshot: Option<Snapshot>,
    pub entries: Vec<Entry>,
}

/// The contents of a member's fake disk, which survive a crash: the hard state, the snapshot's metadata and the log
/// entries.
#[derive(Clone, Debug, Default)]
pub struct Stored {
    pub hard: HardState,
    pub snapshot: SnapshotMeta,
    pub entries: Vec<Entry>,
}

impl Stored {
    pub fn last(&self) -> LogId {
        self.entries.last().map_or(self.snapshot.last, |e| LogId { term: e.term, index: e.index })
    }

    fn write(&mut self, write: Write) {
        if let Some(snapshot) = write.snapshot {
            self.snapshot = snapshot.meta;
            self.entries.clear();
        }
        if let Some(first) = write.entries.first() {
            self.entries.retain(|entry| entry.index < first.index);
            assert_eq!(self.last().index.next(), first.index, "entries are written without a gap");
        }
        self.entries.extend(write.entries);
        if let Some(hard) = write.hard {
            assert!(hard.commit <= self.last().index, "a commit index is written behind its entries");
            assert!(hard.term >= self.hard.term && hard.commit >= self.hard.commit, "hard state goes up");
            assert!(
                hard.term > self.hard.term || self.hard.vote.is_none() || hard.vote == self.hard.vote,
                "a vote is not changed"
            );
            self.hard = hard;
        }
    }
}

/// One member of the Raft test cluster, with its fake disk and state machine. `raft` is `None` while it is crashed.
pub struct Node {
    pub raft: Option<Raft>,
    pub config: RaftOptions,
    pub stored: Stored,
    /// The member's pending disk writes, oldest first. They are acknowledged at once unless `held` is set.
    pub writes: VecDeque<Write>,
    pub held: bool,
    /// Whether the member builds a snapshot as soon as Raft requests one. Otherwise the test must call
    /// `build_snapshots`.
    pub builds: bool,
    pub snapshot_requests: Vec<NodeId>,
    /// The index of the last entry that the member's state machine has applied.
    pub applied: Index,
    pub configs: BTreeMap<Index, Configuration>,
    /// The member's pending reads. Each maps to the cluster's commit index when it began, below which its read index
    /// must not be.
    pub reads: BTreeMap<ReadId, Index>,
    pub incarnation: u64,
}

/// A single-threaded cluster of Raft instances with the messages in flight between them. It checks Raft's safety
/// invariants as the test drives it.
#[derive(Default)]
pub struct Cluster {
    pub nodes: BTreeMap<NodeId, Node>,
    pub net: Vec<Message>,
    /// The blocked links, as (sender, receiver). Each pair blocks one direction only.
    pub cut: BTreeSet<(NodeId, NodeId)>,
    pub trace: Vec<String>,
    pub tracing: bool,
    pub reads: u64,
    /// The number of reads for which a member has received a read index.
    pub answered: u64,
    /// Every entry that any member has ever been given to apply, by index.
    pub committed: BTreeMap<Index, Entry>,
    leaders: BTreeMap<Term, NodeId>,
}

impl Cluster {
    /// Starts a cluster with member ids from 1, first the voters and then the learners. Each log begins with a snapshot
    /// at index 1. `shape` adjusts each member's Raft options.
    pub fn new(voters: u64, learners: u64, shape: impl Fn(&mut RaftOptions)) -> Self {
        let mut cluster = Self::default();
        let config = Configuration::new(
            (1..=voters).map(NodeId).collect(),
            BTreeSet::new(),
            (voters + 1..=voters + learners).map(NodeId).collect(),
            BTreeSet::new(),
            false,
        );
        let config = config.expect("nobody is both");
        let last = LogId { term: Term(1), index: Index(1) };
        for id in 1..=voters + learners {
            let stored = Stored {
                hard: HardState { term: Term(1), vote: None, commit: Index(1) },
                snapshot: SnapshotMeta { last, config: config.clone() },
                entries: Vec::new(),
            };
            cluster.add(NodeId(id), stored, &shape);
        }
        cluster
    }

    /// Adds and starts the member `id` with the disk contents `stored`. `shape` adjusts its Raft options.
    pub fn add(&mut self, id: NodeId, stored: Stored, shape: impl Fn(&mut RaftOptions)) {
        let mut config = RaftOptions::new(id, 0);
        shape(&mut config);
        let applied = stored.snapshot.last.index;
        let conf = stored.snapshot.config.clone();
        let node = Node {
            raft: None,
            config,
            stored,
            writes: VecDeque::new(),
            held: false,
            builds: true,
            snapshot_requests: Vec::new(),
            applied,
            configs: BTreeMap::from([(applied, conf)]),
            reads: BTreeMap::new(),
            incarnation: 0,
        };
        self.nodes.insert(id, node);
        self.start(id);
    }

    pub fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).expect("the member exists")
    }

    pub fn raft(&self, id: NodeId) -> Option<&Raft> {
        self.nodes.get(&id).and_then(|node| node.raft.as_ref())
    }

    pub fn start(&mut self, id: NodeId) {
        let node = self.node(id);
        node.incarnation += 1;
        let config = RaftOptions { seed: node.config.seed + (node.incarnation << 32), ..node.config };
        let (_, conf) = node.configs.range(..=node.applied).next_back().expect("it began somewhere");
        let restored = Restored {
            hard: node.stored.hard,
            snapshot: node.stored.snapshot.clone(),
            entries: node.stored.entries.clone(),
            applied: node.applied,
            config: conf.clone(),
        };
        node.raft = Some(Raft::new(config, restored).expect("what was stored is sound"));
        self.drain(id);
    }

    /// Crashes member `id`. The first `survive` of its pending writes reach the disk. Its state machine rolls back to
    /// the index `applied` if it was further, but not below the stored snapshot.
    pub fn crash(&mut self, id: NodeId, survive: usize, applied: Index) {
        let node = self.node(id);
        node.raft = None;
        let writes = std::mem::take(&mut node.writes);
        for write in writes.into_iter().take(survive) {
            node.stored.write(write);
        }
        node.applied = node.applied.min(applied.max(node.stored.snapshot.last.index));
        node.configs.split_off(&node.applied.next());
        // If the stored snapshot is ahead of the state machine, the state machine restarts from it.
        if node.applied < node.stored.snapshot.last.index {
            node.applied = node.stored.snapshot.last.index;
            node.configs.insert(node.applied, node.stored.snapshot.config.clone());
        }
        node.reads.clear();
        node.snapshot_requests.clear();
    }

    pub fn input(&mut self, id: NodeId, input: Input) -> Result<(), StepError> {
        let Some(raft) = self.node(id).raft.as_mut() else { return Ok(()) };
        let result = raft.step(input);
        if let Err(StepError::Contradicted { from, index } | StepError::Diverged { from, index }) = &result {
            panic!("{id} and {from} diverged at {index}");
        }
        self.drain(id);
        result
    }

    pub fn read(&mut self, id: NodeId) -> Result<(), StepError> {
        self.reads += 1;
        let read = ReadId(self.reads);
        let floor = self.committed.keys().next_back().copied().unwrap_or_default();
        self.node(id).reads.insert(read, floor);
        let result = self.input(id, Input::Read(read));
        if result.is_err() {
            self.node(id).reads.remove(&read);
        }
        result
    }

    /// Delivers the in-flight message at position `at` of `net`. The message is dropped if its link is cut or its
    /// receiver is down.
    pub fn deliver(&mut self, at: usize) {
        let message = self.net.remove(at);
        let from = message.from;
        let to = message.to;
        if self.cut.contains(&(from, to)) || self.raft(to).is_none() {
            return;
        }
        self.say(format_args!("{to}: gets {}", Shown(&message)));
        let is_snapshot = matches!(message.body, Body::Snapshot(_));
        if let Err(error) = self.input(to, Input::Receive(message)) {
            self.say(format_args!("{to}: refuses: {error}"));
        }
        if is_snapshot && self.raft(from).is_some() {
            let _ = self.input(from, Input::SnapshotSent { to, ok: true });
        }
    }

    /// Makes the oldest pending disk write of member `id` durable, and acknowledges it to Raft. Returns `false` if
    /// there was none.
    pub fn persist(&mut self, id: NodeId) -> bool {
        let node = self.node(id);
        let Some(write) = node.writes.pop_front() else { return false };
        let ack = write.id;
        node.stored.write(write);
        self.finish_install(id);
        if let Some(ack) = ack {
            self.input(id, Input::Persisted(ack)).expect("it was asked for");
        }
        true
    }

    /// Processes the `Ready`s of member `id` until it has no more: sends its messages, applies its entries, and syncs
    /// its writes unless its disk is paused.
    pub fn drain(&mut self, id: NodeId) {
        let mut rounds = 0;
        while let Some(ready) = self.node(id).raft.as_mut().and_then(Raft::poll_ready) {
            rounds += 1;
            assert!(rounds < 10_000, "{id} does not come to rest");
            if self.tracing {
                self.trace.extend(show_ready(id, &ready));
            }
            self.take(id, ready);
            while !self.node(id).held && !self.node(id).writes.is_empty() {
                self.persist(id);
            }
        }
    }

    fn take(&mut self, id: NodeId, ready: Ready) {
        if let Some(standing) = ready.standing
            && standing.role == RoleKind::Leader
        {
            let leader = *self.leaders.entry(standing.term).or_insert(id);
            assert_eq!(leader, id, "election safety: term {} has two leaders", standing.term);
            self.check_leader_completeness(id);
        }
        for message in ready.messages {
            self.check_durable_before_send(id, &message);
            self.net.push(message);
        }
        let write =
            Write { id: ready.persist, hard: ready.hard, snapshot: ready.snapshot, entries: ready.entries };
        let installs = write.snapshot.as_ref().map(|snapshot| snapshot.meta.last.index);
        if write.id.is_some() || write.hard.is_some() {
            self.node(id).writes.push_back(write);
        }
        for (read, index) in ready.reads {
            let floor = self.node(id).reads.remove(&read).expect("a read is answered once");
            assert!(index >= floor, "{id} would read at {index} what was at {floor} when it began");
            self.answered += 1;
        }
        for read in ready.reads_dropped {
            assert!(self.node(id).reads.remove(&read).is_some(), "a read is dropped once");
        }
        for entry in ready.committed {
            self.apply(id, entry);
        }
        self.node(id).snapshot_requests.extend(ready.need_snapshot);
        if self.node(id).builds {
            self.build_snapshots(id);
        }
        if installs.is_some() {
            self.check_log_matching();
        }
    }

    /// If the durable snapshot of member `id` is ahead of its state machine, installs it there and reports that to
    /// Raft.
    fn finish_install(&mut self, id: NodeId) {
        let node = self.node(id);
        let snapshot = node.stored.snapshot.clone();
        if snapshot.last.index > node.applied {
            node.applied = snapshot.last.index;
            node.configs.insert(snapshot.last.index, snapshot.config);
            if node.raft.is_some() {
                self.input(id, Input::Applied(snapshot.last.index)).expect("it was installed");
            }
        }
    }

    pub fn build_snapshots(&mut self, id: NodeId) {
        for to in std::mem::take(&mut self.node(id).snapshot_requests) {
            let node = self.node(id);
            let Some(raft) = node.raft.as_ref() else { return };
            let index = node.applied;
            let Some(term) = raft.term_at(index) else { continue };
            let (_, config) = node.configs.range(..=index).next_back().expect("it began somewhere");
            let meta = SnapshotMeta { last: LogId { term, index }, config: config.clone() };
            let snapshot = Snapshot { meta, data: Default::default() };
            if let Some(raft) = node.raft.as_mut() {
                let built = raft.step(Input::SnapshotBuilt { to, snapshot });
                assert!(matches!(built, Ok(()) | Err(StepError::SnapshotUnwanted)), "{built:?}");
            }
        }
    }

    fn apply(&mut self, id: NodeId, entry: Entry) {
        let stored = &self.node(id).stored;
        // From the end, where the entry usually is.
        let is_stored = stored.entries.iter().rev().any(|stored| *stored == entry);
        let durable = stored.snapshot.last.index >= entry.index || is_stored;
        assert!(durable, "{id} applies {} before it is durable there", entry.index);
        let index = entry.index;
        let known = self.committed.entry(index).or_insert_with(|| entry.clone());
        assert_eq!(*known, entry, "state machine safety at {index}");
        if index <= self.node(id).applied {
            return;
        }
        assert_eq!(self.node(id).applied.next(), index, "entries are applied in order");
        if let Payload::Change(change) = entry.payload {
            self.apply_change(id, index, change);
        }
        self.node(id).applied = index;
        if let Some(raft) = self.node(id).raft.as_mut() {
            raft.step(Input::Applied(index)).expect("it was handed out");
        }
    }

    fn apply_change(&mut self, id: NodeId, index: Index, change: Change) {
        let Some(raft) = self.node(id).raft.as_mut() else { return };
        let result = raft.step(Input::ApplyChange { index, change });
        let config = raft.configuration().clone();
        self.node(id).configs.insert(index, config);
        if let Err(error) = result {
            self.say(format_args!("{id}: does not change: {error}"));
        }
    }

    fn say(&mut self, line: std::fmt::Arguments<'_>) {
        if self.tracing {
            self.trace.push(line.to_string());
        }
    }

    /// Asserts that a vote, vote request or append acknowledgement from member `id` relies only on state that is
    /// already durable on its disk.
    fn check_durable_before_send(&mut self, id: NodeId, message: &Message) {
        let stored = &self.node(id).stored;
        match &message.body {
            Body::AppendAccepted { matched } if *matched > Index(0) => {
                assert!(stored.last().index >= *matched, "{id} accepted what it had not stored");
                assert_eq!(stored.hard.term, message.term, "{id} accepted in a term that it had not stored");
            }
            Body::VoteReply { pre: false, granted: true } => {
                let given = (stored.hard.term, stored.hard.vote);
                assert_eq!(
                    given,
                    (message.term, Some(message.to)),
                    "{id} gave a vote that it had not stored"
                );
            }
            Body::Vote { pre: false, last, .. } => {
                let given = (stored.hard.term, stored.hard.vote);
                assert_eq!(
                    given,
                    (message.term, Some(id)),
                    "{id} campaigns with a vote that it had not stored"
                );
                assert_eq!(stored.last(), *last, "{id} campaigns with a log that it had not stored");
            }
            _ => {}
        }
    }

    fn check_leader_completeness(&self, id: NodeId) {
        let Some(raft) = self.raft(id) else { return };
        for (index, entry) in self.committed.range(raft.first_index()..) {
            assert_eq!(raft.term_at(*index), Some(entry.term), "leader {id} lacks committed entry {index}");
        }
    }

    /// Asserts Raft's log matching property: if two members' logs have the same term at an index, they agree at all
    /// earlier indices.
    pub fn check_log_matching(&self) {
        let rafts: Vec<&Raft> = self.nodes.values().filter_map(|node| node.raft.as_ref()).collect();
        for (at, one) in rafts.iter().enumerate() {
            for other in &rafts[at + 1..] {
                let from = one.first_index().max(other.first_index()).0.saturating_sub(1);
                let to = one.last().index.min(other.last().index).0;
                let same = |index: u64| one.term_at(Index(index)) == other.term_at(Index(index));
                if let Some(agree) = (from..=to).rev().find(|index| same(*index)) {
                    for index in from..agree {
                        assert!(
                            same(index),
                            "{} and {} agree at {agree}, not at {index}",
                            one.id(),
                            other.id()
                        );
                    }
                }
            }
        }
    }
}
