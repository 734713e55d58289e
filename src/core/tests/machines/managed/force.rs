//! Tests whether a member with data may force a new cluster, and whether it may start if it can't reach itself.

use std::collections::BTreeSet;

use kontiki_core::{
    membership::managed::{Contact, LogReport, Survivor, Urls},
    types::{Index, NodeId, Term},
};

use super::notation::{cluster, members, reports, urls};

const CONNECTED: Contact = Contact { reaches_old_urls: false, reaches_peer: true, was_called: true };

/// Returns member 1, whose log ends at index 70 of term 2.
fn survivor(known: &str) -> Survivor {
    Survivor {
        id: NodeId(1),
        cluster: cluster(),
        peer_urls: urls(1),
        members: members(known),
        last: (Term(2), Index(70)),
        ..Survivor::default()
    }
}

/// Returns the log reports of the members 2, 3 and so on, whose logs end at these indices of term 2.
fn logs(indices: &[u64], is_forcing: bool) -> Vec<(LogReport, Urls)> {
    let reports = indices.iter().map(|index| LogReport::new((Term(2), Index(*index)), is_forcing));
    reports.zip((2..).map(urls)).collect()
}

#[test]
fn logs_are_requested_from_running_and_silent_peers_of_the_cluster() {
    let round = reports("2=runs/1 3=down 4=empty 5=other/5*");
    assert_eq!(survivor("1*,2*,3*").peers_with_logs(&round), [urls(2), urls(3)]);
}

#[test]
fn log_is_the_newest_only_if_some_peer_has_reported_and_all_are_older() {
    let own = survivor("1*,2*,3*");
    for (indices, expected) in [(&[][..], false), (&[69, 10], true), (&[69, 70], false), (&[71, 10], false)] {
        assert_eq!(own.has_newest_log(&logs(indices, false)), expected, "{indices:?}");
    }
}

#[test]
fn two_members_with_the_same_log_are_not_forced_at_once() {
    let own = survivor("1*,2*,3*");
    let objection = own.other_force_objection(&logs(&[69, 70], true)).expect("it objects");
    assert!(objection.contains(&urls(3)[0]), "{objection}");

    assert_eq!(own.other_force_objection(&logs(&[70], false)), None);
    assert_eq!(own.other_force_objection(&logs(&[69], true)), None);
}

#[test]
fn peer_with_a_learner_lags_only_if_this_member_knows_of_its_promotion() {
    // With member 2, this member has a quorum of the peer's voters, but not of its own.
    let round = reports("2=runs/1*,2*,3*~");
    let promoted = survivor("1*,2*,3*,4*,5*");
    assert_eq!(promoted.objection(&round, &BTreeSet::new()), None);

    let not_promoted = survivor("1*,2*,3*~,4*,5*");
    assert!(not_promoted.objection(&round, &BTreeSet::new()).is_some());
}

#[test]
fn only_member_starts_at_any_url() {
    assert_eq!(survivor("1*").obstacle(&urls(9), &reports(""), CONNECTED, "dir"), None);
}

#[test]
fn member_starts_at_a_new_url_only_if_a_peer_has_that_url_for_its_id() {
    let own = survivor("1*,2*,3*");
    assert_eq!(own.obstacle(&urls(9), &reports("2=runs/9*@1,2*,3*"), CONNECTED, "dir"), None);

    let obstacle = own.obstacle(&urls(9), &reports("2=runs/1*,2*,9*"), CONNECTED, "dir");
    assert!(obstacle.is_some_and(|why| why.contains("If the volume is a copy")));
}

#[test]
fn member_at_its_stored_url_starts_although_no_peer_reports_it() {
    assert_eq!(survivor("1*,2*,3*").obstacle(&urls(1), &reports("2=runs/2*,3*"), CONNECTED, "dir"), None);
}
