//! Tests the peer transport's oracle by feeding it scripted queue, stream and snapshot events of two members. It must
//! report messages that are lost, invented, reordered or misdelivered, and wrong reports of snapshot transfers.

use kontiki::{
    raft::{Body, Message},
    server::transport::{Limits, StreamKind},
    types::{Index, NodeId, Term},
};
use sim::check::{
    rules,
    transport::{Judged, Ledger, Snapshots},
};

const STREAM: u64 = 7;
const KIND: Option<StreamKind> = Some(StreamKind::Message);

fn accepted(index: u64) -> Message {
    Message {
        from: NodeId(1),
        to: NodeId(2),
        term: Term(1),
        body: Body::AppendAccepted { matched: Index(index) },
    }
}

fn rule<T>(judged: Judged<T>) -> String {
    rules::of(&judged.err().expect("a violation"))
}

/// Returns the oracle's state after member 1 has opened a stream to member 2, with a queue capacity of two messages,
/// and has queued an `AppendAccepted` for each of `indices`.
fn queued(indices: &[u64]) -> Ledger {
    let mut ledger = Ledger::default();
    for (me, other) in [(1, 2), (2, 1)] {
        ledger.open(me, NodeId(me.into()), Limits { stream_queue_max: 2, ..Limits::default() });
        ledger.add_peer(me, NodeId(other));
    }
    ledger.begin_writing(1, NodeId(2), StreamKind::Message, STREAM);
    ledger.begin_reading(2, NodeId(1), StreamKind::Message, STREAM);
    for &index in indices {
        offer(&mut ledger, index);
        assert_eq!(ledger.end_batch(1), Ok(vec![]));
    }
    ledger
}

fn offer(ledger: &mut Ledger, index: u64) {
    ledger.begin_batch(1, vec![(index, accepted(index))]);
    assert_eq!(ledger.offered(1, &accepted(index)), Ok(()));
}

#[test]
fn a_stream_delivers_what_was_sent_once_and_in_order() {
    let mut ledger = queued(&[4, 5]);
    assert_eq!(rule(ledger.wrote(STREAM, 0)), "transport/lost");
    for index in [4, 5] {
        assert_eq!(ledger.dequeued(1, Some(STREAM), &accepted(index)), Ok(()));
    }
    assert_eq!(rule(ledger.received(2, KIND, &accepted(5))), "transport/order");
    assert_eq!(rule(ledger.received(2, None, &accepted(4))), "transport/invented");
    assert_eq!(rule(ledger.received(1, KIND, &accepted(4))), "transport/misdelivered");
    assert_eq!(ledger.received(2, KIND, &accepted(4)), Ok(4));
    assert_eq!(rule(ledger.received(2, KIND, &accepted(4))), "transport/invented");
    ledger.remove_peer(2, NodeId(1));
    assert_eq!(rule(ledger.received(2, KIND, &accepted(5))), "transport/removed");
}

#[test]
fn only_a_full_queue_may_drop_and_must_report_it() {
    let mut ledger = queued(&[4]);
    offer(&mut ledger, 5);
    assert_eq!(rule(ledger.dropped(1)), "transport/queue");

    let mut ledger = queued(&[4, 5]);
    offer(&mut ledger, 6);
    assert_eq!(rule(ledger.end_batch(1)), "transport/queue");
    offer(&mut ledger, 6);
    assert_eq!(ledger.dropped(1), Ok(6));
    assert_eq!(rule(ledger.end_batch(1)), "transport/unreachable");
    assert_eq!(rule(ledger.unreachable(1, NodeId(2))), "transport/unreachable");
    assert_eq!(ledger.end_writing(1, NodeId(2), StreamKind::Message, STREAM), [4, 5]);
    assert_eq!((ledger.unreachable(1, NodeId(2)), ledger.has_reported(1)), (Ok(()), Ok(())));
}

#[test]
fn only_an_older_acknowledgement_may_be_left_out() {
    let keep = |index| {
        let mut ledger = queued(&[]);
        ledger.begin_batch(1, vec![(4, accepted(4)), (5, accepted(5))]);
        ledger.offered(1, &accepted(index)).and_then(|()| ledger.end_batch(1))
    };
    assert_eq!(keep(5), Ok(vec![4]));
    assert_eq!(rule(keep(4)), "transport/lost");
}

#[test]
fn snapshot_transfer_result_must_be_reported_once_and_correctly() {
    let to = NodeId(2);
    let message = accepted(4);
    let mut snapshots = Snapshots::default();
    snapshots.begin(1, 30, 9, message.clone(), Some(77));
    assert_eq!(rule(snapshots.confirmed(1, to)), "transport/snapshot");
    assert_eq!(rule(snapshots.reported(1, to, true)), "transport/snapshot");
    assert_eq!(snapshots.arrived(&message), Ok(9));
    assert_eq!(rule(snapshots.arrived(&message)), "transport/invented");
    assert!(snapshots.has_body(|_| true, 77) && !snapshots.has_body(|_| true, 78));
    assert_eq!((snapshots.confirmed(1, to), snapshots.unreported_since(1, to)), (Ok(()), Some(30)));
    assert_eq!((snapshots.reported(1, to, true), snapshots.unreported_since(1, to)), (Ok(()), None));
    assert_eq!(rule(snapshots.reported(1, to, false)), "transport/snapshot");
}
