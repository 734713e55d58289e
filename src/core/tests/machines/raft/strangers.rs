//! Feeds a single Raft instance forged messages, such as anyone who can reach the peer port could send. They must not
//! stop the member, or leave it in a state from which no election can recover.

use kontiki_core::{
    raft::{Body, Input, Payload, Raft, RoleKind, StepError},
    types::{Index, NodeId, Term},
};

use super::messages::{append, entry, follower, id, leader, receive, receive_from, settle};

fn is_malformed(result: &Result<Vec<Body>, StepError>) -> bool {
    matches!(result, Err(StepError::Malformed { .. }))
}

/// Raft accepts responses, and requests that only the leader can serve, only from members of its configuration. It
/// rejects every message whose sender is the receiver itself or id 0.
#[test]
fn responses_and_leader_requests_from_non_members_are_rejected() {
    let members_only = [
        (0, Body::Propose { payloads: vec![Payload::Empty] }),
        (0, Body::ReadIndex { context: Default::default() }),
        (9, Body::AppendAccepted { matched: Index(5) }),
        (9, Body::AppendRejected { prev: Index(5), hint: id(3, 4) }),
        (9, Body::HeartbeatReply { context: Default::default(), state: None }),
        (9, Body::VoteReply { pre: false, granted: false }),
        (9, Body::TimeoutNow),
    ];
    for (term, body) in members_only {
        for (from, listens) in [(0, false), (1, false), (2, true), (7, false)] {
            let mut raft = leader();
            let refused = is_malformed(&receive_from(from, &mut raft, term, body.clone()));
            assert_eq!(refused, !listens, "{body:?} from {from}");
            let stays = (raft.role(), raft.term()) == (RoleKind::Leader, Term(3));
            assert!(listens || stays, "{body:?} from {from}");
        }
    }
    // A leader or a candidate may be a member that this one has not heard of yet.
    for (from, listens) in [(0, false), (1, false), (7, true)] {
        let taken = receive_from(from, &mut follower(), 3, append(id(2, 4), Vec::new(), 2));
        assert_eq!(!is_malformed(&taken), listens, "from {from}");
    }
}

/// A message can raise the term only by a bounded amount, so forged messages can't use up the terms that elections
/// need.
#[test]
fn message_with_a_huge_term_jump_is_rejected() {
    let top = u64::MAX / 4;
    for body in [
        append(id(2, 4), Vec::new(), 2),
        Body::Vote { pre: false, last: id(2, 4), transfer: true },
        Body::AppendAccepted { matched: Index(1) },
    ] {
        let mut raft = leader();
        assert!(is_malformed(&receive(&mut raft, top, body)));
        assert_eq!((raft.role(), raft.term()), (RoleKind::Leader, Term(3)));
    }
}

/// A candidate counts votes only after it has requested them, which it does once its own vote is durable.
#[test]
fn votes_received_before_they_were_requested_do_not_count() {
    let mut raft = follower();
    raft.step(Input::Campaign).expect("taken");
    receive_without_settling(&mut raft, 3, Body::VoteReply { pre: true, granted: true }).expect("taken");
    for from in [2, 3] {
        let body = Body::VoteReply { pre: false, granted: true };
        let message = kontiki_core::raft::Message { from: NodeId(from), to: NodeId(1), term: Term(3), body };
        raft.step(Input::Receive(message)).expect("taken");
    }
    assert_eq!(raft.role(), RoleKind::Candidate);
}

/// Steps `raft` with a message from member 2, but unlike `receive`, leaves the resulting writes and messages pending.
fn receive_without_settling(raft: &mut Raft, term: u64, body: Body) -> Result<(), StepError> {
    let message = kontiki_core::raft::Message { from: NodeId(2), to: NodeId(1), term: Term(term), body };
    raft.step(Input::Receive(message))
}

/// A message that conflicts with a committed entry is ignored. If the leader keeps sending such messages for an
/// election timeout, the logs have diverged, and the follower reports that it must stop.
#[test]
fn committed_entries_are_never_overwritten() {
    let contradicted = |index| Err(StepError::Contradicted { from: NodeId(2), index: Index(index) });
    let mut raft = follower();
    for _ in 0..10 {
        assert_eq!(receive(&mut raft, 3, append(id(1, 1), vec![entry(3, 2)], 2)), contradicted(2));
        assert_eq!(receive(&mut raft, 3, append(id(3, 2), Vec::new(), 2)), contradicted(2));
        assert_eq!(receive(&mut raft, 3, append(id(0, 0), vec![entry(3, 1)], 2)), contradicted(1));
        raft.step(Input::Tick).expect("taken");
    }
    assert_eq!((raft.commit(), raft.last()), (Index(2), id(2, 4)));
    let diverged = Err(StepError::Diverged { from: NodeId(2), index: Index(2) });
    assert_eq!(receive(&mut raft, 3, append(id(3, 2), Vec::new(), 2)), diverged);
}

/// A leader never retracts entries that it has sent. A message in its name that conflicts with them must be forged, so
/// the follower ignores it and never reports divergence.
#[test]
fn forged_conflicts_after_a_matching_append_do_not_stop_the_follower() {
    let mut raft = follower();
    receive(&mut raft, 3, append(id(2, 4), vec![entry(3, 5)], 2)).expect("taken");
    for _ in 0..50 {
        let forged = [append(id(1, 2), Vec::new(), 2), append(id(2, 3), vec![entry(3, 4)], 2)];
        for (body, at) in forged.into_iter().zip([2, 4]) {
            let contradicted = Err(StepError::Contradicted { from: NodeId(2), index: Index(at) });
            assert_eq!(receive(&mut raft, 3, body), contradicted);
        }
        raft.step(Input::Tick).expect("taken");
    }
    settle(&mut raft);
    assert_eq!((raft.commit(), raft.last()), (Index(2), id(3, 5)));
}
