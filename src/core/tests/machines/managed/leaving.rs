//! Tests which members count as taken off `--initial-cluster`, and whether a stopping member removes itself.

use kontiki_core::{
    membership::managed::{Leave, Local},
    types::NodeId,
};

use super::notation::{members, reports, running};

#[test]
fn stopping_member_removes_itself_only_when_scaled_down() {
    for (known, listed, round, expected) in [
        ("1*,2*,3*", "1,2,3", "1=runs/1 2=runs/1", Leave::Stop),
        ("1*,2*,3*", "1,2,3", "1=runs/1/1 2=runs/1", Leave::Stop),
        ("1*,2*,3*", "1,2,3", "1=dropped3/1/1 2=runs/1", Leave::RemoveSelf),
        ("1*,2*,3*", "1", "1=runs/1 2=runs/1", Leave::RemoveSelf),
        ("1*,2*,3*", "1", "1=runs/1 2=down", Leave::Stop),
        ("1*,2*,3*", "1", "1=removed/1 2=runs/1", Leave::Stop),
    ] {
        let (reconciler, local) = running(3, known, "1,2,3", listed);
        assert_eq!(reconciler.leave(&local, &reports(round)), expected, "with {listed} after {round}");
    }
    let (reconciler, local) = running(3, "1*,2*,3*", "1,2,3", "1");
    let removed = Local { members: members("1*,2*"), ..local };
    assert_eq!(reconciler.leave(&removed, &reports("1=runs/1 2=runs/1")), Leave::Linger);
}

#[test]
fn removed_member_does_not_linger_if_it_was_never_listed_or_the_others_have_no_quorum() {
    for (before, round) in [("1,2", "1=runs/1 2=runs/1"), ("1,2,3", "1=runs/1 2=down")] {
        let (reconciler, local) = running(3, "1*,2*,3*", before, "1");
        let removed = Local { members: members("1*,2*"), ..local };
        assert_eq!(reconciler.leave(&removed, &reports(round)), Leave::Stop, "{before} after {round}");
    }
}

#[test]
fn member_is_no_longer_dropped_once_a_leader_has_removed_it() {
    let (reconciler, local) = running(3, "1*,2*,3*", "1,2,3", "1");
    assert!(reconciler.is_dropped(&local, &reports("1=leads/1")));
    assert!(!reconciler.is_dropped(&local, &reports("1=removed/1")));
}

#[test]
fn listed_member_reports_as_dropped_only_those_that_were_on_its_earlier_list() {
    let (reconciler, local) = running(1, "1*,2*,3*,4*", "1,2,3", "1,2");
    assert_eq!(reconciler.dropped(NodeId(1), &local.members), [NodeId(3)].into());
}

#[test]
fn unlisted_member_reports_nobody_as_dropped() {
    let (reconciler, local) = running(3, "1*,2*,3*", "1,2,3", "1");
    assert!(reconciler.dropped(NodeId(3), &local.members).is_empty());
}
