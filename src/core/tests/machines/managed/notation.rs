//! A short notation for lists, members and reports.
//!
//! An `--initial-cluster` list is written `1,2,3`. A set of members is written the same way, with optional marks after
//! a number: `*` has published its client URLs, `~` is a learner, `?` has no name yet, and `@9` has the id 9.
//!
//! The peers' reports in one round are separated by spaces. Each is `PEER=KIND/MEMBERS/LIST`, where the list defaults
//! to `1,2,3`.
//!
//! | kind | the peer |
//! |---|---|
//! | `down` | does not respond |
//! | `empty` | has no data |
//! | `early` | has no data, and still listens for an existing cluster |
//! | `keeps` | has only the data of a removed member |
//! | `applies` | has no data, and applies to join the cluster |
//! | `etcd` | is a member without managed membership |
//! | `other` | is such a member of another cluster |
//! | `runs`, `leads` | is a managed follower, or the leader |
//! | `knows_removed`, `removed` | is a follower, or the leader, that has removed the caller |
//! | `as8` | runs with the member id 8 |
//! | `dropped3` | has had member 3 taken off its list |

use std::collections::BTreeSet;

use kontiki_core::{
    membership::{
        Member, Roster,
        managed::{Empty, List, Local, Managed, Reconciler, Report, Reports, Running},
    },
    types::{ClusterId, NodeId},
};

/// The member id that every process without data has chosen for itself in these tests.
pub const NEWCOMER_ID: NodeId = NodeId(9);

pub fn urls(number: u64) -> Vec<String> {
    vec![format!("http://m{number}.set:2380")]
}

fn number(text: &str) -> u64 {
    text[..1].parse().expect("it begins with a digit")
}

pub fn list(text: &str) -> List {
    text.split(',').map(number).map(|number| (format!("m{number}"), urls(number))).collect()
}

pub fn members(text: &str) -> Vec<Member> {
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
pub fn cluster() -> ClusterId {
    Roster::initial(&list("1,2,3"), "token").expect("the members differ").initial_cluster_id()
}

pub fn empty(number: u64, listed: &str) -> Empty {
    Empty {
        name: format!("m{number}"),
        list: list(listed),
        id: NEWCOMER_ID,
        listened: true,
        ..Empty::default()
    }
}

pub fn reports(text: &str) -> Reports {
    let report = |text: &str| {
        let peer = number(text);
        let parts: Vec<_> = text[2..].split('/').collect();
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
            "leads" => managed(|managed| managed.leads = true),
            "knows_removed" => managed(|managed| managed.caller_removed = true),
            "as8" => managed(|managed| managed.id = NodeId(8)),
            "dropped3" => managed(|managed| managed.dropped = [NodeId(3)].into()),
            "removed" => managed(|managed| {
                managed.leads = true;
                managed.caller_removed = true;
            }),
            other => panic!("{other} is no kind of report"),
        };
        (urls(peer), Some(report))
    };
    text.split_whitespace().map(report).collect()
}

/// Returns the reconciler and local state of member `me`, which knows the members `known` and runs with the
/// `--initial-cluster` list `listed`. `before` is the list of its previous run, or empty if that run had none.
pub fn running(me: u64, known: &str, before: &str, listed: &str) -> (Reconciler, Local) {
    let id = NodeId(me);
    let members = members(known);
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
