//! Decides how a running member changes the cluster's membership to match its `--initial-cluster` list, one change at a
//! time. `server::managed` supplies the peers' reports and carries out each decision.

use std::collections::{BTreeMap, BTreeSet};

use super::report::{
    List, Managed, Reports, Urls, empty_peers, explain_no_quorum, has_quorum, is_expected, is_listed,
    is_replica, label, report_of, running_in, share_url, urls_of, voters,
};
use crate::{
    membership::Member,
    types::{ClusterId, Instant, NodeId},
};

/// How long an unlisted member must be unreachable before it is removed without evidence that the operator took it off
/// `--initial-cluster`, in milliseconds. It also applies to an unreachable learner that blocks another member from
/// joining.
pub const UNREACHABLE_MS: u64 = 15_000;

/// How long leaders must keep reporting this member's removal before it stops and moves its data aside, in
/// milliseconds. Until a quorum of the other members has learned of the removal, they may need its vote.
const REMOVED_MS: u64 = 3_000;

/// A running member's own view of the cluster. It is captured before the peers are probed, so that no report predates a
/// member that it lists.
#[derive(Clone, Debug, Default)]
pub struct Local {
    /// The local member's id.
    pub id: NodeId,
    /// The id of the local member's cluster.
    pub cluster: ClusterId,
    /// The cluster's members, as of the local member's applied index.
    pub members: Vec<Member>,
    /// Whether a linearizable read has just confirmed that `members` is up to date.
    pub confirmed: bool,
    /// The peers to which the local member has a Raft connection.
    pub connected: BTreeSet<NodeId>,
    /// How many learners the cluster may have.
    pub learners_max: usize,
}

/// What a running member does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// No membership change is needed or possible yet.
    Idle,
    /// Propose adding this member as a learner.
    Add(Member),
    /// Propose removing this member. The string is the reason.
    Remove(NodeId, &'static str),
    /// Propose promoting the local member from learner to voter.
    Promote,
    /// The local member was removed from the cluster: stop it, and move its data aside.
    Retire,
    /// There is a problem that the member must not fix by itself. The message says what the operator can do.
    Wait(String),
}

/// A running member's decision after a round of probes: a normal [`Step`], or a reaction to a possible second cluster
/// with the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Verdict {
    Step(Step),
    /// A leader reports that this member was removed. Later probes will show whether that leader belongs to this
    /// cluster or to a second one, so the member must not start serving yet.
    InDoubt,
    /// Exit and leave the data in place, because a second cluster has removed this member. The message describes the
    /// evidence.
    Exit(String),
}

/// What a managed member does when it is told to shut down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Leave {
    /// Stop without a membership change: the member is expected to return, is already removed, or the other voters
    /// would have no quorum either way.
    Stop,
    /// Propose the member's own removal, then decide again.
    RemoveSelf,
    /// The member has applied its own removal. Keep voting until a leader among the other members has applied it, too.
    Linger,
}

/// Decides which membership changes a running member makes to match its `--initial-cluster`. It keeps the state that is
/// needed between rounds of probes.
#[derive(Clone, Debug)]
pub struct Reconciler {
    list: List,
    listed: BTreeSet<NodeId>,
    /// Whether the data directory was last used without managed membership, so that its earlier lists are unknown. It
    /// is cleared at the first decision, with a quorum, that finds no unlisted member to remove.
    adopting: bool,
    outages: BTreeMap<NodeId, Outage>,
    removed_since: Option<Instant>,
    /// Whether a linearizable read has succeeded since a leader first reported this member's removal. That shows that
    /// the leader belongs to a second cluster.
    is_removal_refuted: bool,
}

/// The time for which a member has been unreachable in each round of probes.
#[derive(Clone, Debug)]
struct Outage {
    /// The member's record during that time.
    member: Member,
    unreachable_since: Instant,
}

impl Local {
    fn me(&self) -> Option<&Member> {
        self.members.iter().find(|member| member.id == self.id)
    }

    fn voters(&self) -> impl Iterator<Item = &Member> {
        voters(&self.members)
    }

    fn responds(&self, member: &Member, reports: &Reports) -> bool {
        member.id == self.id || report_of(reports, self.cluster, member).is_some()
    }

    fn keeps_quorum_without(&self, id: NodeId, reports: &Reports) -> bool {
        has_quorum(self.voters().filter(|member| member.id != id), |member| self.responds(member, reports))
    }

    fn managed_peers<'a>(&self, reports: &'a Reports) -> impl Iterator<Item = &'a Managed> {
        running_in(reports, self.cluster).filter_map(|(_, peer)| peer.managed.as_ref())
    }

    /// Whether another member reports that it is the leader and has not removed this member.
    fn is_kept_by_leader(&self, reports: &Reports) -> bool {
        self.managed_peers(reports).any(|peer| peer.id != self.id && peer.leads && !peer.caller_removed)
    }

    fn is_removed_by_leader(&self, reports: &Reports) -> bool {
        self.managed_peers(reports).any(|peer| peer.leads && peer.caller_removed)
    }
}

impl Reconciler {
    /// Creates a reconciler for the desired members in `list`. `listed` is what [`Self::listed`] returned before the
    /// last restart, or `None` if the data directory was last used without managed membership.
    pub fn new(list: List, listed: Option<BTreeSet<NodeId>>) -> Self {
        let adopting = listed.is_none();
        let listed = listed.unwrap_or_default();
        Self {
            list,
            listed,
            adopting,
            outages: BTreeMap::new(),
            removed_since: None,
            is_removal_refuted: false,
        }
    }

    /// Returns the ids of the members that are or once were in this member's `--initial-cluster`. The caller stores
    /// them, and passes them to [`Self::new`] after a restart.
    pub fn listed(&self) -> &BTreeSet<NodeId> {
        &self.listed
    }

    /// Records the ids of the current members that are in `--initial-cluster`. If the member list is confirmed, also
    /// forgets the ids that were removed from the cluster.
    pub fn observe(&mut self, local: &Local) {
        if local.confirmed {
            self.listed.retain(|id| local.members.iter().any(|member| member.id == *id));
        }
        for member in &local.members {
            if is_listed(&self.list, member) {
                self.listed.insert(member.id);
            }
        }
    }

    /// Returns the members that the operator has taken off this member's `--initial-cluster`. The set is empty if `me`
    /// is not on that list itself.
    pub fn dropped(&self, me: NodeId, members: &[Member]) -> BTreeSet<NodeId> {
        let is_self_listed = members.iter().any(|member| member.id == me && is_listed(&self.list, member));
        if !is_self_listed {
            return BTreeSet::new();
        }
        members
            .iter()
            .filter(|member| self.listed.contains(&member.id) && !is_listed(&self.list, member))
            .map(|member| member.id)
            .collect()
    }

    /// Whether the membership needs no attention, so that probes can be skipped unless a process without data probes
    /// this member.
    pub fn is_steady(&self, local: &Local) -> bool {
        let has_running_timer = !self.outages.is_empty() || self.removed_since.is_some();
        if self.adopting || has_running_timer || local.me().is_none() {
            return false;
        }
        // As a learner, this member still has to promote itself.
        local.members.iter().all(|member| {
            let is_self_as_voter = member.id == local.id && !member.learner;
            is_self_as_voter || local.connected.contains(&member.id)
        })
    }

    /// Returns the peer URLs to probe: those of the cluster's members and those in `--initial-cluster`, except this
    /// member's own.
    pub fn targets(&self, local: &Local) -> BTreeSet<Urls> {
        let own = local.me().map(urls_of).unwrap_or_default();
        let all = local.members.iter().map(urls_of).chain(self.list.values().cloned());
        all.filter(|urls| !share_url(urls, &own)).collect()
    }

    /// Decides like [`Self::step`], but first checks for a second cluster with the same id. Of two such clusters, the
    /// one that already serves clients continues, and neither moves its data aside. `is_removed` must reflect the
    /// roster as of after the probes.
    #[doc(hidden)]
    pub fn decide(
        &mut self,
        now: Instant,
        local: &Local,
        reports: &Reports,
        serves: bool,
        is_removed: impl Fn(NodeId) -> bool,
    ) -> Verdict {
        let Some(leader) = self.rival_leader(local, reports, is_removed) else {
            return match self.step(now, local, reports) {
                Step::Idle if self.removed_since.is_some() => Verdict::InDoubt,
                step => Verdict::Step(step),
            };
        };
        let evidence = format!("{leader} leads a second cluster, which has removed this member");
        if serves || local.is_kept_by_leader(reports) {
            return Verdict::Step(Step::Wait(format!(
                "{evidence}. Stop the cluster that has the wrong data"
            )));
        }
        Verdict::Exit(evidence)
    }

    /// Returns the id of a leader that has removed this member in a different cluster history, if the reports prove
    /// that there is one.
    ///
    /// Two things are impossible with a single log: two members both remain after each has removed the other, or a
    /// quorum confirms a member after its removal was reported.
    fn rival_leader(
        &mut self,
        local: &Local,
        reports: &Reports,
        is_removed: impl Fn(NodeId) -> bool,
    ) -> Option<NodeId> {
        // A member that is not in its own member list has applied its removal, or does not know its cluster yet.
        local.me()?;
        if self.removed_since.is_none() {
            self.is_removal_refuted = false;
        } else if local.confirmed {
            self.is_removal_refuted = true;
        }

        for (_, peer) in running_in(reports, local.cluster) {
            let Some(managed) = &peer.managed else { continue };
            if !managed.leads || !managed.caller_removed {
                continue;
            }
            let leader = managed.id;
            let both_remain = !is_removed(local.id) && peer.members.iter().any(|member| member.id == leader);
            let is_mutual = is_removed(leader) && both_remain;
            if self.is_removal_refuted || is_mutual {
                return Some(leader);
            }
        }
        None
    }

    /// Decides the next membership change. `reports` are from one round of probes, sent to [`Self::targets`] and to the
    /// processes that recently probed this member.
    pub fn step(&mut self, now: Instant, local: &Local, reports: &Reports) -> Step {
        if local.is_removed_by_leader(reports) {
            let since = *self.removed_since.get_or_insert(now);
            return if now.since(since) >= REMOVED_MS { Step::Retire } else { Step::Idle };
        }
        self.removed_since = None;

        let responds = |member: &Member| local.responds(member, reports);
        self.update_outages(now, local, reports);
        let Some(me) = local.me() else { return Step::Idle };
        if !has_quorum(local.voters(), responds) {
            return Step::Wait(explain_no_quorum(&self.list, &local.members, reports, responds));
        }
        if !local.confirmed {
            return Step::Idle;
        }

        if !is_listed(&self.list, me) {
            // During a scale-down, no listed voter may be left that could admit a pod without data.
            let listed_voter_responds =
                local.voters().any(|voter| is_listed(&self.list, voter) && responds(voter));
            if !me.learner
                && !listed_voter_responds
                && let Some(step) = self.admit(now, local, reports)
            {
                return step;
            }
            let why = "this member is not in --initial-cluster: it leaves the cluster when it is stopped";
            return Step::Wait(why.into());
        }
        if me.learner {
            // Wait until its client URLs are published, which tells other members that its id is in use.
            return if me.has_published() { Step::Promote } else { Step::Idle };
        }

        if let Some(removal) = self.remove_unlisted(now, local, reports) {
            return removal;
        }
        self.adopting = false;
        self.admit(now, local, reports).unwrap_or(Step::Idle)
    }

    /// Records which members this round of probes has found unreachable, and since when.
    fn update_outages(&mut self, now: Instant, local: &Local, reports: &Reports) {
        let earlier = std::mem::take(&mut self.outages);
        if !local.confirmed {
            return;
        }
        for member in &local.members {
            if local.responds(member, reports) || local.connected.contains(&member.id) {
                continue;
            }
            // A member that has published its URLs or promoted itself was running between two rounds.
            let unreachable_since = match earlier.get(&member.id) {
                Some(outage) if outage.member == *member => outage.unreachable_since,
                _ => now,
            };
            self.outages.insert(member.id, Outage { member: member.clone(), unreachable_since });
        }
    }

    fn is_unreachable(&self, member: &Member) -> bool {
        self.outages.contains_key(&member.id)
    }

    fn is_long_unreachable(&self, now: Instant, member: &Member) -> bool {
        self.outages
            .get(&member.id)
            .is_some_and(|outage| now.since(outage.unreachable_since) >= UNREACHABLE_MS)
    }

    /// Returns the removal of an unreachable member that a scale-down has taken off `--initial-cluster`, if there is
    /// one.
    fn remove_unlisted(&self, now: Instant, local: &Local, reports: &Reports) -> Option<Step> {
        let (listed, unlisted): (Vec<&Member>, Vec<&Member>) =
            local.members.iter().partition(|member| is_listed(&self.list, member));
        let peer_reports: Vec<_> = listed
            .iter()
            .filter(|member| member.id != local.id)
            .map(|member| report_of(reports, local.cluster, member))
            .collect();
        let all_respond = peer_reports.iter().all(Option::is_some);
        let all_managed = peer_reports.iter().all(|report| report.is_some_and(|peer| peer.managed.is_some()));
        // The earlier lists were not recorded. A running replica outside this list would show that the list is
        // outdated.
        let adopts = self.adopting
            && all_respond
            && unlisted.iter().all(|member| self.is_unreachable(member) || !is_replica(&self.list, member));

        for member in unlisted {
            if !self.is_unreachable(member) {
                continue;
            }
            if self.listed.contains(&member.id) {
                return Some(Step::Remove(
                    member.id,
                    "it was removed from --initial-cluster, and has stopped",
                ));
            }

            let listed_by_peer = local.managed_peers(reports).any(|peer| is_listed(&peer.list, member));
            let listed_by_newcomer =
                empty_peers(reports).any(|(_, newcomer)| is_listed(&newcomer.list, member));
            let agreed = adopts || (all_managed && self.is_long_unreachable(now, member));
            if agreed && !listed_by_peer && !listed_by_newcomer && is_replica(&self.list, member) {
                return Some(Step::Remove(
                    member.id,
                    "it is unreachable, and no member has it in --initial-cluster",
                ));
            }
        }
        None
    }

    /// Returns the next step towards admitting a process without data: add it as a learner, remove a member that is in
    /// its way, or wait at the learner limit. Returns `None` if there is nothing to do.
    fn admit(&self, now: Instant, local: &Local, reports: &Reports) -> Option<Step> {
        let learners: Vec<&Member> = local.members.iter().filter(|member| member.learner).collect();
        let mut blocked = None;
        for (urls, newcomer) in empty_peers(reports) {
            let is_added = local.members.iter().any(|member| member.id == newcomer.id);
            let is_at_own_urls = newcomer.list.get(&newcomer.name) == Some(urls);
            let wants_to_join = newcomer.joins == Some(local.cluster);
            if is_added || !is_at_own_urls || !wants_to_join || !is_expected(&self.list, urls) {
                continue;
            }

            // The member that the newcomer replaces, if any.
            let old = local.members.iter().find(|member| {
                let has_moved = member.name == newcomer.name && self.is_unreachable(member);
                share_url(&member.peer_urls, urls) || has_moved
            });
            // The newcomer takes the id of a voter that never started.
            if old.is_some_and(|old| !old.learner && !old.is_started() && urls_of(old) == *urls) {
                continue;
            }
            if learners.len() >= local.learners_max && !old.is_some_and(|old| old.learner) {
                blocked = Some(newcomer);
                continue;
            }
            match old {
                None => {
                    let learner = Member {
                        id: newcomer.id,
                        peer_urls: urls.clone(),
                        learner: true,
                        ..Member::default()
                    };
                    return Some(Step::Add(learner));
                }
                Some(old) if !local.responds(old, reports) => {
                    return Some(Step::Remove(old.id, "it has lost its data, and joins as a new member"));
                }
                Some(_) => {}
            }
        }

        let blocked = blocked?;
        for learner in &learners {
            // Any other learner was added by hand.
            let is_managed = is_listed(&self.list, learner) || is_replica(&self.list, learner);
            if is_managed && self.is_long_unreachable(now, learner) {
                return Some(Step::Remove(
                    learner.id,
                    "it is an unreachable learner, and another member is waiting to join",
                ));
            }
        }
        let names: Vec<String> = learners.iter().map(|member| label(member)).collect();
        Some(Step::Wait(format!(
            "{} is waiting to join, because the cluster has as many learners as --max-learners allows ({}). \
             If this persists, remove one with `kontiki ctl member remove`",
            blocked.name,
            names.join(", ")
        )))
    }

    /// Decides from one round of probes whether a member that is shutting down removes itself from the cluster first.
    pub fn leave(&self, local: &Local, reports: &Reports) -> Leave {
        if local.is_removed_by_leader(reports) {
            return Leave::Stop;
        }
        if local.me().is_none() {
            let needed = has_quorum(local.voters(), |member| local.responds(member, reports));
            return if needed && self.listed.contains(&local.id) { Leave::Linger } else { Leave::Stop };
        }
        if self.is_dropped(local, reports) && local.keeps_quorum_without(local.id, reports) {
            Leave::RemoveSelf
        } else {
            Leave::Stop
        }
    }

    /// Whether this member is still in the cluster, although the operator has taken it off its own or a peer's
    /// `--initial-cluster`.
    #[doc(hidden)]
    pub fn is_dropped(&self, local: &Local, reports: &Reports) -> bool {
        if local.is_removed_by_leader(reports) {
            return false;
        }
        let Some(me) = local.me() else { return false };
        let dropped_by_peer = local.managed_peers(reports).any(|peer| peer.dropped.contains(&local.id));
        dropped_by_peer || !is_listed(&self.list, me)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::managed::fixtures::{member, peer};

    #[test]
    fn removal_is_distinguished_from_a_second_cluster() {
        let leader = |id, voters: &[u64]| peer(id, voters, true);
        let alone = &Reports::from([leader(3, &[3])]);
        let leaving = &Reports::from([leader(3, &[2])]);
        let beside_own = &Reports::from([leader(2, &[1, 2]), leader(3, &[3])]);
        // Columns: the reports; the members that member 1 has removed; whether it serves; and for each round, whether a
        // quorum confirms it, and the expected verdict.
        for (reports, removed, serves, rounds) in [
            (alone, &[][..], true, &[(true, "InDoubt"), (false, "Retire")][..]),
            // A quorum refutes the report, and that holds when the quorum is gone.
            (alone, &[], true, &[(false, "InDoubt"), (true, "second cluster"), (false, "Wait")]),
            (alone, &[], false, &[(true, "InDoubt"), (true, "Exit")]),
            // Each has removed the other.
            (alone, &[3], false, &[(false, "Exit")]),
            (alone, &[3], true, &[(false, "Wait"), (false, "Wait")]),
            (beside_own, &[3], false, &[(false, "Wait")]),
            // One log has removed both.
            (leaving, &[3], false, &[(false, "InDoubt"), (false, "Retire")]),
            (alone, &[1, 3], false, &[(false, "InDoubt"), (false, "Retire")]),
        ] {
            let mut reconciler = Reconciler::new(List::new(), None);
            for (round, &(confirmed, expected)) in (0..).zip(rounds) {
                let local = Local {
                    id: NodeId(1),
                    members: vec![member(1), member(2)],
                    confirmed,
                    ..Local::default()
                };
                let now = Instant(round * REMOVED_MS);
                let is_removed = |id: NodeId| removed.contains(&id.0);
                let verdict = format!("{:?}", reconciler.decide(now, &local, reports, serves, is_removed));
                assert!(
                    verdict.contains(expected),
                    "round {round} of {rounds:?}, after {removed:?}: {verdict}"
                );
            }
        }
    }
}
