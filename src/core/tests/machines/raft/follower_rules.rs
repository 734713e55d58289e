//! Tests whom a follower obeys, which appends it responds to, and that a partly matching leader can't hide a
//! divergence.

use kontiki_core::{
    raft::{Body, Input, RoleKind, StepError},
    types::{Index, NodeId},
};

use super::messages::{append, follower, id, receive, receive_from};

#[test]
fn only_the_leader_can_make_a_follower_campaign_at_once() {
    let mut raft = follower();
    receive_from(2, &mut raft, 3, append(id(2, 4), Vec::new(), 2)).expect("taken");

    receive_from(3, &mut raft, 3, Body::TimeoutNow).expect("taken");
    assert_eq!(raft.role(), RoleKind::Follower);
    receive_from(2, &mut raft, 3, Body::TimeoutNow).expect("taken");
    assert_eq!(raft.role(), RoleKind::Candidate);
}

#[test]
fn first_probe_of_a_leader_gets_a_response_even_if_it_only_commits() {
    let said = receive(&mut follower(), 3, append(id(2, 4), Vec::new(), 4));
    assert_eq!(said, Ok(vec![Body::AppendAccepted { matched: Index(4) }]));
}

#[test]
fn appends_that_match_only_below_the_commit_index_do_not_postpone_a_divergence() {
    let mut raft = follower();
    let conflicting = append(id(3, 2), Vec::new(), 2);
    for _ in 0..10 {
        let result = receive(&mut raft, 3, conflicting.clone());
        assert_eq!(result, Err(StepError::Contradicted { from: NodeId(2), index: Index(2) }));
        receive(&mut raft, 3, append(id(1, 1), Vec::new(), 2)).expect("it matches");
        raft.step(Input::Tick).expect("taken");
    }
    let result = receive(&mut raft, 3, conflicting);
    assert_eq!(result, Err(StepError::Diverged { from: NodeId(2), index: Index(2) }));
}
