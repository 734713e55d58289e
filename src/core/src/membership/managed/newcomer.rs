//! Decides what a process without data does under managed membership: bootstrap a cluster, join one, or wait.
//! `server::managed` supplies the peers' reports and carries out the decision.

use std::collections::BTreeSet;

use super::report::{
    Empty, List, Report, Reports, Urls, empty, explain_no_quorum, has_quorum, overlap, report_of, running,
    running_in, urls_of,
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
        let lists = empty(reports).map(|(_, other)| &other.list).chain([&self.state.list]);
        let members = running(reports).flat_map(|(_, other)| &other.members).map(urls_of);
        let own = self.peer_urls();
        lists.flat_map(List::values).cloned().chain(members).filter(|urls| !overlap(urls, &own)).collect()
    }

    /// Whether a peer reports this process's id as removed: it was added and removed again before it could start. A
    /// removed id can never be added again.
    pub fn needs_new_id(reports: &Reports) -> bool {
        running(reports).any(|(_, other)| other.managed.as_ref().is_some_and(|other| other.caller_removed))
    }

    /// Decides what the process does next. `reports` are from one round of probes, sent to [`Self::targets`] and to the
    /// processes that recently probed this one.
    pub fn decide(&self, reports: &Reports) -> Decision {
        if self.peer_urls().is_empty() {
            return Decision::Wait(format!("{} is not in --initial-cluster: add it there", self.state.name));
        }
        let established = running(reports).filter(|(_, other)| other.established);
        let clusters: BTreeSet<ClusterId> = established.map(|(_, other)| other.cluster).collect();
        match clusters.first() {
            None => self.bootstrap(reports).map_or_else(Decision::Wait, Decision::Bootstrap),
            Some(cluster) if clusters.len() == 1 => self.join(*cluster, reports),
            Some(_) => {
                let each =
                    running(reports).map(|(urls, other)| format!("{} in {}", urls.join(","), other.cluster));
                Decision::Wait(format!(
                    "the peers belong to different clusters ({}): find out which has the right data, stop the members \
                     of the other, and move their data directories aside",
                    each.collect::<Vec<_>>().join(", ")
                ))
            }
        }
    }

    /// Returns the comma-separated peer URLs of each known process that has sent no report.
    fn unreachable(&self, reports: &Reports) -> Vec<String> {
        let known: BTreeSet<Urls> =
            self.targets(reports).into_iter().chain(reports.keys().cloned()).collect();
        let silent = known.into_iter().filter(|urls| !matches!(reports.get(urls), Some(Some(_))));
        silent.map(|urls| urls.join(",")).collect()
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
        let all: Vec<&Empty> = empty(reports).map(|(_, other)| other).chain([&self.state]).collect();
        if let Some(keeper) = all.iter().find(|process| process.keeps_removed_data) {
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
        if let Some((urls, first)) = running(reports).next() {
            let initial: List = first.members.iter().map(|m| (m.name.clone(), urls_of(m))).collect();
            if running(reports).all(|(_, other)| self.is_initial_member(&initial, other.cluster)) {
                return Ok(initial);
            }
            return Err(format!(
                "{} is bootstrapping a cluster without this member, which joins it when it has a leader. If this \
                 lasts, compare --initial-cluster and --initial-cluster-token of all members",
                urls.join(",")
            ));
        }
        if !all.iter().all(|process| process.listened) {
            return Err("listening for the members of an existing cluster".into());
        }
        // While the operator grows or shrinks the list, all processes agree on the shortest version. The other members
        // join later.
        let shortest = all.iter().map(|process| &process.list).min_by_key(|list| list.len());
        let shortest = shortest.unwrap_or(&self.state.list);
        let includes = |list: &List| shortest.iter().all(|(name, urls)| list.get(name) == Some(urls));
        if let Some(other) = all.iter().find(|process| !includes(&process.list)) {
            return Err(format!(
                "the --initial-cluster of {} contradicts that of another member: restart them with the same \
                 value",
                other.name
            ));
        }
        match shortest.contains_key(&self.state.name) {
            true => Ok(shortest.clone()),
            false => {
                Err("waiting for the members with a shorter --initial-cluster to bootstrap the cluster"
                    .into())
            }
        }
    }

    /// Whether bootstrapping with `initial` makes this process a member of `cluster`.
    fn is_initial_member(&self, initial: &List, cluster: ClusterId) -> bool {
        initial.get(&self.state.name) == Some(&self.peer_urls())
            && Roster::initial(initial, &self.token)
                .is_ok_and(|roster| roster.initial_cluster_id() == cluster)
    }

    fn join(&self, cluster: ClusterId, reports: &Reports) -> Decision {
        let own = self.peer_urls();
        let peers = || running_in(reports, cluster).map(|(_, other)| other);
        // The leader's member list is the newest. Without a leader, the longest list includes a member that was just
        // added.
        let newest = peers()
            .max_by_key(|other| (other.managed.as_ref().is_some_and(|m| m.leads), other.members.len()));
        let members = newest.map_or(&[][..], |other| &other.members);
        if members.is_empty() {
            return Decision::Wait(
                "the reachable members do not know their cluster yet: start the others".into(),
            );
        }
        let voters = || members.iter().filter(|member| !member.learner);
        let responds = |member: &Member| report_of(reports, cluster, member).is_some();
        let managed =
            voters().any(|m| report_of(reports, cluster, m).is_some_and(|other| other.managed.is_some()));
        // A forced member does not remove a peer that it never knew, so that peer's member list stays outdated forever.
        // Ignore it.
        let is_member = |id| members.iter().any(|member| member.id == id);
        let here: Vec<&Member> = peers()
            .filter(|other| other.managed.as_ref().is_none_or(|other| is_member(other.id)))
            .flat_map(|other| &other.members)
            .filter(|member| overlap(&member.peer_urls, &own))
            .collect();
        let unstarted = here.iter().all(|member| member.id == here[0].id && !member.is_started());
        let entry = members.iter().find(|member| urls_of(member) == own);
        // A voter that never started was added by hand, and there may be no quorum to remove it.
        let mine =
            entry.filter(|entry| unstarted && (entry.id == self.state.id || !entry.learner || !managed));
        if let Some(mine) = mine
            && has_quorum(voters().filter(|member| member.id != mine.id), responds)
        {
            let name = |member: &Member| match member.id == mine.id {
                true => self.state.name.clone(),
                false => format!("{}/{}", self.state.name, member.id),
            };
            return Decision::Join(members.iter().map(|member| (name(member), urls_of(member))).collect());
        }
        if !has_quorum(voters(), responds) {
            return Decision::Wait(self.explain_no_quorum(members, reports, responds));
        }
        if managed {
            return Decision::Apply(cluster);
        }
        // An initial member that starts late needs no membership change, and so no credentials.
        let late = entry.is_some_and(Member::is_started) && !here.iter().any(|member| member.has_published());
        if late && self.is_initial_member(&self.state.list, cluster) && self.unreachable(reports).is_empty() {
            return Decision::Bootstrap(self.state.list.clone());
        }
        let precedes =
            |m: &&Member| overlap(&m.peer_urls, &own) || (m.name == self.state.name && !responds(m));
        members
            .iter()
            .find(precedes)
            .map_or(Decision::AddAsClient(own.clone()), |old| Decision::RemoveAsClient(old.id))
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
