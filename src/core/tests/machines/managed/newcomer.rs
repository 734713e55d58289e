//! Tests whether a process without data bootstraps a cluster, joins one, or waits.

use kontiki_core::{
    membership::managed::{Decision, Newcomer, Report, Reports},
    types::NodeId,
};

use super::notation::{cluster, empty, members, reports, urls};

fn newcomer(me: u64, listed: &str) -> Newcomer {
    Newcomer { state: empty(me, listed), token: "token".into(), may_bootstrap: true }
}

#[test]
fn process_without_data_bootstraps_joins_or_waits_based_on_peer_reports() {
    for (me, listed, round, expected) in [
        // Bootstrapping needs a report from every listed peer.
        (1, "1", "", "bootstraps with 1"),
        (3, "1,2,3", "1=empty 2=empty", "bootstraps with 3"),
        (3, "1,2,3", "1=early 2=empty", "listening"),
        (3, "1,2,3", "1=down 2=empty", "cannot reach http://m1.set:2380"),
        (3, "1,2,3", "2=empty", "cannot reach http://m1.set:2380"),
        (3, "1,2,3", "1=keeps 2=empty", "m1 keeps the data of a removed member"),
        (3, "1,2,3", "1=runs/1,2,3 2=empty", "bootstraps with 3"),
        (3, "1,2,3", "1=runs/1,2,3 2=down", "cannot reach"),
        (3, "1,2,3", "1=other/1,2,3 2=empty", "--initial-cluster-token"),
        (4, "1,2,3", "1=empty 2=empty 3=empty", "m4 is not in --initial-cluster"),
        // Peers with different lists.
        (3, "1,2,3,4", "1=empty 2=empty 4=empty//1,2,3,4", "bootstraps with 3"),
        (4, "1,2,3,4", "1=empty 2=empty 3=empty", "to bootstrap the cluster"),
        (3, "1,2,3", "1=empty 2=empty//1,2,3,4", "cannot reach http://m4.set:2380"),
        (1, "1,2", "2=empty//2,3 3=empty//2,3", "contradicts"),
        (1, "1", "2=down", "cannot reach http://m2.set:2380"),
        (1, "1", "2=runs/1*,2*,3* 3=runs/1*,2*,3*", "applies"),
        // An existing cluster.
        (3, "1,2,3", "1=runs/1* 2=down", "applies"),
        (3, "1,2,3", "1=runs/1*,2*,3 2=runs/1*,2*,3", "applies"),
        (3, "1,2,3", "1=runs/1*,2*,3?~@8 2=runs/1*,2*,3?~@8", "applies"),
        (3, "1,2,3", "1=runs/1*,2*,3?~@9 2=runs/1*,2*,3*", "applies"),
        (3, "1,2,3", "1=runs/1*,2*,3?~@9 2=runs/1*,2*", "joins 3"),
        (2, "1,2", "1=runs/1*,2?", "joins 2"),
        (3, "1,2,3", "1=runs/1*,2*,3* 2=empty", "with data: m1; data lost: m2, m3. Do not delete any volume"),
        (3, "1,2,3", "1=runs/1*,2*,3* 2=down", "Start the unreachable members"),
        (3, "1,2,3", "1=runs/1* 2=other/2*", "different clusters"),
        // Member 2 is not in the leader's cluster, so its outdated list does not count.
        (3, "1,2,3", "1=leads/1*,3?~@9 2=runs/1*,2*,3*", "joins 2"),
        // A process with another id at a member's URL does not count towards the quorum.
        (3, "1,2,3", "1=runs/1*,2*,3* 2=as8/1*,2*,3*", "1 of 3 voters are running"),
        // Members without managed membership.
        (3, "1,2,3", "1=etcd/1*,2*,3* 2=etcd/1*,2*,3*", "removes 3"),
        (3, "1,2,3", "1=etcd/1*,2* 2=etcd/1*,2*", "adds itself"),
        (3, "1,2,3", "1=etcd/1*,2*,3?~ 2=etcd/1*,2*,3?~", "joins 3"),
        (3, "1,2,3", "1=etcd/1*,2*,3 2=etcd/1*,2*,3", "bootstraps with 3"),
        (3, "1,2,3", "1=etcd/1*,2*,3 2=etcd/1*,2*,3 4=down", "removes 3"),
        (3, "1,2,3,4", "1=etcd/1*,2*,3 2=etcd/1*,2*,3 4=empty", "removes 3"),
        (3, "1,2,3", "1=etcd/1*,2*,3* 2=runs/1*,2*,3*", "applies"),
    ] {
        let decided = match newcomer(me, listed).decide(&reports(round)) {
            Decision::Bootstrap(list) => format!("bootstraps with {}", list.len()),
            Decision::Join(list) => format!("joins {}", list.len()),
            Decision::Apply(_) => "applies".into(),
            Decision::RemoveAsClient(id) => format!("removes {id}"),
            Decision::AddAsClient(_) => "adds itself".into(),
            Decision::Wait(why) => why,
        };
        assert!(decided.contains(expected), "m{me} of {listed} after {round}: {decided}");
    }
}

#[test]
fn process_needs_a_new_id_once_a_peer_has_removed_it() {
    assert!(Newcomer::needs_new_id(&reports("1=removed/1* 2=down")));
    assert!(!Newcomer::needs_new_id(&reports("1=runs/1* 2=etcd/1*")));
}

#[test]
fn process_does_not_bootstrap_if_the_cluster_state_is_existing() {
    let told = Newcomer { may_bootstrap: false, ..newcomer(1, "1") };
    assert!(matches!(told.decide(&Reports::new()), Decision::Wait(why) if why.contains("is existing")));
}

#[test]
fn process_probes_everyone_that_it_hears_of_except_itself() {
    let targets = newcomer(3, "1,2,3").targets(&reports("1=empty//1,3,4 2=runs/2*,3*,5*"));
    assert_eq!(targets, [1, 2, 4, 5].map(urls).into());
}

#[test]
fn process_joins_under_its_own_name_at_its_own_urls() {
    let decision = newcomer(3, "1,2,3").decide(&reports("1=runs/1*,3?~@9"));
    let Decision::Join(list) = decision else { panic!("{decision:?}") };
    assert_eq!(list.get("m3"), Some(&urls(3)));
}

#[test]
fn etcd_member_that_does_not_know_its_cluster_yet_prevents_a_bootstrap() {
    let round = Reports::from([(urls(1), Some(Report::unmanaged(cluster(), Vec::new())))]);
    let decision = newcomer(2, "1,2").decide(&round);
    assert!(matches!(&decision, Decision::Wait(why) if why.contains("do not know their")), "{decision:?}");
}

#[test]
fn member_with_the_same_name_at_other_urls_is_replaced_only_if_it_is_down() {
    let mut known = members("1*,2*,4*");
    known[2].name = "m3".into();
    let report = Some(Report::unmanaged(cluster(), known));
    let mut round = Reports::from([(urls(1), report.clone()), (urls(2), report.clone())]);
    assert_eq!(newcomer(3, "1,2,3").decide(&round), Decision::RemoveAsClient(NodeId(4)));

    round.insert(urls(4), report);
    assert_eq!(newcomer(3, "1,2,3").decide(&round), Decision::AddAsClient(urls(3)));
}

#[test]
fn member_with_another_name_is_not_replaced_although_it_is_down() {
    let round = reports("1=etcd/1*,2*,4* 2=etcd/1*,2*,4* 4=down");
    assert_eq!(newcomer(3, "1,2,3").decide(&round), Decision::AddAsClient(urls(3)));
}
