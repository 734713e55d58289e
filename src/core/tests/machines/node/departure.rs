//! Tests when a node leaves Raft.

use kontiki_core::{
    membership::{Configuration, Roster, removal},
    node::{LostEntries, Node, NodeOptions, Start},
    raft::{Body, Entry, HardState, LogId, Message, Payload, RaftOptions, Restored, SnapshotMeta},
    types::{Index, NodeId, Term},
};

pub const OWN_ID: NodeId = NodeId(1);

/// Returns a follower of three voters, whose log has `payload` at index 2, not yet applied.
fn follower(payload: Payload) -> Node<()> {
    follower_with(payload, RaftOptions::new(OWN_ID, 0))
}

pub fn follower_with(payload: Payload, raft: RaftOptions) -> Node<()> {
    let config = Configuration::of_voters([1, 2, 3].map(NodeId));
    let restored = Restored {
        hard: HardState { term: Term(1), vote: None, commit: Index(1) },
        snapshot: SnapshotMeta { last: LogId { term: Term(1), index: Index(1) }, config: config.clone() },
        entries: vec![Entry { term: Term(1), index: Index(2), payload }],
        applied: Index(1),
        config,
    };
    let options = NodeOptions {
        raft,
        accepts: |_| Ok(()),
        tick_ms: 100,
        request_timeout_ms: 7_000,
        read_retry_ms: 500,
        apply_lag_max: 100,
        proposals_max: 100,
        reads_max: 100,
        snapshot_entries: 100,
        snapshot_bytes: 1 << 20,
        catchup_entries: 100,
        catchup_bytes: 1 << 20,
        state_hashes_max: 100,
        expirer: Default::default(),
    };
    Node::new(options, restored, Start::default()).expect("a sound state")
}

#[test]
fn node_leaves_only_for_a_heartbeat_beyond_its_log() {
    let heartbeat = |commit| {
        let body = Body::Heartbeat { commit, context: Default::default(), state: None };
        Message { from: NodeId(2), to: OWN_ID, term: Term(1), body }
    };
    let mut node = follower(Payload::Empty);
    assert_eq!(node.leave_if_entries_are_lost(&heartbeat(Index(2))), None);
    assert!(!node.has_left_raft());

    let lost = LostEntries { leader: NodeId(2), last: Index(2), acknowledged: Index(3) };
    assert_eq!(node.leave_if_entries_are_lost(&heartbeat(Index(3))), Some(lost));
    assert!(node.has_left_raft());
}

#[test]
fn removed_node_stays_in_raft_only_if_it_has_the_removal() {
    let removal_of = |id| Payload::Change(removal(7, id));
    for (payload, is_known_removed, leaves) in [
        (Payload::Empty, false, true),
        (Payload::Empty, true, false),
        (removal_of(OWN_ID), false, false),
        (removal_of(NodeId(2)), false, true),
    ] {
        let mut node = follower(payload);
        assert_eq!(node.leave_unless_removal_is_logged(is_known_removed), leaves);
        assert_eq!(node.has_left_raft(), leaves);
    }
}

#[test]
fn node_remembers_each_peer_that_has_rejected_it() {
    let mut node = follower(Payload::Empty);
    node.note_rejected_as_removed(NodeId(2), &Roster::default());
    let rejected_by = node.note_rejected_as_removed(NodeId(3), &Roster::default());
    assert_eq!(rejected_by, Some(&[NodeId(2), NodeId(3)].into()));
}
