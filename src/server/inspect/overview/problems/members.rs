//! Finds the overview's problems that concern membership: a lost quorum, a missing leader, unreachable or lagging
//! members, and mixed versions.

use std::collections::BTreeMap;

use super::{Findings, Severity, counted, label, listed};
use crate::{membership::majority, types::NodeId, wire::kontikipb::MemberState};

/// A member that is at least this many entries behind is reported as lagging. etcd rejects proposals at the same
/// distance.
const LAG_ENTRIES_MAX: u64 = 5000;

/// How many seconds a member may run after its start before the overview reports that it knows no leader.
const FIND_LEADER_SECONDS: u64 = 10;

const NO_QUORUM_ADVICE: &str = "Start the members that are down, or repair the network between them. If the other members \
    still serve clients, only this one is cut off. Only if most disks are lost for good, stop all members, and run \
    kontiki utl survivors on the remaining data directories. It names the member for --force-new-cluster.";

const ELECTION_ADVICE: &str = "An election takes a few seconds. If this lasts, read the members' logs, and check their \
    disks and the network between them.";

impl Findings<'_> {
    /// Returns the number of voters, the number of reachable voters, and the quorum size. A restricted response (for a
    /// caller who is not root) does not identify learners, so they count as voters.
    fn voters(&self) -> (u64, u64, u64) {
        let voters = || self.cluster.members.iter().filter(|member| !member.is_learner);
        let all = voters().count() as u64;
        (all, voters().filter(|member| member.reachable).count() as u64, majority(all as usize) as u64)
    }

    /// Returns whether fewer than a quorum of voters are reachable and there is no sign of a working leader.
    ///
    /// A reachable remote leader is such a sign, because it may reach voters that this member cannot. This member's own
    /// leadership counts only in a restricted response, since a leader steps down only a moment after it has lost the
    /// quorum.
    fn lacks_quorum(&self) -> bool {
        let cluster = self.cluster;
        let me = cluster.header.as_ref().map_or(0, |header| header.member_id);
        let leads = |member: &MemberState| {
            let agrees = member.report.as_ref().is_none_or(|report| report.leader_id == member.id);
            member.is_leader && member.reachable && agrees && (member.id != me || cluster.restricted)
        };
        let (_, reachable, needed) = self.voters();
        reachable < needed && !cluster.members.iter().any(leads)
    }

    pub(super) fn quorum(&mut self) {
        const EFFECT: &str = "Writes and linearizable reads fail.";
        let (cluster, (voters, reachable, needed)) = (self.cluster, self.voters());
        if self.lacks_quorum() {
            let summary = if cluster.restricted {
                format!(
                    "There is no quorum: this member reaches {reachable} of {voters} members, itself included."
                )
            } else {
                let lost = cluster.members.iter().filter(|member| !member.is_learner && !member.reachable);
                let lost = listed(lost.map(label));
                format!(
                    "There is no quorum: it takes {needed} of {voters} voters, and {lost} cannot be reached."
                )
            };
            self.add(Severity::Critical, "no_quorum", 0, format!("{summary} {EFFECT}"), NO_QUORUM_ADVICE);
        } else if cluster.leader_id == 0 {
            let summary =
                format!("This member knows no leader, although it reaches enough members. {EFFECT}");
            self.add(Severity::Critical, "no_leader", 0, summary, ELECTION_ADVICE);
        }
    }

    pub(super) fn members(&mut self) {
        let cluster = self.cluster;
        for member in &cluster.members {
            if !member.reachable {
                self.unreachable(member);
            } else if member.etcd_version.is_empty() && member.report.is_none() && !cluster.restricted {
                let summary = format!(
                    "Member {} is connected, but does not report its state ({}).",
                    label(member),
                    member.reason
                );
                let advice = "If this lasts, read its log, and check its disk and its CPU.";
                self.add(Severity::Warning, "no_report", member.id, summary, advice);
            } else if cluster.leader_id != 0 {
                self.following(member);
            }
        }
    }

    fn unreachable(&mut self, member: &MemberState) {
        let (name, (_, reachable, needed)) = (label(member), self.voters());
        let (severity, effect) = if self.cluster.restricted || self.lacks_quorum() {
            (Severity::Warning, String::new())
        } else if member.is_learner {
            (Severity::Warning, " It is a learner, so the quorum is not affected.".into())
        } else if reachable <= needed {
            (Severity::Critical, " If one more voter fails, the cluster stops.".into())
        } else {
            let spare = counted(reachable - needed, "more voter");
            (Severity::Warning, format!(" The cluster can lose {spare}."))
        };
        if member.client_urls.is_empty() && !self.cluster.restricted {
            let urls = member.peer_urls.join(", ");
            let summary = format!("Member {name} at {urls} has never started.{effect}");
            let start = if member.name.is_empty() {
                "Start it with an empty data directory, all members in --initial-cluster, and --initial-cluster-state existing"
            } else {
                "Start it with the --initial-cluster that the cluster was bootstrapped with"
            };
            // Removing a member requires a quorum.
            let advice = if self.lacks_quorum() {
                format!("{start}.")
            } else {
                format!(
                    "{start}. If it is not wanted, remove it with kontiki ctl member remove {}.",
                    NodeId(member.id)
                )
            };
            let severity = if member.is_learner { Severity::Notice } else { severity };
            return self.add(severity, "never_started", member.id, summary, &advice);
        }
        let summary = format!("Member {name} cannot be reached ({}).{effect}", member.reason);
        let mut advice = "Start it. If it runs, repair the network to its peer URL.".to_owned();
        if !self.lacks_quorum() {
            advice += " If its disk is lost, remove it and add a new member.";
        }
        self.add(severity, "unreachable", member.id, summary, &advice);
    }

    /// Reports a reachable member that knows no leader or lags behind, and a learner that is ready for promotion.
    fn following(&mut self, member: &MemberState) {
        let (name, lag) = (label(member), member.lag_entries);
        let report = member.report.as_ref();
        if report.is_some_and(|report| report.leader_id == 0 && report.uptime_seconds >= FIND_LEADER_SECONDS)
        {
            let summary = format!("Member {name} runs, but knows no leader. Its clients' requests fail.");
            let advice = "If this lasts, read its log, and check the network between it and the leader in both directions.";
            return self.add(Severity::Warning, "cut_off", member.id, summary, advice);
        }
        let is_close = lag < LAG_ENTRIES_MAX;
        if member.is_learner && member.lag_known && is_close && !member.client_urls.is_empty() {
            let summary = format!("The learner {name} has caught up, and does not vote yet.");
            let advice = format!("Promote it with kontiki ctl member promote {}.", NodeId(member.id));
            self.add(Severity::Notice, "learner_ready", member.id, summary, &advice);
        } else if member.is_learner && !is_close {
            let summary = format!("The learner {name} is catching up, and is {lag} entries behind.");
            self.add(
                Severity::Notice,
                "learner_behind",
                member.id,
                summary,
                "Promote it when it has caught up.",
            );
        } else if !is_close {
            let summary = format!(
                "Member {name} is {lag} entries behind. Its clients wait, or get old data from serializable reads."
            );
            let advice = "After a restart it catches up by itself. Otherwise check its disk, its CPU, and the network \
                to the leader.";
            self.add(Severity::Warning, "lag", member.id, summary, advice);
        }
    }

    pub(super) fn versions(&mut self) {
        let mut runners: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for member in
            self.cluster.members.iter().filter(|member| member.reachable && !member.etcd_version.is_empty())
        {
            let program = match (member.runs_etcd, member.kontiki_version.as_str()) {
                (true, _) => format!("etcd {}", member.etcd_version),
                (false, "") => "an earlier release of Kontiki".to_owned(),
                (false, version) => format!("Kontiki {version}"),
            };
            runners.entry(program).or_default().push(label(member));
        }
        if runners.len() > 1 {
            let parts = runners.into_iter().map(|(program, names)| format!("{program} on {}", listed(names)));
            let summary =
                format!("The members run different versions: {}.", parts.collect::<Vec<_>>().join("; "));
            let advice = "That is safe during an upgrade. Finish it, one member at a time: until then, some checks and \
                figures leave members out.";
            self.add(Severity::Notice, "mixed_versions", 0, summary, advice);
        }
    }
}
