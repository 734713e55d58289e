//! Tests which members a running member adds and removes to match its `--initial-cluster`.

use std::collections::BTreeSet;

use kontiki_core::{
    membership::{
        Member,
        managed::{Empty, List, Local, Reconciler, Report, Reports, Step, UNREACHABLE_MS, is_expected},
    },
    types::{ClusterId, Instant, NodeId},
};

use super::notation::{NEWCOMER_ID, cluster, empty, list, members, reports, running, urls};

fn describe(step: Step) -> String {
    match step {
        Step::Add(member) => format!("adds {} as a learner: {}", member.id, member.learner),
        Step::Remove(id, _) => format!("removes {id}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn running_member_adds_removes_or_waits_based_on_peer_reports() {
    let three = "1*,2*,3*";
    let four = "1*,2*,3*,4*";
    let five = "1*,2*,3*,4*,5*";
    // Each row has the known members, the previous list, the reports, the first step, and the step after
    // `UNREACHABLE_MS` without a change.
    for (known, before, round, first, later) in [
        (three, "1,2,3", "2=runs/1 3=down", "Idle", "Idle"),
        // Scaling down.
        (four, "1,2,3,4", "2=runs/1/1,2,3,4 3=runs/1/1,2,3,4", "removes 4", "removes 4"),
        (four, "1,2,3,4", "2=runs/1 3=runs/1 4=runs/1", "Idle", "Idle"),
        (five, "1,2,3,4,5", "2=runs/1", "scale it up again", "scale it up again"),
        // This member's list may predate the addition of member 4.
        (four, "1,2,3", "2=runs/1 3=runs/1 4=runs/1", "Idle", "Idle"),
        (four, "1,2,3", "2=runs/1 3=runs/1/1,2,3,4", "Idle", "Idle"),
        (four, "1,2,3", "2=runs/1 3=etcd/1", "Idle", "Idle"),
        (five, "1,2,3", "2=runs/1 4=runs/1", "Idle", "Idle"),
        (four, "1,2,3", "2=runs/1 3=runs/1", "Idle", "removes 4"),
        // The member's first start with a list.
        (five, "", "2=etcd/1 3=etcd/1", "removes 4", "removes 4"),
        (five, "", "2=etcd/1 3=etcd/1 5=etcd/1", "Idle", "Idle"),
        (five, "", "2=etcd/1 4=etcd/1", "Idle", "Idle"),
        ("1*,2*,3*~,4*~", "", "2=etcd/1", "Idle", "Idle"),
        // Joins and replacements.
        (three, "1,2,3", "2=runs/1 4=applies", "Idle", "Idle"),
        (three, "1,2,3", "2=runs/1 4=applies//1,2,3,4", "adds 9 as a learner: true", "adds 9"),
        (three, "1,2,3", "2=runs/1 3=empty", "Idle", "Idle"),
        (three, "1,2,3", "2=runs/1 3=applies", "removes 3", "removes 3"),
        (three, "1,2,3", "2=applies 3=applies", "data lost: m2, m3", "force-new-cluster"),
        ("1*,2*,3?", "1,2,3", "2=runs/1 3=applies", "Idle", "Idle"),
        ("1*,2*,3?~", "1,2,3", "2=runs/1 3=applies", "removes 3", "removes 3"),
        ("1*,2*,3?~@9", "1,2,3", "2=runs/1 3=applies", "Idle", "Idle"),
        ("1*,2*~", "1,2,3", "2=runs/1 3=applies", "--max-learners", "--max-learners"),
        ("1*,2*~", "1,2,3", "3=applies", "--max-learners", "removes 2"),
        ("1*,2*,4*~", "1,2,3", "2=runs/1/1,2,4 3=applies", "--max-learners", "removes 4"),
        // Only a process that responds as that member of this cluster counts towards the quorum.
        (three, "1,2,3", "2=other/2*", "1 of 3 voters", "Start the unreachable members"),
        (three, "1,2,3", "2=as8/1", "1 of 3 voters", "unreachable: m2, m3."),
        ("1*,2?,3*~", "1,2,3", "3=runs/1", "1 of 2 voters", "unreachable: http://m2.set:2380."),
        (three, "1,2,3", "2=empty 3=empty", "Put the lost volumes back", "data lost: m2, m3."),
        // Steps that concern this member itself.
        (three, "1,2,3", "2=leads/1", "Idle", "Idle"),
        (three, "1,2,3", "2=knows_removed/2*,3*", "Idle", "Idle"),
        ("1*~,2*", "1,2,3", "2=runs/1", "Promote", "Promote"),
        ("1?~,2*", "1,2,3", "2=runs/1", "Idle", "Idle"),
        (three, "1,2,3", "2=removed/2*,3*", "Idle", "Retire"),
    ] {
        let (mut reconciler, local) = running(1, known, before, "1,2,3");
        for (at, expected) in [(0, first), (UNREACHABLE_MS, later)] {
            let step = describe(reconciler.step(Instant(at), &local, &reports(round)));
            assert!(step.contains(expected), "among {known} after {round}, at {at} ms: {step}");
        }
    }
}

#[test]
fn member_is_not_removed_if_unconfirmed_connected_or_added_manually() {
    let round = reports("2=runs/1 3=runs/1");
    let late = |mut reconciler: Reconciler, local: &Local| {
        reconciler.step(Instant(0), local, &round);
        describe(reconciler.step(Instant(UNREACHABLE_MS), local, &round))
    };
    let (reconciler, local) = running(1, "1*,2*,3*,4*", "1,2,3,4", "1,2,3");
    assert_eq!(late(reconciler.clone(), &local), "removes 4");
    assert_eq!(late(reconciler.clone(), &Local { confirmed: false, ..local.clone() }), "Idle");
    assert_eq!(late(reconciler, &Local { connected: [NodeId(4)].into(), ..local }), "Idle");
    // A member that an operator added manually is not removed.
    let (reconciler, mut local) = running(1, "1*,2*,3*,4*", "", "1,2,3");
    local.members[3].name = "offsite".into();
    assert_eq!(late(reconciler, &local), "Idle");
}

#[test]
fn member_that_ran_between_two_rounds_gets_a_new_grace_period() {
    let round = reports("2=runs/1 3=runs/1");
    for (before, after) in [("4?~", "4*~"), ("4*~", "4*")] {
        let (mut reconciler, mut local) = running(1, &format!("1*,2*,3*,{before}"), "1,2,3", "1,2,3");
        reconciler.step(Instant(0), &local, &round);
        local.members = members(&format!("1*,2*,3*,{after}"));
        assert_eq!(describe(reconciler.step(Instant(UNREACHABLE_MS), &local, &round)), "Idle");
        assert_eq!(describe(reconciler.step(Instant(2 * UNREACHABLE_MS), &local, &round)), "removes 4");
    }
}

#[test]
fn only_urls_of_replicas_in_the_same_stateful_set_are_expected() {
    let list = List::from([("db-0".to_owned(), vec!["https://db-0.db.team1.svc:2380".to_owned()])]);
    for (url, expected) in [
        ("https://db-0.db.team1.svc:2380", true),
        ("https://db-12.db.team1.svc:2380", true),
        ("https://db-1.db.team2.svc:2380", false),
        ("http://db-1.db.team1.svc:2380", false),
        ("https://db-x.db.team1.svc:2380", false),
        ("https://elsewhere.test:2380", false),
        ("https://db-0.db.team1.svc.other1:2380", false),
        ("https://db-0.db.team1:2380", false),
        ("", false),
    ] {
        assert_eq!(is_expected(&list, &[url.into()]), expected, "{url}");
    }
    assert!(!is_expected(&list, &[]));
}

/// Returns the step after `UNREACHABLE_MS` with the same reports.
fn late_step(mut reconciler: Reconciler, local: &Local, round: &Reports) -> String {
    reconciler.step(Instant(0), local, round);
    describe(reconciler.step(Instant(UNREACHABLE_MS), local, round))
}

/// Returns the report of a process without data that applies to join as member `number`.
fn applicant(number: u64) -> Empty {
    Empty { joins: Some(cluster()), ..empty(number, "1,2,3,4") }
}

#[test]
fn listed_member_is_recognized_by_its_name_or_by_its_url() {
    let (_, mut local) = running(1, "1*,2*,3?,4*", "", "1,2,3");
    local.members[1].peer_urls = vec!["https://moved:2380".into()];
    let mut reconciler = Reconciler::new(list("1,2,3"), None);
    reconciler.observe(&local);
    assert_eq!(*reconciler.listed(), [1, 2, 3].map(NodeId).into());
}

#[test]
fn removed_member_is_forgotten_only_when_the_member_list_is_confirmed() {
    let (mut reconciler, local) = running(1, "1*,2*,3*", "1,2,3", "1,2");
    let shrunk = Local { members: members("1*,2*"), ..local };

    reconciler.observe(&Local { confirmed: false, ..shrunk.clone() });
    assert!(reconciler.listed().contains(&NodeId(3)));
    reconciler.observe(&shrunk);
    assert_eq!(*reconciler.listed(), [1, 2].map(NodeId).into());
}

#[test]
fn member_probes_the_other_members_and_everyone_on_its_list() {
    let (reconciler, local) = running(1, "1*,2*,4*", "", "1,2,3");
    assert_eq!(reconciler.targets(&local), [2, 3, 4].map(urls).into());
}

#[test]
fn membership_is_steady_only_for_a_voter_that_is_connected_to_all_members() {
    for (known, connected, expected) in [
        ("1*,2*,3*", &[2, 3][..], true),
        ("1*,2*,3*", &[2], false),
        ("1*~,2*,3*", &[2, 3], false),
        ("2*,3*", &[2, 3], false),
    ] {
        let (reconciler, mut local) = running(1, known, "1,2,3", "1,2,3");
        local.connected = connected.iter().copied().map(NodeId).collect();
        assert_eq!(reconciler.is_steady(&local), expected, "among {known}, connected to {connected:?}");
    }
}

#[test]
fn membership_is_not_steady_before_the_first_decision_or_while_a_timer_runs() {
    let (mut reconciler, unconnected) = running(1, "1*,2*,3*", "", "1,2,3");
    let local = Local { connected: [2, 3].map(NodeId).into(), ..unconnected.clone() };
    assert!(!reconciler.is_steady(&local));

    for (round, expected) in [("2=runs/1 3=runs/1", true), ("2=runs/1", false), ("2=runs/1 3=runs/1", true)] {
        reconciler.step(Instant(0), &unconnected, &reports(round));
        assert_eq!(reconciler.is_steady(&local), expected, "after {round}");
    }
    reconciler.step(Instant(0), &local, &reports("2=removed/2*,3*"));
    assert!(!reconciler.is_steady(&local));
}

#[test]
fn first_start_with_a_list_removes_stopped_replicas_despite_a_running_manual_member() {
    let (mut reconciler, mut local) = running(1, "1*,2*,3*,4*,5*", "", "1,2,3");
    local.members[4].name = "offsite".into();
    let step = reconciler.step(Instant(0), &local, &reports("2=etcd/1 3=etcd/1 5=etcd/1"));
    assert_eq!(describe(step), "removes 4");
}

#[test]
fn unlisted_member_is_removed_only_if_its_urls_look_like_a_replica() {
    let round = reports("2=runs/1 3=runs/1");
    let (reconciler, mut local) = running(1, "1*,2*,3*,4?", "1,2,3", "1,2,3");
    assert_eq!(late_step(reconciler.clone(), &local, &round), "removes 4");

    local.members[3].peer_urls = vec!["http://offsite:2380".into()];
    assert_eq!(late_step(reconciler, &local, &round), "Idle");
}

#[test]
fn manually_added_member_is_no_replica_of_members_whose_names_are_numbers() {
    let (_, mut local) = running(1, "1*,2*,3*", "", "1,3");
    let numbered = List::from([("1".to_owned(), urls(1)), ("3".to_owned(), urls(3))]);
    for (name, expected) in [("2", "removes 2"), ("offsite", "Idle")] {
        local.members[1].name = name.into();
        let reconciler = Reconciler::new(numbered.clone(), Some(BTreeSet::new()));
        assert_eq!(late_step(reconciler, &local, &reports("3=runs/1/1,3")), expected, "{name}");
    }
}

#[test]
fn applicant_is_added_as_a_learner_with_its_own_id_and_urls() {
    let (mut reconciler, local) = running(1, "1*", "1,2", "1,2");
    let learner = Member { id: NEWCOMER_ID, peer_urls: urls(2), learner: true, ..Member::default() };
    assert_eq!(reconciler.step(Instant(0), &local, &reports("2=applies")), Step::Add(learner));
}

#[test]
fn applicant_for_another_cluster_or_from_a_foreign_host_is_not_added() {
    let foreign = vec!["http://elsewhere:2380".to_owned()];
    let applicants = [
        (urls(2), Empty { joins: Some(ClusterId(7)), ..applicant(2) }),
        (foreign.clone(), Empty { list: List::from([("m2".into(), foreign)]), ..applicant(2) }),
    ];
    for (at, applicant) in applicants {
        let (mut reconciler, local) = running(1, "1*", "1,2", "1,2");
        let round = Reports::from([(at, Some(Report::Empty(applicant)))]);
        assert_eq!(reconciler.step(Instant(0), &local, &round), Step::Idle, "{round:?}");
    }
}

#[test]
fn member_with_an_applicants_name_is_replaced_only_if_it_is_unreachable() {
    let (reconciler, mut local) = running(1, "1*,2*,4*", "1,2,3,4", "1,2,3");
    local.members[2].name = "m3".into();
    assert_eq!(late_step(reconciler.clone(), &local, &reports("2=runs/1 3=applies")), "removes 4");

    let step = late_step(reconciler, &local, &reports("2=runs/1 3=applies 4=runs/1"));
    assert_eq!(step, "adds 9 as a learner: true");
}

#[test]
fn responding_member_is_not_removed_for_an_applicant_at_one_of_its_urls() {
    let (reconciler, mut local) = running(1, "1*,2*,3*", "1,2,3", "1,2,3");
    local.members[2].peer_urls.extend(urls(4));
    let mut round = reports("2=runs/1 4=applies//1,2,3,4");
    round.insert(local.members[2].peer_urls.clone(), Some(Report::unmanaged(cluster(), members("1"))));
    assert_eq!(late_step(reconciler, &local, &round), "Idle");
}

#[test]
fn unstarted_voter_is_replaced_if_the_applicant_has_only_some_of_its_urls() {
    let (reconciler, mut local) = running(1, "1*,2*,3?", "1,2,3", "1,2,3");
    local.members[2].peer_urls.extend(urls(4));
    assert_eq!(late_step(reconciler, &local, &reports("2=runs/1 3=applies")), "removes 3");
}

#[test]
fn unreachable_learner_that_was_added_manually_is_not_removed_for_an_applicant() {
    let (reconciler, mut local) = running(1, "1*,4*~", "1,2,3", "1,2,3");
    local.members[1].name = "offsite".into();
    let step = late_step(reconciler, &local, &reports("3=applies"));
    assert!(step.contains("--max-learners allows (offsite)"), "{step}");
}

#[test]
fn unlisted_voter_admits_an_applicant_only_if_no_listed_voter_can() {
    for (known, round, expected) in [
        ("1*,3*,4*", "1=applies 3=runs/1", "removes 1"),
        ("1*,2*,3*,4*", "1=applies 2=runs/1 3=runs/1", "is not in --initial-cluster"),
        ("1*,3*,4*~,5*", "2=applies 3=runs/1 5=runs/1", "is not in --initial-cluster"),
    ] {
        let (mut reconciler, mut local) = running(4, known, "1,2,3,4,5", "1,2");
        local.learners_max = 2;
        let step = describe(reconciler.step(Instant(0), &local, &reports(round)));
        assert!(step.contains(expected), "among {known} after {round}: {step}");
    }
}

#[test]
fn only_a_leaders_report_of_the_removal_shows_a_second_cluster() {
    // Member 1 has removed member 3, and does not serve clients yet.
    let removed = BTreeSet::from([NodeId(3)]);
    for (round, expected) in [
        ("2=runs/1*,2* 3=removed/3*", "Exit"),
        ("2=leads/1*,2* 3=removed/3*", "Wait"),
        ("2=runs/1*,2* 3=knows_removed/3*", "Step(Idle)"),
        ("2=runs/1*,2* 3=leads/1*,3*", "Step(Idle)"),
    ] {
        let (mut reconciler, local) = running(1, "1*,2*", "1,2", "1,2");
        let verdict =
            reconciler.decide(Instant(0), &local, &reports(round), false, |id| removed.contains(&id));
        assert!(format!("{verdict:?}").contains(expected), "after {round}: {verdict:?}");
    }
}
