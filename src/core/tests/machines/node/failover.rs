//! Tests when a node requests pre-votes after its leader's process has exited, and which requests of others it ignores.
//! The election timeout is 10 to 19 ticks.

use std::collections::BTreeSet;

use kontiki_core::{
    node::{Effect, Event, Node},
    raft::{Body, LogId, Message, Payload, RaftOptions},
    types::{Index, Instant, NodeId, Term},
};

use super::departure::{OWN_ID, follower_with};

const OWN_LAST: LogId = LogId { term: Term(1), index: Index(2) };
const SHORTER_LAST: LogId = LogId { term: Term(1), index: Index(1) };
const PRE_VOTE_REQUEST: Body = Body::Vote { pre: true, last: OWN_LAST, transfer: false };
const WORSE_REQUEST: Body = Body::Vote { pre: true, last: SHORTER_LAST, transfer: false };
const REJECTION: Body = Body::VoteReply { pre: true, granted: false };
const NOTHING: [Body; 0] = [];

/// A follower of member 2, which leads in term 2.
struct Follower {
    node: Node<()>,
    ticks: u64,
}

impl Follower {
    fn new(options: RaftOptions) -> Self {
        let mut follower = Self { node: follower_with(Payload::Empty, options), ticks: 0 };
        let heartbeat = Body::Heartbeat { commit: Index(1), context: Default::default(), state: None };
        follower.receive(NodeId(2), Term(2), heartbeat);
        follower
    }

    /// Returns a follower that has sent its first pre-vote requests.
    fn without_leader(seed: u64) -> Self {
        let mut follower = Self::new(RaftOptions::new(OWN_ID, seed));
        follower.node.report_leader_exit();
        assert_eq!(follower.sent_to(NodeId(3)), [PRE_VOTE_REQUEST]);
        follower
    }

    /// Acknowledges all writes, and returns what the node has sent to `peer`.
    fn sent_to(&mut self, peer: NodeId) -> Vec<Body> {
        let mut sent = Vec::new();
        loop {
            let effects: Vec<_> = self.node.poll().into_iter().collect();
            if effects.is_empty() {
                return sent;
            }
            for effect in effects {
                if let Effect::Send(messages) = effect {
                    let to_peer = messages.into_iter().filter(|message| message.to == peer);
                    sent.extend(to_peer.map(|message| message.body));
                } else if let Effect::Persist(write) = effect
                    && let Some(write_id) = write.id
                {
                    self.node.step(Event::Persisted(write_id));
                }
            }
        }
    }

    /// Returns what the node sends back.
    fn receive(&mut self, from: NodeId, term: Term, body: Body) -> Vec<Body> {
        self.node.step(Event::Message(Message { from, to: OWN_ID, term, body }));
        self.sent_to(from)
    }

    /// Returns whether the node has requested pre-votes at this tick.
    fn tick(&mut self) -> bool {
        self.ticks += 1;
        self.node.step(Event::Tick(Instant(100 * self.ticks)));
        self.sent_to(NodeId(3)).contains(&PRE_VOTE_REQUEST)
    }

    fn ticks_until_pre_vote(&mut self) -> u64 {
        (1..100).find(|_| self.tick()).expect("it requests pre-votes")
    }
}

#[test]
fn worse_pre_candidate_is_ignored_unless_it_must_learn_the_current_term() {
    let mut follower = Follower::without_leader(0);
    assert!(!follower.receive(NodeId(3), Term(3), WORSE_REQUEST).contains(&REJECTION));
    assert_eq!(follower.receive(NodeId(3), Term(2), WORSE_REQUEST), [REJECTION]);
}

#[test]
fn worse_pre_candidate_is_asked_again_once_in_a_round() {
    let mut follower = Follower::without_leader(0);
    assert_eq!(follower.receive(NodeId(3), Term(3), WORSE_REQUEST), [PRE_VOTE_REQUEST]);
    assert_eq!(follower.receive(NodeId(3), Term(3), WORSE_REQUEST), NOTHING);
}

#[test]
fn node_that_supports_a_better_pre_candidate_does_not_ask_again() {
    let mut follower = Follower::without_leader(0);
    // Of equal logs, the higher id wins.
    let grant = Body::VoteReply { pre: true, granted: true };
    assert_eq!(follower.receive(NodeId(2), Term(3), PRE_VOTE_REQUEST), [grant]);
    assert_eq!(follower.receive(NodeId(3), Term(3), WORSE_REQUEST), NOTHING);
}

#[test]
fn report_is_ignored_without_pre_vote() {
    let mut follower = Follower::new(RaftOptions { pre_vote: false, ..RaftOptions::new(OWN_ID, 0) });
    follower.node.report_leader_exit();
    assert_eq!(follower.sent_to(NodeId(3)), NOTHING);
}

#[test]
fn repeated_report_starts_no_further_round() {
    let mut follower = Follower::without_leader(0);
    follower.node.report_leader_exit();
    assert_eq!(follower.sent_to(NodeId(3)), NOTHING);
}

#[test]
fn rounds_last_two_to_four_ticks_at_random() {
    let lengths = (0..30).map(|seed| Follower::without_leader(seed).ticks_until_pre_vote());
    assert_eq!(BTreeSet::from_iter(lengths), BTreeSet::from([2, 3, 4]));
}

#[test]
fn failover_ends_after_two_election_timeouts() {
    let mut follower = Follower::without_leader(0);
    for _ in 0..19 {
        follower.tick();
    }
    assert!(!follower.receive(NodeId(3), Term(3), WORSE_REQUEST).contains(&REJECTION));

    follower.tick();
    assert_eq!(follower.receive(NodeId(3), Term(3), WORSE_REQUEST), [REJECTION]);
}

#[test]
fn vote_for_another_member_ends_the_quick_rounds() {
    let mut follower = Follower::without_leader(0);
    let request = Body::Vote { pre: false, last: OWN_LAST, transfer: false };
    let grant = Body::VoteReply { pre: false, granted: true };
    assert_eq!(follower.receive(NodeId(3), Term(3), request), [grant]);
    assert!(follower.ticks_until_pre_vote() >= 10);
}

#[test]
fn own_undecided_campaign_does_not_end_the_quick_rounds() {
    let mut follower = Follower::without_leader(0);
    let request = Body::Vote { pre: false, last: OWN_LAST, transfer: false };
    assert_eq!(follower.receive(NodeId(3), Term(3), Body::VoteReply { pre: true, granted: true }), [request]);
    assert!(follower.ticks_until_pre_vote() <= 4);
}
