//! Tests, on hand-written runs, the rules by which an endpoint must behave like a single server.

use kontiki::{
    raft::{Body, Message as RaftMessage, Payload},
    types::{NodeId, Term},
};
use sim::check::ledger::label;

use super::*;

/// The node id of the member that the client calls.
const ENDPOINT: u64 = 1;

const RELAY_TARGET: u64 = 2;

#[test]
fn serializable_read_is_no_older_than_an_acknowledged_write() {
    let mut run = Run::default();
    run.starts(0).ok(10, put("a", ""), done_put(2), &[row("a", 2, Some(0))]);
    let is_too_old = |run: &Run, revision| {
        let mut run = run.clone();
        run.ok(40, pb::RangeRequest { serializable: true, ..get("b") }, found(revision, vec![]), &[]);
        run.report().violations.iter().any(|violation| violation.rule == "endpoint/reflection")
    };
    assert!(!is_too_old(&run, 2));
    assert!(is_too_old(&run, 1));
    // A restart may take the backend back to its last flush.
    assert!(!is_too_old(run.starts(30), 1));
}

fn labeled_put(number: u64) -> pb::PutRequest {
    put("a", &label(0, number))
}

/// Returns the row of the labeled put with this `number`, if it takes effect at `revision`.
fn labeled_row(number: u64, revision: i64) -> Write {
    let at = SubRevision { main: Revision(revision), sub: 0 }.to_key(false);
    Write::Put(Table::Rev, at.into(), kv("a", &label(0, number), (2, revision, revision - 1)).0)
}

impl Run {
    fn proposes(&mut self, at: u64, node: u64, number: u64) -> &mut Self {
        let payloads = vec![Payload::Command(label(0, number).into())];
        let body = Body::Propose { payloads };
        self.ledger.note_message(
            Micros(at),
            &RaftMessage { from: NodeId(node), to: NodeId(3), term: Term(0), body },
        );
        self
    }

    /// Adds a client's second put, which `node` proposes at the time 31, and which creates the key.
    fn second_put(&mut self, node: u64) -> &mut Self {
        self.proposes(31, node, 1).ok(30, labeled_put(1), done_put(2), &[labeled_row(1, 2)])
    }

    fn first_put_takes_effect(&mut self) -> &mut Self {
        self.wrote(60, &[labeled_row(0, 3)])
    }
}

/// Returns a run in which a client's first put has no known outcome.
fn first_put_in_doubt() -> Run {
    let mut run = Run::default();
    run.starts(0).builder.open(10, labeled_put(0));
    run
}

#[test]
fn relayed_write_does_not_overtake_a_proposal() {
    let mut run = first_put_in_doubt();
    run.proposes(11, ENDPOINT, 0);
    run.breaks(&[], |run| run.second_put(RELAY_TARGET));
    run.breaks(&["endpoint/write-order"], |run| run.second_put(RELAY_TARGET).first_put_takes_effect());
}

#[test]
fn abandoned_write_is_not_proposed_after_a_later_one_is_acknowledged() {
    let mut run = first_put_in_doubt();
    run.second_put(ENDPOINT);
    // The network may delay a proposal.
    run.breaks(&[], |run| run.proposes(11, ENDPOINT, 0).first_put_takes_effect());
    run.breaks(&["endpoint/abandoned-write"], |run| run.proposes(50, ENDPOINT, 0).first_put_takes_effect());
}
