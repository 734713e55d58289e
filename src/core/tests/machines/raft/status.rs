//! Tests what Raft reports about its log and role, by which the server decides whether it can serve or stop.

use kontiki_core::{
    membership::{Change, ChangeKind, ChangeStep},
    node::HashMismatch,
    raft::{Body, Input, Message, Payload, PersistId, Raft, StateHash},
    types::{Index, NodeId, Term},
};

use super::messages::{append, entry, follower, id, leader, receive, settle};

/// Returns a follower that has applied all its committed entries.
fn settled_follower() -> Raft {
    let mut raft = follower();
    settle(&mut raft);
    raft.step(Input::Applied(Index(2))).expect("it was handed out");
    raft
}

/// Delivers `body` from member 2 in term 3, and returns the write that it causes.
fn begin_write(raft: &mut Raft, body: Body) -> PersistId {
    let message = Message { from: NodeId(2), to: NodeId(1), term: Term(3), body };
    raft.step(Input::Receive(message)).expect("taken");
    raft.poll_ready().and_then(|ready| ready.persist).expect("it writes")
}

fn change(kind: ChangeKind, node: u64) -> Change {
    Change::Single { id: 1, step: ChangeStep { kind, node: NodeId(node) }, context: Default::default() }
}

#[test]
fn log_is_not_settled_while_an_entry_is_being_written_or_applied() {
    let mut raft = settled_follower();
    assert!(raft.is_log_settled());

    let write = begin_write(&mut raft, append(id(2, 4), vec![entry(3, 5)], 2));
    assert!(!raft.is_log_settled());
    raft.step(Input::Persisted(write)).expect("it was issued");
    assert!(raft.is_log_settled());

    receive(&mut raft, 3, append(id(3, 5), Vec::new(), 5)).expect("taken");
    assert!(!raft.is_log_settled());
    raft.step(Input::Applied(Index(5))).expect("it was handed out");
    assert!(raft.is_log_settled());
}

#[test]
fn log_is_not_settled_if_the_write_of_a_term_has_stalled() {
    let mut raft = settled_follower();
    begin_write(&mut raft, append(id(2, 4), Vec::new(), 2));
    assert!(raft.is_log_settled());
    for _ in 0..11 {
        raft.step(Input::Tick).expect("taken");
    }
    assert!(!raft.is_log_settled());
}

#[test]
fn unapplied_entries_include_the_uncommitted_ones() {
    let raft = settled_follower();
    assert_eq!(Vec::from_iter(raft.unapplied()), [&entry(2, 3), &entry(2, 4)]);
}

#[test]
fn only_the_removal_of_a_member_removes_it() {
    assert!(Payload::Change(change(ChangeKind::Remove, 2)).removes(NodeId(2)));
    assert!(!Payload::Change(change(ChangeKind::Remove, 3)).removes(NodeId(2)));
    assert!(!Payload::Change(change(ChangeKind::AddLearner, 2)).removes(NodeId(2)));
    assert!(!Payload::Empty.removes(NodeId(2)));
}

#[test]
fn leader_takes_no_second_change_and_no_proposal_during_a_transfer() {
    let mut raft = leader();
    assert!(raft.takes_proposals(true));

    raft.step(Input::Propose(vec![Payload::Change(change(ChangeKind::AddLearner, 4))])).expect("taken");
    assert!(!raft.takes_proposals(true));
    assert!(raft.takes_proposals(false));

    raft.step(Input::Transfer(NodeId(3))).expect("it is a voter");
    assert!(!raft.takes_proposals(false));
}

#[test]
fn restarted_state_hash_is_not_compared_with_an_old_one_but_is_reported_at_its_log_index() {
    let old = StateHash { index: Index(64), hash: 7 };
    let restarted = old.marked_restarted();
    assert_ne!(restarted.index, old.index);
    assert_eq!(restarted.marked_restarted(), restarted);

    for hash in [old, restarted] {
        assert_eq!(HashMismatch::of(Some(hash.index), true, false), HashMismatch::Outvoted(Index(64)));
    }
}

#[test]
fn new_leader_has_committed_in_its_term_once_a_majority_has_its_first_entry() {
    let mut raft = follower();
    raft.step(Input::Campaign).expect("taken");
    for pre in [true, false] {
        receive(&mut raft, 3, Body::VoteReply { pre, granted: true }).expect("taken");
    }
    assert!(!raft.committed_in_term());

    receive(&mut raft, 3, Body::AppendAccepted { matched: Index(5) }).expect("taken");
    assert!(raft.committed_in_term());
}
