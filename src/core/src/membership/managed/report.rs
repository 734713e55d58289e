//! The probes and reports that processes exchange under managed membership, and the rules for matching a cluster member
//! with an entry of `--initial-cluster`. All decisions in this folder are based on them.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    membership::{Member, quorum::majority},
    types::{ClusterId, NodeId},
};

/// The peer URLs of one process, sorted.
pub type Urls = Vec<String>;

/// The members that a cluster should have, as given by `--initial-cluster`: the peer URLs for each name.
pub type List = BTreeMap<String, Urls>;

/// The reports from one round of probes, keyed by peer URLs. `None` marks a process that was unreachable.
pub type Reports = BTreeMap<Urls, Option<Report>>;

/// A request for a [`Report`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// The caller's peer URLs, at which the receiver can probe it back.
    pub peer_urls: Urls,
    /// The caller's member id or, if it has no data, the id that it generated for joining.
    pub id: NodeId,
}

/// A process's response to a [`Probe`]: whether it has data, and what it knows about the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The process has no data.
    Empty(Empty),
    /// The process runs a cluster member.
    Running(Running),
}

/// The report of a process that has no data yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Empty {
    /// The member name of the process (`--name`).
    pub name: String,
    /// The members in the process's `--initial-cluster`.
    pub list: List,
    /// The member id that the process generated for joining a cluster.
    pub id: NodeId,
    /// The cluster to which the process wants to be added, if any.
    pub joins: Option<ClusterId>,
    /// Whether the process has listened for at least `LISTEN_MS` for probes from members outside its
    /// `--initial-cluster`.
    pub listened: bool,
    /// Whether the process still has the data of a removed member, which proves that a cluster has existed.
    pub keeps_removed_data: bool,
}

/// The report of a process that runs a cluster member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Running {
    /// The id of the reporting member's cluster.
    pub cluster: ClusterId,
    /// The cluster's members as the reporting member knows them. Empty if it has just joined.
    pub members: Vec<Member>,
    /// Whether the reporting member has seen evidence that its cluster has ever had a leader.
    pub established: bool,
    /// The part of the report that is specific to managed membership, or `None` if the server does not use it.
    pub managed: Option<Managed>,
}

/// The part of a running member's report that only a member with managed membership sends.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Managed {
    /// The id of the reporting member.
    pub id: NodeId,
    /// The members in the reporting member's `--initial-cluster`.
    pub list: List,
    /// Whether the reporting member is the leader.
    pub leads: bool,
    /// The members that were in an earlier `--initial-cluster` of the reporting member, and are not in its current one.
    pub dropped: BTreeSet<NodeId>,
    /// Whether the reporting member has applied the removal of the member that sent the probe.
    pub caller_removed: bool,
}

impl Running {
    /// Whether the reporting member is known to be the leader. Only members with managed membership report that.
    pub(super) fn is_leader(&self) -> bool {
        self.managed.as_ref().is_some_and(|managed| managed.leads)
    }

    /// Whether the reporting member is known to have applied the removal of the member that sent the probe.
    pub(super) fn has_removed_caller(&self) -> bool {
        self.managed.as_ref().is_some_and(|managed| managed.caller_removed)
    }
}

impl Report {
    /// Builds the report for a server without managed membership, such as etcd, which reveals only its cluster id and
    /// members.
    pub fn unmanaged(cluster: ClusterId, members: Vec<Member>) -> Self {
        let established = members.is_empty() || members.iter().any(Member::has_published);
        Self::Running(Running { cluster, members, established, managed: None })
    }
}

pub(super) fn urls_of(member: &Member) -> Urls {
    let mut urls = member.peer_urls.clone();
    urls.sort();
    urls
}

/// Returns the members that vote.
pub(super) fn voters(members: &[Member]) -> impl Iterator<Item = &Member> {
    members.iter().filter(|member| !member.learner)
}

/// Whether the process at `urls` has responded to its probe.
pub(super) fn has_reported(reports: &Reports, urls: &Urls) -> bool {
    matches!(reports.get(urls), Some(Some(_)))
}

/// Whether the process at `member`'s URLs has reported that it has no data.
fn has_lost_data(reports: &Reports, member: &Member) -> bool {
    matches!(reports.get(&urls_of(member)), Some(Some(Report::Empty(_))))
}

pub(super) fn running_peers(reports: &Reports) -> impl Iterator<Item = (&Urls, &Running)> {
    reports.iter().filter_map(|(urls, report)| match report {
        Some(Report::Running(running)) => Some((urls, running)),
        Some(Report::Empty(_)) | None => None,
    })
}

pub(super) fn running_in(reports: &Reports, cluster: ClusterId) -> impl Iterator<Item = (&Urls, &Running)> {
    running_peers(reports).filter(move |(_, peer)| peer.cluster == cluster)
}

pub(super) fn empty_peers(reports: &Reports) -> impl Iterator<Item = (&Urls, &Empty)> {
    reports.iter().filter_map(|(urls, report)| match report {
        Some(Report::Empty(empty)) => Some((urls, empty)),
        Some(Report::Running(_)) | None => None,
    })
}

/// Returns the report that `member` sent. Returns `None` if there is none, or if a different process responded at the
/// member's URLs.
pub(super) fn report_of<'a>(
    reports: &'a Reports,
    cluster: ClusterId,
    member: &Member,
) -> Option<&'a Running> {
    let Some(Some(Report::Running(running))) = reports.get(&urls_of(member)) else { return None };
    // A server without managed membership does not report its id.
    let is_same_member = running.managed.as_ref().is_none_or(|managed| managed.id == member.id);
    if is_same_member && running.cluster == cluster { Some(running) } else { None }
}

pub(super) fn share_url(these: &[String], those: &[String]) -> bool {
    these.iter().any(|url| those.contains(url))
}

/// Whether `list` contains `member`. A matching name or one matching URL is enough, because URLs change when a cluster
/// moves to TLS.
pub(super) fn is_listed(list: &List, member: &Member) -> bool {
    list.contains_key(&member.name) || list.values().any(|urls| share_url(urls, &member.peer_urls))
}

/// Whether a process at `urls` is on `list`, or could be after a scale-up: each of its URLs equals a listed one except
/// for the port and one number in the host. Other processes are never probed back or added.
pub fn is_expected(list: &List, urls: &[String]) -> bool {
    fn host(url: &str) -> &str {
        url.rsplit_once(':').map_or(url, |(host, _)| host)
    }
    if urls.is_empty() {
        return false;
    }
    urls.iter().all(|url| list.values().flatten().any(|listed| is_numbered_like(host(url), host(listed))))
}

/// Whether `member` looks like another replica of the members on `list`, with a name and URLs that differ only in a
/// number. Other members were added by hand, and are never removed merely for being unlisted.
pub(super) fn is_replica(list: &List, member: &Member) -> bool {
    let named_alike = member.name.is_empty() || list.keys().any(|name| is_numbered_like(name, &member.name));
    named_alike && is_expected(list, &member.peer_urls)
}

/// Whether two strings are equal except for at most one run of digits, as `etcd-1` and `etcd-12` are.
fn is_numbered_like(one: &str, other: &str) -> bool {
    fn runs(text: &str) -> Vec<&[u8]> {
        text.as_bytes().chunk_by(|a, b| a.is_ascii_digit() == b.is_ascii_digit()).collect()
    }
    let one = runs(one);
    let other = runs(other);
    let different: Vec<_> = one.iter().zip(&other).filter(|(a, b)| a != b).collect();
    let only_numbers_differ = different.iter().all(|(a, b)| a[0].is_ascii_digit() && b[0].is_ascii_digit());
    one.len() == other.len() && different.len() <= 1 && only_numbers_differ
}

/// Whether a majority of `voters` responds.
pub(super) fn has_quorum<'a>(
    voters: impl Iterator<Item = &'a Member>,
    responds: impl Fn(&Member) -> bool,
) -> bool {
    let (up, down): (Vec<_>, Vec<_>) = voters.partition(|member| responds(member));
    up.len() >= majority(up.len() + down.len())
}

/// Says why a cluster has no quorum, and what the operator can do.
pub(super) fn explain_no_quorum(
    list: &List,
    members: &[Member],
    reports: &Reports,
    responds: impl Fn(&Member) -> bool,
) -> String {
    let (up, down): (Vec<_>, Vec<_>) = voters(members).partition(|member| responds(member));
    let (lost, unreachable): (Vec<_>, Vec<_>) =
        down.into_iter().partition(|member| has_lost_data(reports, member));

    let mut text =
        format!("the cluster has no quorum: {} of {} voters are running", up.len(), voters(members).count());
    for (what, members) in [("with data", &up), ("data lost", &lost), ("unreachable", &unreachable)] {
        let names: Vec<_> = members.iter().map(|member| label(member)).collect();
        if !names.is_empty() {
            text += &format!("; {what}: {}", names.join(", "));
        }
    }

    text += ". Do not delete any volume: it may hold the only copy. ";
    text += if !has_quorum(voters(members), |member| !has_lost_data(reports, member)) {
        "Put the lost volumes back. If they are gone, "
    } else if unreachable.iter().any(|member| !is_listed(list, member)) {
        "The cluster was scaled down by too many members at once: scale it up again, with the old volumes. \
         If they are gone, "
    } else {
        "Start the unreachable members. If they are gone for good, "
    };
    text + "run `kontiki utl force-new-cluster --data-dir DIR` at a member with data. It refuses if a running member has a newer log"
}

/// A member's name, or its URLs if it has none yet.
pub(super) fn label(member: &Member) -> String {
    if member.name.is_empty() { member.peer_urls.join(",") } else { member.name.clone() }
}
