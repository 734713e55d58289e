//! Tests when a member waits longer than its election timeout of 10 to 19 ticks: after a slow write during an election,
//! and after failed campaigns without pre-vote. In all other cases a longer wait would only delay a failover.

use kontiki_core::{
    membership::Configuration,
    raft::{Body, Input, Message, Raft, RaftOptions, RoleKind},
    types::{NodeId, Term},
};

use super::messages::{append, entry, follower_state, follower_with, id, receive_from, settle};

const USUAL_TICKS_MAX: u64 = 19;

/// Ticks until `raft` requests votes or pre-votes, and returns how long that took.
fn ticks_until_campaign(raft: &mut Raft) -> u64 {
    for ticks in 1..1_000 {
        raft.step(Input::Tick).expect("taken");
        if settle(raft).iter().any(|body| matches!(body, Body::Vote { .. })) {
            return ticks;
        }
    }
    panic!("it never campaigns");
}

/// Returns a follower that got `body` from member 2 in term 3, and whose write for it took 20 ticks.
fn after_slow_write(pre_vote: bool, body: Body) -> Raft {
    let mut raft = follower_with(|options| options.pre_vote = pre_vote);
    let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body };
    raft.step(Input::Receive(message)).expect("taken");
    let write = raft.poll_ready().and_then(|ready| ready.persist).expect("it writes");
    for _ in 0..20 {
        raft.step(Input::Tick).expect("taken");
    }
    raft.step(Input::Persisted(write)).expect("it was issued");
    raft
}

#[test]
fn slow_write_under_a_leader_does_not_delay_the_next_campaign() {
    for pre_vote in [true, false] {
        let mut raft = after_slow_write(pre_vote, append(id(2, 4), vec![entry(3, 5)], 2));
        assert!(ticks_until_campaign(&mut raft) <= USUAL_TICKS_MAX, "pre-vote: {pre_vote}");
    }
}

#[test]
fn slow_vote_delays_the_voters_own_campaign_only_without_pre_vote() {
    let request = Body::Vote { pre: false, last: id(2, 4), transfer: false };
    assert!(ticks_until_campaign(&mut after_slow_write(true, request.clone())) <= USUAL_TICKS_MAX);
    assert!(ticks_until_campaign(&mut after_slow_write(false, request)) > 2 * USUAL_TICKS_MAX);
}

/// Lets one of five voters campaign ten times. Each time, the members in `responders` send it their vote, which does
/// not decide the election. Returns how long it waited after each campaign.
fn waits_after_campaigns(pre_vote: bool, responders: &[u64], granted: bool) -> Vec<u64> {
    let mut restored = follower_state();
    restored.config = Configuration::of_voters([1, 2, 3, 4, 5].map(NodeId));
    let options = RaftOptions { pre_vote, ..RaftOptions::new(NodeId(1), 0) };
    let mut raft = Raft::new(options, restored).expect("sound");
    ticks_until_campaign(&mut raft);

    let mut waits = Vec::new();
    for _ in 0..10 {
        if pre_vote {
            let next_term = raft.term().0 + 1;
            for from in [2, 3] {
                let reply = Body::VoteReply { pre: true, granted: true };
                receive_from(from, &mut raft, next_term, reply).expect("taken");
            }
        }
        let term = raft.term().0;
        for from in responders {
            receive_from(*from, &mut raft, term, Body::VoteReply { pre: false, granted }).expect("taken");
        }
        assert_eq!(raft.role(), RoleKind::Candidate);
        waits.push(ticks_until_campaign(&mut raft));
    }
    waits
}

#[test]
fn candidate_backs_off_after_several_rejected_campaigns_however_many_voters_rejected_each() {
    let waits = waits_after_campaigns(false, &[2, 3], false);
    assert!(waits[..4].iter().all(|ticks| *ticks <= USUAL_TICKS_MAX), "{waits:?}");
    assert!(waits[9] > 2 * USUAL_TICKS_MAX, "{waits:?}");
}

#[test]
fn candidate_does_not_back_off_if_nobody_rejects_it() {
    let waits = waits_after_campaigns(false, &[2], true);
    assert!(waits.iter().all(|ticks| *ticks <= USUAL_TICKS_MAX), "{waits:?}");
}

#[test]
fn candidate_with_pre_vote_never_backs_off() {
    let waits = waits_after_campaigns(true, &[2, 3], false);
    assert!(waits.iter().all(|ticks| *ticks <= USUAL_TICKS_MAX), "{waits:?}");
}
