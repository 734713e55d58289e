//! Tests the parts of the membership state that the server's decisions read: the target of a downgrade, the roster
//! without names, the demoted voters of a joint configuration, and whether a quorum remains without one member.

use std::collections::{BTreeMap, BTreeSet};

use kontiki_core::{
    membership::{ChangeKind, ChangeStep, Configuration, Member, Roster, have_quorum_without},
    table::{Batch, Table, Tables as _},
    types::NodeId,
};
use models::mvcc_tables::MapTables;

fn set_downgrade(roster: &mut Roster, tables: &MapTables, enabled: bool) {
    let mut batch = Batch::default();
    roster.set_downgrade("3.5.0", enabled, &mut batch);
    tables.write(batch);
}

#[test]
fn downgrade_is_stored_as_in_etcd_and_has_a_target_until_it_is_cancelled() {
    let tables = MapTables::default();
    let mut roster = Roster::default();

    set_downgrade(&mut roster, &tables, true);
    let row = tables.get(Table::Cluster, b"downgrade").expect("it is read").expect("it is stored");
    assert_eq!(row, r#"{"target-version":"3.5.0","enabled":true}"#);
    assert_eq!(roster.downgrade_target(), Some("3.5.0"));
    assert_eq!(Roster::load(&tables).expect("it loads"), roster);

    set_downgrade(&mut roster, &tables, false);
    assert_eq!(roster.downgrade_target(), None);
    assert_eq!(Roster::load(&tables).expect("it loads"), roster);
}

#[test]
fn roster_without_names_has_the_same_members_but_none_has_started() {
    let cluster = BTreeMap::from(["a", "b"].map(|name| (name.to_owned(), vec![format!("http://{name}:1")])));
    let named = Roster::initial(&cluster, "token").expect("the members differ");
    let unnamed = named.clone().without_names();

    assert_eq!(unnamed.initial_cluster_id(), named.initial_cluster_id());
    assert_eq!(unnamed.members().count(), 2);
    assert!(!unnamed.members().any(Member::is_started));
}

#[test]
fn demoted_voter_is_a_future_learner_while_the_configuration_is_joint() {
    let demotion = ChangeStep { kind: ChangeKind::AddLearner, node: NodeId(3) };
    let voters = Configuration::of_voters([1, 2, 3].map(NodeId));
    let joint = voters.enter_joint(false, &[demotion]).expect("it is legal");
    assert_eq!(*joint.learners_next(), BTreeSet::from([NodeId(3)]));

    let left = joint.leave_joint().expect("it is joint");
    assert!(left.learners_next().is_empty());
    assert!(left.is_learner(NodeId(3)));
}

#[test]
fn quorum_remains_without_a_member_only_if_the_other_voters_are_a_majority() {
    // Each letter is a voter or a learner. The first is the member that is left out.
    let cases = [
        ("v", false),
        ("vv", false),
        ("vvv", true),
        ("vvvv", true),
        ("vvl", false),
        ("vlll", false),
        ("lv", true),
        ("lvv", true),
    ];
    for (roles, expected) in cases {
        let mut members = Vec::new();
        for (id, role) in (1..).zip(roles.chars()) {
            members.push(Member { id: NodeId(id), learner: role == 'l', ..Member::default() });
        }
        assert_eq!(have_quorum_without(NodeId(1), &members), expected, "{roles}");
    }
}
