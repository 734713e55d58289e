//! Drives a cluster of three nodes by hand: elects a leader, commits a command, loses the leader, and commits another.
//!
//! ```sh
//! cargo run -p kontiki-core --example three_nodes
//! ```
//!
//! The network is a queue, the clock is a counter, and nothing is written to a disk. A server does the same with
//! sockets, a timer and a write-ahead log.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki_core::{
    lease::ExpirerOptions,
    membership::Configuration,
    node::{Effect, Event, Node, NodeOptions, Report, Request, Start},
    raft::{Entry, HardState, LogId, Message, Payload, RaftOptions, Restored, RoleKind, SnapshotMeta},
    state::{Replied, Reply},
    types::{Index, Instant, NodeId, Revision, Term},
};

const TICK_MS: u64 = 100;

/// A node and its state machine, which is a list of the applied commands.
struct Member {
    /// The type parameter identifies a waiting client. Here that is its name.
    node: Node<&'static str>,
    commands: Vec<String>,
}

impl Member {
    /// Starts a member of a new cluster, whose first log entry is taken as applied.
    fn new(id: NodeId, voters: &Configuration) -> Self {
        let first = LogId { term: Term(1), index: Index(1) };
        let restored = Restored {
            hard: HardState { term: first.term, vote: None, commit: first.index },
            snapshot: SnapshotMeta { last: first, config: voters.clone() },
            entries: Vec::new(),
            applied: first.index,
            config: voters.clone(),
        };
        let start = Start { checkpointed: first.index, ..Start::default() };
        let node = Node::new(options(id), restored, start).expect("the state is consistent");
        Self { node, commands: Vec::new() }
    }

    /// Passes `event` to the node, and carries out the effects until it has no more.
    fn handle(&mut self, event: Event<&'static str>, network: &mut VecDeque<Message>) {
        let id = self.node.raft().id();
        self.node.step(event);
        let mut effects = VecDeque::from(self.node.poll());
        while let Some(effect) = effects.pop_front() {
            match effect {
                // A server reports this only once the write is durable.
                Effect::Persist(write) => {
                    if let Some(write_id) = write.id {
                        self.node.step(Event::Persisted(write_id));
                    }
                }
                Effect::Send(messages) => network.extend(messages),
                Effect::Apply(entries) => {
                    let report = self.apply(&entries);
                    self.node.step(Event::Applied(report));
                }
                Effect::Answer(client, Ok(_)) => println!("member {id} tells {client}: done"),
                Effect::Lead(lead) if lead.leader == Some(id) => {
                    println!("member {id} leads in term {}", lead.term)
                }
                Effect::Lead(_) => {}
                other => panic!("this run has no snapshots, leases or failures: {other:?}"),
            }
            effects.extend(self.node.poll());
        }
    }

    /// Applies committed entries. A command is its request id, a space and a text.
    fn apply(&mut self, entries: &[Entry]) -> Report {
        let mut report = Report::default();
        for entry in entries {
            report.index = entry.index;
            let Payload::Command(bytes) = &entry.payload else { continue };
            let command = String::from_utf8_lossy(bytes);
            let (id, text) = command.split_once(' ').expect("`propose` has written it");
            self.commands.push(text.to_owned());
            report.replies.push(Replied {
                id: id.parse().expect("`propose` has written it"),
                command: "Append",
                revision: Revision(self.commands.len() as i64),
                reply: Ok(Reply::Done),
            });
        }
        report
    }
}

fn options(id: NodeId) -> NodeOptions {
    NodeOptions {
        // The seed varies the election timeouts.
        raft: RaftOptions::new(id, id.0),
        accepts: |_| Ok(()),
        tick_ms: TICK_MS,
        request_timeout_ms: 7_000,
        read_retry_ms: 500,
        apply_lag_max: 5_000,
        proposals_max: 100,
        reads_max: 100,
        snapshot_entries: 100_000,
        snapshot_bytes: 1 << 30,
        catchup_entries: 5_000,
        catchup_bytes: 1 << 20,
        state_hashes_max: 100,
        expirer: ExpirerOptions::default(),
    }
}

#[derive(Default)]
struct Cluster {
    members: BTreeMap<NodeId, Member>,
    now: Instant,
}

impl Cluster {
    /// Passes `event` to the member `id`, and delivers messages until there are none. Those to a missing member are
    /// lost.
    fn send(&mut self, id: NodeId, event: Event<&'static str>) {
        let mut network = VecDeque::new();
        self.members.get_mut(&id).expect("the member runs").handle(event, &mut network);
        while let Some(message) = network.pop_front() {
            if let Some(receiver) = self.members.get_mut(&message.to) {
                receiver.handle(Event::Message(message), &mut network);
            }
        }
    }

    /// Lets time pass until a member leads, and returns it.
    fn elect(&mut self) -> NodeId {
        let ids: Vec<NodeId> = self.members.keys().copied().collect();
        loop {
            self.now = self.now.after(TICK_MS);
            for &id in &ids {
                self.send(id, Event::Tick(self.now));
                if self.members[&id].node.raft().role() == RoleKind::Leader {
                    return id;
                }
            }
        }
    }

    fn propose(&mut self, member: NodeId, request_id: u64, text: &str, client: &'static str) {
        let payload = Bytes::from(format!("{request_id} {text}"));
        self.send(member, Event::Request(Request::Propose { id: request_id, payload, waiter: client }));
    }
}

fn main() {
    let ids = [NodeId(1), NodeId(2), NodeId(3)];
    let voters = Configuration::of_voters(ids);
    let mut cluster = Cluster::default();
    for id in ids {
        cluster.members.insert(id, Member::new(id, &voters));
    }

    let first_leader = cluster.elect();
    cluster.propose(first_leader, 1, "hello", "the first client");

    cluster.members.remove(&first_leader);
    let second_leader = cluster.elect();
    cluster.propose(second_leader, 2, "world", "the second client");

    for (id, member) in &cluster.members {
        println!("member {id} has {:?}", member.commands);
        assert_eq!(member.commands, ["hello", "world"]);
    }
}
