//! Tests how long a leader waits: before it builds a snapshot again after failures, and before it steps down for a
//! voter with a faster disk.

use kontiki_core::{
    membership::{Change, ChangeKind, ChangeStep},
    raft::{Body, Input, Message, Payload, Raft, RoleKind},
    types::{Index, NodeId, Term},
};

use super::messages::{leader_with, receive, settle};

/// Returns the leader of term 3, which stays in office without responses.
fn leader() -> Raft {
    leader_with(|options| options.check_quorum = false)
}

fn deliver(raft: &mut Raft, from: u64, body: Body) {
    let message = Message { from: NodeId(from), to: NodeId(1), term: Term(3), body };
    raft.step(Input::Receive(message)).expect("taken");
}

fn idle(raft: &mut Raft, ticks: u64) {
    for _ in 0..ticks {
        raft.step(Input::Tick).expect("taken");
        settle(raft);
    }
}

/// Lets member 3 respond to each heartbeat, and returns after how many ticks the leader requests a snapshot for it.
fn ticks_until_snapshot_request(raft: &mut Raft) -> u64 {
    for ticks in 1..1_000 {
        raft.step(Input::Tick).expect("taken");
        deliver(raft, 3, Body::HeartbeatReply { context: Default::default(), state: None });
        if raft.poll_ready().is_some_and(|ready| ready.need_snapshot == [NodeId(3)]) {
            return ticks;
        }
    }
    panic!("no snapshot is requested");
}

#[test]
fn failed_snapshot_is_retried_at_once_and_then_with_a_bounded_backoff() {
    let mut raft = leader();
    raft.step(Input::Applied(Index(5))).expect("it was handed out");
    raft.step(Input::Compact(Index(5))).expect("it is applied");
    ticks_until_snapshot_request(&mut raft);

    let mut waits = Vec::new();
    for _ in 0..6 {
        raft.step(Input::SnapshotSent { to: NodeId(3), ok: false }).expect("taken");
        waits.push(ticks_until_snapshot_request(&mut raft));
    }
    assert_eq!(waits, [1, 10, 20, 40, 80, 80]);
}

/// Returns a leader whose peer 2 has just taken eight ticks to acknowledge an entry.
fn leader_with_a_slow_peer() -> Raft {
    let mut raft = leader();
    raft.step(Input::Propose(vec![Payload::Empty])).expect("taken");
    idle(&mut raft, 8);
    receive(&mut raft, 3, Body::AppendAccepted { matched: Index(6) }).expect("taken");
    idle(&mut raft, 1);
    raft
}

/// Stalls the leader's write of an entry that peer 2 acknowledges at once. Returns after how many ticks it steps down.
fn ticks_until_stalled_leader_steps_down(raft: &mut Raft) -> u64 {
    raft.step(Input::Propose(vec![Payload::Empty])).expect("taken");
    assert!(raft.poll_ready().is_some_and(|ready| ready.persist.is_some()));
    for ticks in 1..1_000 {
        deliver(raft, 2, Body::AppendAccepted { matched: Index(7) });
        raft.step(Input::Tick).expect("taken");
        if raft.role() != RoleKind::Leader {
            return ticks;
        }
    }
    panic!("it never steps down");
}

#[test]
fn stalled_leader_steps_down_only_for_a_voter_that_was_more_than_four_times_faster() {
    let mut raft = leader_with_a_slow_peer();
    assert!(ticks_until_stalled_leader_steps_down(&mut raft) > 4 * 8);
}

#[test]
fn leader_forgets_that_a_voter_was_slow_after_ten_election_timeouts() {
    let mut raft = leader_with_a_slow_peer();
    idle(&mut raft, 100);
    // That is the first tick at which the disk counts as stalled.
    assert_eq!(ticks_until_stalled_leader_steps_down(&mut raft), 11);
}

#[test]
fn stalled_leader_steps_down_for_a_new_voter_only_once_that_has_the_stalled_entries() {
    let mut raft = leader();
    let step = ChangeStep { kind: ChangeKind::AddVoter, node: NodeId(4) };
    let change = Change::Single { id: 1, step, context: Default::default() };
    raft.step(Input::Propose(vec![Payload::Change(change.clone())])).expect("taken");
    settle(&mut raft);
    receive(&mut raft, 3, Body::AppendAccepted { matched: Index(6) }).expect("taken");

    // Neither the leader nor the old voters finish writing entry 7.
    raft.step(Input::Propose(vec![Payload::Empty])).expect("taken");
    assert!(raft.poll_ready().is_some_and(|ready| ready.persist.is_some()));
    for _ in 0..20 {
        raft.step(Input::Tick).expect("taken");
    }

    // The new voter looks fast, because the leader has not waited for it yet.
    raft.step(Input::ApplyChange { index: Index(6), change }).expect("it is committed");
    deliver(&mut raft, 4, Body::HeartbeatReply { context: Default::default(), state: None });
    raft.step(Input::Tick).expect("taken");
    assert_eq!(raft.role(), RoleKind::Leader);

    deliver(&mut raft, 4, Body::AppendAccepted { matched: Index(7) });
    raft.step(Input::Tick).expect("taken");
    assert_eq!(raft.role(), RoleKind::Follower);
}
