//! Table-driven tests of the pure decision logic of managed membership: when a process bootstraps, joins, adds or
//! removes a member, or leaves.
//!
//! The tables use a short notation. An `--initial-cluster` list is written `1,2,3`. A set of members is written the
//! same way, with optional marks after a number: `*` has published its client URLs, `~` is a learner, `?` has no name
//! yet, and `@9` has the id 9. The peers' reports in one round are separated by spaces, and each is
//! `PEER=KIND/MEMBERS/LIST`.

use std::collections::BTreeSet;

use kontiki::{
    membership::{
        Member, Roster,
        managed::{
            Decision, Empty, Leave, List, Local, Managed, Newcomer, Reconciler, Report, Reports, Running,
            Step, UNREACHABLE_MS, is_expected,
        },
    },
    types::{ClusterId, Instant, NodeId},
};

/// The member id that every process without data has chosen for itself in these tests.
const NEWCOMER_ID: NodeId = NodeId(9);

fn urls(number: u64) -> Vec<String> {
    vec![format!("http://m{number}.set:2380")]
}

fn number(text: &str) -> u64 {
    text[..1].parse().unwrap()
}

fn list(text: &str) -> List {
    text.split(',').map(number).map(|number| (format!("m{number}"), urls(number))).collect()
}

fn members(text: &str) -> Vec<Member> {
    let member = |text: &str| Member {
        id: NodeId(number(text.split_once('@').map_or(text, |(_, id)| id))),
        name: if text.contains('?') { String::new() } else { format!("m{}", number(text)) },
        peer_urls: urls(number(text)),
        client_urls: if text.contains('*') { urls(number(text)) } else { Vec::new() },
        learner: text.contains('~'),
    };
    text.split(',').map(member).collect()
}

/// Returns the id of the cluster that members 1 to 3 would bootstrap.
fn cluster() -> ClusterId {
    Roster::initial(&list("1,2,3"), "token").unwrap().initial_cluster_id()
}

fn empty(number: u64, listed: &str) -> Empty {
    Empty {
        name: format!("m{number}"),
        list: list(listed),
        id: NEWCOMER_ID,
        listened: true,
        ..Empty::default()
    }
}

fn reports(text: &str) -> Reports {
    let report = |text: &str| {
        let (peer, parts) = (number(text), text[2..].split('/').collect::<Vec<_>>());
        let listed = parts.get(2).copied().unwrap_or("1,2,3");
        let managed = |change: fn(&mut Managed)| {
            let mut managed = Managed { id: NodeId(peer), list: list(listed), ..Managed::default() };
            change(&mut managed);
            let members = members(parts[1]);
            let established = members.iter().any(Member::has_published);
            Report::Running(Running { cluster: cluster(), members, established, managed: Some(managed) })
        };
        let report = match parts[0] {
            "down" => return (urls(peer), None),
            "empty" => Report::Empty(empty(peer, listed)),
            "early" => Report::Empty(Empty { listened: false, ..empty(peer, listed) }),
            "keeps" => Report::Empty(Empty { keeps_removed_data: true, ..empty(peer, listed) }),
            "applies" => Report::Empty(Empty { joins: Some(cluster()), ..empty(peer, listed) }),
            "etcd" => Report::unmanaged(cluster(), members(parts[1])),
            "other" => Report::unmanaged(ClusterId(7), members(parts[1])),
            "runs" => managed(|_| {}),
            "dropped3" => managed(|managed| managed.dropped = [NodeId(3)].into()),
            "removed" => managed(|managed| (managed.leads, managed.caller_removed) = (true, true)),
            other => panic!("{other} is no kind of report"),
        };
        (urls(peer), Some(report))
    };
    text.split_whitespace().map(report).collect()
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
        // Members without managed membership.
        (3, "1,2,3", "1=etcd/1*,2*,3* 2=etcd/1*,2*,3*", "removes 3"),
        (3, "1,2,3", "1=etcd/1*,2* 2=etcd/1*,2*", "adds itself"),
        (3, "1,2,3", "1=etcd/1*,2*,3?~ 2=etcd/1*,2*,3?~", "joins 3"),
        (3, "1,2,3", "1=etcd/1*,2*,3 2=etcd/1*,2*,3", "bootstraps with 3"),
        (3, "1,2,3", "1=etcd/1*,2*,3* 2=runs/1*,2*,3*", "applies"),
    ] {
        let newcomer = Newcomer { state: empty(me, listed), token: "token".into(), may_bootstrap: true };
        let decided = match newcomer.decide(&reports(round)) {
            Decision::Bootstrap(list) => format!("bootstraps with {}", list.len()),
            Decision::Join(list) => format!("joins {}", list.len()),
            Decision::Apply(_) => "applies".into(),
            Decision::RemoveAsClient(id) => format!("removes {id}"),
            Decision::AddAsClient(_) => "adds itself".into(),
            Decision::Wait(why) => why,
        };
        assert!(decided.contains(expected), "m{me} of {listed} after {round}: {decided}");
    }
    assert!(Newcomer::needs_new_id(&reports("1=removed/1* 2=down")));
    assert!(!Newcomer::needs_new_id(&reports("1=runs/1* 2=etcd/1*")));
    let told = Newcomer { state: empty(1, "1"), token: "token".into(), may_bootstrap: false };
    assert!(matches!(told.decide(&Reports::new()), Decision::Wait(why) if why.contains("is existing")));
}

/// Returns the reconciler and local state of member `me`, which knows the members `known` and runs with the
/// `--initial-cluster` list `listed`. `before` is the list of its previous run, or empty if that run had none.
fn running(me: u64, known: &str, before: &str, listed: &str) -> (Reconciler, Local) {
    let (id, members) = (NodeId(me), members(known));
    let local =
        Local { id, cluster: cluster(), members, confirmed: true, learners_max: 1, ..Local::default() };
    let recorded = (!before.is_empty()).then(|| {
        let mut earlier = Reconciler::new(list(before), Some(BTreeSet::new()));
        earlier.observe(&local);
        earlier.listed().clone()
    });
    let mut reconciler = Reconciler::new(list(listed), recorded);
    reconciler.observe(&local);
    (reconciler, local)
}

fn describe(step: Step) -> String {
    match step {
        Step::Add(member) => format!("adds {} as a learner: {}", member.id, member.learner),
        Step::Remove(id, _) => format!("removes {id}"),
        other => format!("{other:?}"),
    }
}

#[test]
fn running_member_adds_removes_or_waits_based_on_peer_reports() {
    let (three, four, five) = ("1*,2*,3*", "1*,2*,3*,4*", "1*,2*,3*,4*,5*");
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
        // Joins and replacements.
        (three, "1,2,3", "2=runs/1 4=applies//1,2,3,4", "adds 9 as a learner: true", "adds 9"),
        (three, "1,2,3", "2=runs/1 3=empty", "Idle", "Idle"),
        (three, "1,2,3", "2=runs/1 3=applies", "removes 3", "removes 3"),
        (three, "1,2,3", "2=applies 3=applies", "data lost: m2, m3", "force-new-cluster"),
        ("1*,2*,3?", "1,2,3", "2=runs/1 3=applies", "Idle", "Idle"),
        ("1*,2*,3?~", "1,2,3", "2=runs/1 3=applies", "removes 3", "removes 3"),
        ("1*,2*,3?~@9", "1,2,3", "2=runs/1 3=applies", "Idle", "Idle"),
        ("1*,2*~", "1,2,3", "2=runs/1 3=applies", "--max-learners", "--max-learners"),
        ("1*,2*~", "1,2,3", "3=applies", "--max-learners", "removes 2"),
        // Steps that concern this member itself.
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
fn only_urls_of_replicas_in_the_same_stateful_set_are_expected() {
    let list = List::from([("db-0".to_owned(), vec!["https://db-0.db.team1.svc:2380".to_owned()])]);
    for (url, expected) in [
        ("https://db-0.db.team1.svc:2380", true),
        ("https://db-12.db.team1.svc:2380", true),
        ("https://db-1.db.team2.svc:2380", false),
        ("http://db-1.db.team1.svc:2380", false),
        ("https://db-x.db.team1.svc:2380", false),
        ("https://elsewhere.test:2380", false),
        ("", false),
    ] {
        assert_eq!(is_expected(&list, &[url.into()]), expected, "{url}");
    }
}
