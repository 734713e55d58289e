//! Tests of the backlog's marks and entry cache.

use super::*;
use crate::{
    raft::Payload,
    state::{Command, Request},
    wire::command,
};

fn request(index: u64, id: u64) -> Entry {
    let request = Request { id, user: String::new(), auth_revision: 0, command: Command::Nothing };
    Entry { term: Term(2), index: Index(index), payload: Payload::Command(command::encode(&request)) }
}

fn link(index: u64) -> Link {
    Link::of(&request(index, index)).unwrap()
}

fn start(applied: u64, saved: Vec<Mark>, bytes_max: usize) -> Backlog {
    Backlog::new(LogId { term: Term(2), index: Index(applied) }, Stamp::default(), saved, bytes_max)
}

/// Appends the entries up to index `last` to `backlog` as one batch, whose revision and time also equal `last`.
fn push(backlog: &mut Backlog, last: u64, changed: bool) {
    let entries: Vec<_> = (backlog.applied().0 + 1..=last).map(|index| request(index, index)).collect();
    let revision = Revision(last as i64);
    let time = UnixMillis(last);
    backlog.push(
        &entries,
        Stamp { revision, earliest_time: time, latest_time: time, waiting_since: Instant(last), changed },
    );
}

/// Returns the last index and the time of each batch in the next delta after the entry `after`.
fn delta(backlog: &Backlog, after: u64) -> Option<Vec<(u64, u64)>> {
    let marks = backlog.delta(Index(after), Index(u64::MAX))?;
    Some(marks.iter().map(|mark| (mark.last.index.0, mark.stamp.latest_time.0)).collect())
}

#[test]
fn installed_snapshot_yields_no_clock_skew() {
    let mut backlog = start(3, Vec::new(), 1 << 20);
    backlog.install(Index(9), Instant(0));
    push(&mut backlog, 10, true);
    let ahead = |index| backlog.mark_covering(Index(index)).unwrap().stamp.ahead_of(UnixMillis(60_010));
    assert_eq!([5, 9, 10].map(ahead), [None, None, Some(-60_000)]);
}

#[test]
fn archived_entry_is_own_only_if_its_request_id_matches() {
    let mut backlog = start(3, Vec::new(), 1 << 20);
    push(&mut backlog, 6, true);
    let restored = Link::of(&request(5, 99)).unwrap();
    let provenance = [link(3), link(5), restored, link(7)].map(|link| match backlog.provenance(link) {
        ProvenanceCheck::Known(provenance) => Some(provenance),
        ProvenanceCheck::NeedsWal(_) => None,
    });
    assert_eq!(provenance, [None, Some(Provenance::Own), Some(Provenance::Foreign), Some(Provenance::Ahead)]);
    backlog.record_lost(Index(3));
    assert_eq!(
        (backlog.provenance(link(3)), delta(&backlog, 3)),
        (ProvenanceCheck::Known(Provenance::Unknown), None)
    );
    drop(backlog.release(Index(6)));
    assert_eq!((backlog.pin_head(), delta(&backlog, 6)), (Some((link(6), Revision(6))), Some(vec![])));
}

#[test]
fn a_revision_must_lie_between_those_of_the_marks_around_it() {
    let mut backlog = start(0, Vec::new(), 1 << 20);
    [3, 6].into_iter().for_each(|last| push(&mut backlog, last, true));
    let possible = |index| {
        let at = |revision| Point { index: Index(index), revision: Revision(revision), ..Point::default() };
        (1..9).filter(|revision| !backlog.contradicts(at(*revision))).collect::<Vec<_>>()
    };
    assert_eq!([2, 4, 6].map(possible), [vec![1, 2, 3], vec![3, 4, 5, 6], vec![6]]);
}

#[test]
fn entries_without_an_effect_are_uploaded_only_once_they_pile_up() {
    let mut backlog = start(0, Vec::new(), 16_000);
    backlog.record_archived(Index(0));
    push(&mut backlog, 2, false);
    assert_eq!(backlog.pending(), None);
    push(&mut backlog, 3, true);
    push(&mut backlog, 4, false);
    assert_eq!(backlog.pending(), Some(Pending { waiting_since: Instant(3), fills_delta: false }));
    backlog.record_archived(Index(3));
    assert_eq!(backlog.pending(), None);
    push(&mut backlog, 30, false);
    assert_eq!(backlog.pending(), Some(Pending { waiting_since: Instant(30), fills_delta: true }));
}

#[test]
fn a_long_outage_takes_bounded_memory_and_keeps_each_time_within_its_run() {
    let mut backlog = start(0, Vec::new(), 1 << 20);
    (1..=3 * MARKS_MAX as u64).for_each(|last| push(&mut backlog, last, true));
    backlog.record_archived(Index(0));
    assert!(backlog.cached_bytes() <= 1 << 20 && backlog.marks.len() <= MARKS_MAX);
    assert_eq!(backlog.pending().map(|pending| pending.waiting_since), Some(Instant(1)));
    for pair in backlog.take_for_saving().windows(2) {
        let Stamp { earliest_time: earliest, latest_time: time, .. } = pair[1].stamp;
        assert_eq!((earliest.0, time.0), (pair[0].last.index.0 + 1, pair[1].last.index.0));
    }
}

#[test]
fn entries_reapplied_after_a_restart_keep_their_times() {
    let mut backlog = start(0, Vec::new(), 1 << 20);
    [2, 4, 6].into_iter().for_each(|last| push(&mut backlog, last, true));
    let mut backlog = start(3, backlog.take_for_saving(), 1 << 20);
    push(&mut backlog, 9, true);
    assert_eq!(delta(&backlog, 1), Some(vec![(2, 2), (3, 4), (4, 4), (6, 6), (9, 9)]));
}
