//! Tests who gets a vote in unusual states: from a member that is no longer a voter, during a write of the term, and at
//! the highest term.

use kontiki_core::{
    membership::Configuration,
    raft::{Body, Input, LogId, Message, Raft, RaftOptions, StepError},
    types::{NodeId, Term},
};

use super::messages::{append, entry, follower, follower_state, id, receive, receive_from};

/// Returns member 1 after its removal from the voters. It has entries of term 2 up to index 4, of which 2 is committed.
fn removed_member() -> Raft {
    let mut restored = follower_state();
    restored.config = Configuration::of_voters([2, 3].map(NodeId));
    let options = RaftOptions { check_quorum: false, ..RaftOptions::new(NodeId(1), 0) };
    Raft::new(options, restored).expect("sound")
}

fn grants_vote(raft: &mut Raft, last: LogId) -> bool {
    let term = raft.term().0 + 1;
    let said = receive_from(3, raft, term, Body::Vote { pre: false, last, transfer: false }).expect("taken");
    said == [Body::VoteReply { pre: false, granted: true }]
}

#[test]
fn removed_member_votes_only_for_a_candidate_that_has_the_committed_entries() {
    let mut raft = removed_member();
    // The leader of term 4 commits index 3, an entry of term 2.
    receive(&mut raft, 4, append(id(2, 3), Vec::new(), 3)).expect("taken");

    assert!(!grants_vote(&mut raft, id(2, 2)), "its log ends before the committed entry");
    assert!(!grants_vote(&mut raft, id(1, 3)), "it has another entry at the committed index");
    assert!(grants_vote(&mut raft, id(2, 3)), "it lacks only an uncommitted entry");
}

#[test]
fn removed_member_trusts_the_logs_of_all_leaders_since_its_last_commit() {
    let mut raft = removed_member();
    // The leader of term 5 appends an entry, but commits nothing new.
    receive(&mut raft, 5, append(id(2, 4), vec![entry(5, 5)], 2)).expect("taken");

    // The leader of term 3 was elected after index 2 was committed, so it had that entry.
    assert!(grants_vote(&mut raft, id(3, 3)));
}

#[test]
fn pre_vote_is_granted_while_a_term_without_a_vote_is_being_written() {
    let mut raft = follower();
    let stale = Body::Vote { pre: false, last: id(1, 1), transfer: false };
    let current = Body::Vote { pre: true, last: id(2, 4), transfer: false };
    for (from, term, body) in [(2, 3, stale), (3, 4, current)] {
        let message = Message { from: NodeId(from), to: NodeId(1), term: Term(term), body };
        raft.step(Input::Receive(message)).expect("taken");
    }

    let ready = raft.poll_ready().expect("it responds");
    let reply = ready.messages.into_iter().find(|message| message.to == NodeId(3));
    assert_eq!(reply.map(|reply| reply.body), Some(Body::VoteReply { pre: true, granted: true }));
}

#[test]
fn vote_request_beyond_the_highest_term_is_rejected_even_by_a_member_close_to_it() {
    const HIGHEST_TERM: u64 = u64::MAX / 4;
    let mut restored = follower_state();
    restored.hard.term = Term(HIGHEST_TERM - 1);
    let mut raft = Raft::new(RaftOptions::new(NodeId(1), 0), restored).expect("sound");

    assert!(grants_vote(&mut raft, id(2, 4)));
    let request = Body::Vote { pre: false, last: id(2, 4), transfer: false };
    let beyond = receive(&mut raft, HIGHEST_TERM + 1, request);
    assert!(matches!(beyond, Err(StepError::Malformed { .. })), "{beyond:?}");
}
