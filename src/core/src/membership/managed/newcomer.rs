//! Decides what a process without data does under managed membership: bootstrap a cluster, join one, or wait.
//! `server::managed` supplies the peers' reports and carries out the decision.

use std::collections::BTreeSet;

use super::report::{
    Empty, List, Report, Reports, Urls, empty_peers, explain_no_quorum, has_quorum, has_reported, report_of,
    running_in, running_peers, share_url, urls_of, voters,
};
use crate::{
    membership::{Member, Roster},
    types::{ClusterId, NodeId},
};

/// How long a process without data must listen for probes from members that are not on its list before a cluster may be
/// bootstrapped with it, in milliseconds. A running member probes a missing peer at least once a second.
pub const LISTEN_MS: u64 = 2_000;

/// A process that has no data yet, and must decide whether to bootstrap a cluster or join one.
#[derive(Clone, Debug)]
pub struct Newcomer {
    /// The state that the process reports when a peer probes it.
    pub state: Empty,
    /// The value of `--initial-cluster-token`.
    pub token: String,
    /// Whether the process may bootstrap a cluster. False if `--initial-cluster-state` is `existing`.
    pub may_bootstrap: bool,
}

/// What a process without data does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Bootstrap a cluster with these initial members, which include this process.
    Bootstrap(List),
    /// Join the existing cluster of these members, as the member that has this process's peer URLs.
    Join(List),
    /// Report to probing peers that this process wants to be added to this cluster, so that a running member adds it.
    Apply(ClusterId),
    /// Remove this old member, which the process replaces, through the client API. Used when no responding voter has
    /// managed membership.
    RemoveAsClient(NodeId),
    /// Add a learner with these peer URLs through the client API. Used when no responding voter has managed membership.
    AddAsClient(Urls),
    /// No action is safe yet. The message says why, and what the operator can do.
    Wait(String),
}

impl Newcomer {
    /// Returns this process's peer URLs from `--initial-cluster`, or an empty list if its name is not there.
    pub fn peer_urls(&self) -> Urls {
        self.state.list.get(&self.state.name).cloned().unwrap_or_default()
    }

    /// Returns the peer URLs to probe: those in this process's `--initial-cluster` and those named in `reports`, except
    /// its own.
    pub fn targets(&self, reports: &Reports) -> BTreeSet<Urls> {
        let lists = empty_peers(reports).map(|(_, other)| &other.list).chain([&self.state.list]);
        let members = running_peers(reports).flat_map(|(_, other)| &other.members).map(urls_of);
        let own = self.peer_urls();
        lists.flat_map(List::values).cloned().chain(members).filter(|urls| !share_url(urls, &own)).collect()
    }

    /// Whether a peer reports this process's id as removed: it was added and removed again before it could start. A
    /// removed id can never be added again.
    pub fn needs_new_id(reports: &Reports) -> bool {
        running_peers(reports).any(|(_, other)| other.has_removed_caller())
    }

    /// Decides what the process does next. `reports` are from one round of probes, sent to [`Self::targets`] and to the
    /// processes that recently probed this one.
    pub fn decide(&self, reports: &Reports) -> Decision {
        if self.peer_urls().is_empty() {
            return Decision::Wait(format!("{} is not in --initial-cluster: add it there", self.state.name));
        }
        let established = running_peers(reports).filter(|(_, other)| other.established);
        let clusters: BTreeSet<ClusterId> = established.map(|(_, other)| other.cluster).collect();
        match clusters.first() {
            None => match self.bootstrap(reports) {
                Ok(initial_members) => Decision::Bootstrap(initial_members),
                Err(why) => Decision::Wait(why),
            },
            Some(cluster) if clusters.len() == 1 => self.join(*cluster, reports),
            Some(_) => {
                let peers: Vec<_> = running_peers(reports)
                    .map(|(urls, other)| format!("{} in {}", urls.join(","), other.cluster))
                    .collect();
                Decision::Wait(format!(
                    "the peers belong to different clusters ({}): find out which has the right data, stop the members \
                     of the other, and move their data directories aside",
                    peers.join(", ")
                ))
            }
        }
    }

    /// Returns the comma-separated peer URLs of each known process that has sent no report.
    fn unreachable(&self, reports: &Reports) -> Vec<String> {
        let mut known = self.targets(reports);
        known.extend(reports.keys().cloned());
        known.iter().filter(|urls| !has_reported(reports, urls)).map(|urls| urls.join(",")).collect()
    }

    /// Returns the initial members of a new cluster, or why none may be bootstrapped. Called only if no report shows a
    /// cluster that has had a leader.
    fn bootstrap(&self, reports: &Reports) -> Result<List, String> {
        let unreachable = self.unreachable(reports);
        if !unreachable.is_empty() {
            return Err(format!(
                "cannot reach {}, which may hold the data of a cluster. A new cluster starts only when all members \
                 have reported that they have none: start them, and check DNS, the network and the peer certificates",
                unreachable.join(", ")
            ));
        }

        let processes: Vec<&Empty> =
            empty_peers(reports).map(|(_, other)| other).chain([&self.state]).collect();
        if let Some(keeper) = processes.iter().find(|process| process.keeps_removed_data) {
            return Err(format!(
                "no member has data, but {} keeps the data of a removed member, under removed-* in its data \
                 directory. To recover from it, stop that process, run `kontiki utl backup --data-dir DIR/removed-N --backup-dir NEW`, \
                 and start it on NEW. To start an empty cluster, move those directories away",
                keeper.name
            ));
        }
        if !self.may_bootstrap {
            return Err("no member has data, and --initial-cluster-state is existing. Restore a backup, or drop that \
                        flag to start an empty cluster"
                .into());
        }

        // A running peer has bootstrapped already, so its initial members count, whatever the lists say.
        if let Some((urls, first)) = running_peers(reports).next() {
            let initial: List =
                first.members.iter().map(|member| (member.name.clone(), urls_of(member))).collect();
            if running_peers(reports).all(|(_, other)| self.is_initial_member(&initial, other.cluster)) {
                return Ok(initial);
            }
            return Err(format!(
                "{} is bootstrapping a cluster without this member, which joins it when it has a leader. If this \
                 lasts, compare --initial-cluster and --initial-cluster-token of all members",
                urls.join(",")
            ));
        }

        if !processes.iter().all(|process| process.listened) {
            return Err("listening for the members of an existing cluster".into());
        }
        self.agreed_list(&processes)
    }

    /// Returns the `--initial-cluster` with which `processes`, which have no data and include this one, bootstrap a
    /// cluster. Fails if their lists contradict each other, or if this process is not an initial member.
    fn agreed_list(&self, processes: &[&Empty]) -> Result<List, String> {
        // While the operator grows or shrinks the list, all processes agree on the shortest version. The other members
        // join later.
        let shortest = processes
            .iter()
            .map(|process| &process.list)
            .min_by_key(|list| list.len())
            .unwrap_or(&self.state.list);
        for other in processes {
            let includes_shortest = shortest.iter().all(|(name, urls)| other.list.get(name) == Some(urls));
            if !includes_shortest {
                return Err(format!(
                    "the --initial-cluster of {} contradicts that of another member: restart them with the same \
                 value",
                    other.name
                ));
            }
        }
        if !shortest.contains_key(&self.state.name) {
            return Err(
                "waiting for the members with a shorter --initial-cluster to bootstrap the cluster".into()
            );
        }
        Ok(shortest.clone())
    }

    /// Whether bootstrapping with `initial` makes this process a member of `cluster`.
    fn is_initial_member(&self, initial: &List, cluster: ClusterId) -> bool {
        initial.get(&self.state.name) == Some(&self.peer_urls())
            && Roster::initial(initial, &self.token)
                .is_ok_and(|roster| roster.initial_cluster_id() == cluster)
    }

    fn join(&self, cluster: ClusterId, reports: &Reports) -> Decision {
        // The leader's member list is the newest. Without a leader, the longest list includes a member that was just
        // added.
        let newest =
            running_in(reports, cluster).max_by_key(|(_, peer)| (peer.is_leader(), peer.members.len()));
        let members: &[Member] = match newest {
            Some((_, peer)) => &peer.members,
            None => &[],
        };
        if members.is_empty() {
            return Decision::Wait(
                "the reachable members do not know their cluster yet: start the others".into(),
            );
        }

        let own_urls = self.peer_urls();
        let responds = |member: &Member| report_of(reports, cluster, member).is_some();
        let is_managed = voters(members)
            .filter_map(|voter| report_of(reports, cluster, voter))
            .any(|peer| peer.managed.is_some());
        let records = records_at(&own_urls, members, cluster, reports);
        let own_entry = members.iter().find(|member| urls_of(member) == own_urls);

        if let Some(entry) = own_entry {
            let never_started =
                records.iter().all(|member| member.id == records[0].id && !member.is_started());
            // A voter that never started was added by hand, and there may be no quorum to remove it.
            let may_take_id = entry.id == self.state.id || !entry.learner || !is_managed;
            let other_voters = voters(members).filter(|member| member.id != entry.id);
            if never_started && may_take_id && has_quorum(other_voters, responds) {
                return Decision::Join(self.list_for_joining(members, entry.id));
            }
        }
        if !has_quorum(voters(members), responds) {
            return Decision::Wait(self.explain_no_quorum(members, reports, responds));
        }
        if is_managed {
            return Decision::Apply(cluster);
        }

        // An initial member that starts late needs no membership change, and so no credentials.
        let is_late =
            own_entry.is_some_and(Member::is_started) && !records.iter().any(|member| member.has_published());
        if is_late
            && self.is_initial_member(&self.state.list, cluster)
            && self.unreachable(reports).is_empty()
        {
            return Decision::Bootstrap(self.state.list.clone());
        }

        for member in members {
            let has_moved_here = member.name == self.state.name && !responds(member);
            if share_url(&member.peer_urls, &own_urls) || has_moved_here {
                return Decision::RemoveAsClient(member.id);
            }
        }
        Decision::AddAsClient(own_urls)
    }

    /// Returns `members` as the `--initial-cluster` with which this process joins as the member `own_id`. The other
    /// members get generated names, which are unique even if their own are empty or equal.
    fn list_for_joining(&self, members: &[Member], own_id: NodeId) -> List {
        let mut list = List::new();
        for member in members {
            let name = if member.id == own_id {
                self.state.name.clone()
            } else {
                format!("{}/{}", self.state.name, member.id)
            };
            list.insert(name, urls_of(member));
        }
        list
    }

    fn explain_no_quorum(
        &self,
        members: &[Member],
        reports: &Reports,
        responds: impl Fn(&Member) -> bool,
    ) -> String {
        let mut reports = reports.clone();
        reports.insert(self.peer_urls(), Some(Report::Empty(self.state.clone())));
        explain_no_quorum(&self.state.list, members, &reports, responds)
    }
}

/// Returns every record of a member at `urls` in the member lists that the running peers of `cluster` have reported.
/// `members` is the newest of those lists.
fn records_at<'r>(
    urls: &Urls,
    members: &[Member],
    cluster: ClusterId,
    reports: &'r Reports,
) -> Vec<&'r Member> {
    let mut records = Vec::new();
    for (_, peer) in running_in(reports, cluster) {
        // A forced member does not remove a peer that it never knew, so that peer's member list stays outdated forever.
        // Ignore it.
        if let Some(managed) = &peer.managed
            && !members.iter().any(|member| member.id == managed.id)
        {
            continue;
        }
        records.extend(peer.members.iter().filter(|member| share_url(&member.peer_urls, urls)));
    }
    records
}
