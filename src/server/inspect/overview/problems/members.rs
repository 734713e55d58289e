//! Finds the overview's problems that concern membership: a lost quorum, a missing leader, unreachable or lagging
//! members, members that relay, and mixed versions.

use std::collections::BTreeMap;

use super::{Findings, Kind, Severity, format_count, format_duration, format_list, label};
use crate::{membership::majority, types::NodeId, wire::kontikipb::MemberState};

/// A member that is at least this many entries behind is reported as lagging. etcd rejects proposals at the same
/// distance.
const LAG_ENTRIES_MAX: u64 = 5000;

/// How many seconds a member may run after its start before the overview reports that it knows no leader.
const FIND_LEADER_SECONDS: u64 = 10;

/// For how many seconds a member may store none of the entries that it lacks.
const STALL_SECONDS_MAX: u64 = 15;

const NO_QUORUM_ADVICE: &str = "Start the members that are down, or repair the network between them. If the other members \
    still serve clients, only this one is cut off. Only if most disks are lost for good, stop all members, and run \
    kontiki utl survivors on the remaining data directories. It names the member for --force-new-cluster.";

const CAUSE_ADVICE: &str =
    "This follows from the problem before it. A restart of running members does not help.";

const ELECTION_ADVICE: &str = "An election takes a few seconds. If this lasts, read the members' logs, and check their \
    disks and the network between them.";

struct VoterCounts {
    total: u64,
    reachable: u64,
    /// The size of a quorum.
    needed: u64,
}

impl Findings<'_> {
    /// Counts the voters. A restricted response (for a caller who is not root) does not identify learners, so they
    /// count as voters.
    fn voter_counts(&self) -> VoterCounts {
        let voters = self.cluster.members.iter().filter(|member| !member.is_learner);
        let total = voters.clone().count();
        let reachable = voters.filter(|member| member.reachable).count();
        VoterCounts { total: total as u64, reachable: reachable as u64, needed: majority(total) as u64 }
    }

    /// Returns whether any member is known to have a leader. A member relays only to one that has.
    pub(super) fn has_leader(&self) -> bool {
        if self.cluster.leader_id != 0 {
            return true;
        }
        self.reports().any(|(_, report)| {
            let relays = self.member(report.relay_target_id).is_some_and(|target| target.reachable);
            report.leader_id != 0 || relays
        })
    }

    /// Returns whether there is a sign that the process of `member` runs, even if this member can't reach it.
    pub(super) fn is_running(&self, member: &MemberState) -> bool {
        if member.reachable || member.report.is_some() {
            return true;
        }
        self.links.iter().filter(|link| link.to.id == member.id).any(|link| {
            let responds = link.state.is_connected && !link.state.is_silent;
            responds || link.rejects_certificate()
        })
    }

    /// Returns whether too few voters can be reached, and no member has a leader. A leader proves a quorum, whatever
    /// the requests for this overview have found.
    fn lacks_quorum(&self) -> bool {
        let voters = self.voter_counts();
        voters.reachable < voters.needed && !self.has_leader()
    }

    /// Returns whether the members may be dialling addresses at which nobody is any more, or can't find any.
    fn has_wrong_addresses(&self) -> bool {
        self.has_critical(Kind::AddressMismatch) || self.has_critical(Kind::LookupFailed)
    }

    /// Returns for how many seconds the leader has seen `member` store none of the entries that it lacks, if that is
    /// too long.
    fn stalled_seconds(&self, member: &MemberState) -> Option<u64> {
        let reported_seconds = self
            .reports()
            .flat_map(|(_, report)| &report.progress)
            .filter(|progress| progress.member_id == member.id)
            .map(|progress| progress.stalled_seconds)
            .max()?;
        // A member that has just started has been absent for most of that time.
        let seconds = match &member.report {
            Some(report) => reported_seconds.min(report.uptime_seconds),
            None => reported_seconds,
        };
        if seconds >= STALL_SECONDS_MAX { Some(seconds) } else { None }
    }

    /// Returns how many voters can be reached and store entries.
    fn working_voters(&self) -> u64 {
        self.cluster
            .members
            .iter()
            .filter(|member| !member.is_learner && member.reachable && self.stalled_seconds(member).is_none())
            .count() as u64
    }

    /// Reports the voters that respond but store no entries, unless an earlier rule has found why.
    pub(super) fn check_stalled_replication(&mut self) {
        let needed = self.voter_counts().needed;
        let links = self.links;
        for member in self.cluster.members.iter().filter(|member| member.reachable && !member.is_learner) {
            let Some(seconds) = self.stalled_seconds(member) else { continue };
            let is_cut_off = links.iter().any(|link| {
                link.from.is_leader
                    && link.to.id == member.id
                    && !link.state.is_connected
                    && link.state.is_silent
            });
            let disk_kinds = [Kind::DiskFull, Kind::DiskStalled, Kind::DiskTooSmall];
            let has_disk_problem = disk_kinds.iter().any(|kind| self.has(*kind, member.id));
            if is_cut_off || self.cluster.restricted || has_disk_problem {
                continue;
            }

            let (severity, effect) = if self.working_voters() < needed {
                (Severity::Critical, "No quorum stores new entries, so writes fail.")
            } else {
                (Severity::Warning, "It is of no use to the quorum.")
            };
            let summary = format!(
                "Member {} responds, but has stored none of the leader's new entries for {}. {effect}",
                label(member),
                format_duration(seconds)
            );
            let advice = "Unless its log says that it is receiving a snapshot, check that large packets reach it: a wrong MTU \
                lets only small ones pass.";
            self.add(severity, Kind::ReplicationStalled, member.id, summary, advice);
        }
    }

    /// Returns whether a server responds at the peer URL of `member`, but not as that member.
    fn has_impostor(&self, member: &MemberState) -> bool {
        let mut states = self.links.iter().filter(|link| link.to.id == member.id).map(|link| link.state);
        states.any(|state| !state.is_connected && state.is_silent && state.connect_error.is_empty())
    }

    pub(super) fn check_quorum(&mut self) {
        const EFFECT: &str = "This member has no leader, so its writes and linearizable reads fail.";
        if self.has_leader() {
            return;
        }
        let cluster = self.cluster;
        let VoterCounts { total: voters, reachable, needed } = self.voter_counts();
        if reachable >= needed {
            let summary = format!("Enough voters can be reached, but they have elected nobody. {EFFECT}");
            self.add(Severity::Critical, Kind::NoLeader, 0, summary, ELECTION_ADVICE);
            return;
        }

        let lost: Vec<_> =
            cluster.members.iter().filter(|member| !member.is_learner && !member.reachable).collect();
        let summary = if cluster.restricted {
            format!(
                "There is no quorum: this member reaches {reachable} of {voters} members, itself included."
            )
        } else {
            let names = format_list(lost.iter().copied().map(label));
            format!(
                "There is no quorum: it takes {needed} of {voters} voters, and {names} cannot be reached."
            )
        };
        let running = reachable + lost.iter().filter(|member| self.is_running(member)).count() as u64;
        let has_cause = running >= needed || self.has_wrong_addresses();
        let advice = if has_cause { CAUSE_ADVICE } else { NO_QUORUM_ADVICE };
        self.add(Severity::Critical, Kind::NoQuorum, 0, format!("{summary} {EFFECT}"), advice);
    }

    pub(super) fn check_members(&mut self) {
        let cluster = self.cluster;
        for member in &cluster.members {
            let lacks_report =
                member.etcd_version.is_empty() && member.report.is_none() && !cluster.restricted;
            if !member.reachable && !self.is_absence_explained(member) {
                self.report_unreachable(member);
            } else if member.reachable && lacks_report {
                self.report_silent(member);
            } else if self.has_leader() {
                self.check_following(member);
            }
        }
    }

    /// Returns whether an earlier rule has found why this member can't reach `member`, which may well run. The advice
    /// to start it would then mislead.
    fn is_absence_explained(&self, member: &MemberState) -> bool {
        if self.lacks_quorum() && self.has_wrong_addresses() {
            return true;
        }
        let causes =
            [Kind::LinkDown, Kind::PeerCertificateRejected, Kind::AddressMismatch, Kind::LookupFailed];
        self.is_running(member) && causes.iter().any(|kind| self.has_any(*kind))
    }

    fn report_silent(&mut self, member: &MemberState) {
        if self.has_any(Kind::PeerCertificateRejected) || self.has_any(Kind::SlowLink) {
            return;
        }
        let summary = format!(
            "Member {} is connected, but does not report its state ({}).",
            label(member),
            member.reason
        );
        let advice = "If this lasts, read its log, and check its disk and its CPU.";
        self.add(Severity::Warning, Kind::NoReport, member.id, summary, advice);
    }

    fn report_unreachable(&mut self, member: &MemberState) {
        let name = label(member);
        let needed = self.voter_counts().needed;
        let working = self.working_voters();
        let (severity, effect) = if self.cluster.restricted || working < needed {
            (Severity::Warning, String::new())
        } else if member.is_learner {
            (Severity::Warning, " It is a learner, so the quorum is not affected.".into())
        } else if working <= needed {
            (Severity::Critical, " If one more voter fails, the cluster stops.".into())
        } else {
            let spare = format_count(working - needed, "more voter");
            (Severity::Warning, format!(" The cluster can lose {spare}."))
        };

        // A member publishes its client URLs when it first starts. A restricted response has none for any member.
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
            self.add(severity, Kind::NeverStarted, member.id, summary, &advice);
            return;
        }

        let stopped = if member.was_stopped { " It was stopped on request." } else { "" };
        let summary = format!("Member {name} cannot be reached ({}).{stopped}{effect}", member.reason);
        let mut advice = "Start it. If it runs, repair the network to its peer URL.".to_owned();
        if self.has_impostor(member) {
            advice = "If the server there has the data of another cluster, as after a restore of one member, stop it and keep \
                its data directory aside. Then remove the member, and add it again."
                .to_owned();
        } else if !self.lacks_quorum() {
            advice += " If its disk is lost, remove it and add a new member.";
        }
        let finding = self.add(severity, Kind::Unreachable, member.id, summary, &advice);
        finding.is_planned = member.was_stopped;
    }

    /// Reports a running member that relays, knows no leader or lags behind, and a learner that is ready for promotion.
    fn check_following(&mut self, member: &MemberState) {
        let name = label(member);
        let lag = member.lag_entries;
        let report = member.report.as_ref();
        if let Some(target) = report.and_then(|report| self.member(report.relay_target_id)) {
            let summary = format!(
                "Member {name} can't keep up with the leader, and relays its clients' requests to {}.",
                label(target)
            );
            let advice = "Its clients are served, but it is of little use to the quorum. Unless the list names the cause, \
                check its disk and its link to the leader.";
            self.add(Severity::Warning, Kind::Relaying, member.id, summary, advice);
        } else if let Some(report) = report
            && report.leader_id == 0
            && report.uptime_seconds >= FIND_LEADER_SECONDS
        {
            let summary = format!(
                "Member {name} runs, but knows no leader. Its clients' writes and linearizable reads fail."
            );
            let advice = "If this lasts, read its log, and check the network between it and the leader in both directions.";
            self.add(Severity::Warning, Kind::CutOff, member.id, summary, advice);
            return;
        }

        let is_close = lag < LAG_ENTRIES_MAX;
        if member.is_learner && member.lag_known && is_close && !member.client_urls.is_empty() {
            let summary = format!("The learner {name} has caught up, and does not vote yet.");
            let advice = format!("Promote it with kontiki ctl member promote {}.", NodeId(member.id));
            self.add(Severity::Notice, Kind::LearnerReady, member.id, summary, &advice);
        } else if member.is_learner && !is_close {
            let summary = format!("The learner {name} is catching up, and is {lag} entries behind.");
            self.add(
                Severity::Notice,
                Kind::LearnerBehind,
                member.id,
                summary,
                "Promote it when it has caught up.",
            );
        } else if !is_close {
            let summary = format!(
                "Member {name} is {lag} entries behind. Unless it relays them, its clients wait, or get old data from \
                 serializable reads."
            );
            let advice = "After a restart it catches up by itself. Otherwise check its disk, its CPU, and the network \
                to the leader.";
            self.add(Severity::Warning, Kind::Lag, member.id, summary, advice);
        }
    }

    pub(super) fn check_versions(&mut self) {
        let mut runners: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for member in &self.cluster.members {
            if !member.reachable || member.etcd_version.is_empty() {
                continue;
            }
            let program = match (member.runs_etcd, member.kontiki_version.as_str()) {
                (true, _) => format!("etcd {}", member.etcd_version),
                (false, "") => "an earlier release of Kontiki".to_owned(),
                (false, version) => format!("Kontiki {version}"),
            };
            runners.entry(program).or_default().push(label(member));
        }
        if runners.len() > 1 {
            let phrases: Vec<String> = runners
                .into_iter()
                .map(|(program, names)| format!("{program} on {}", format_list(names)))
                .collect();
            let summary = format!("The members run different versions: {}.", phrases.join("; "));
            let advice = "That is safe during an upgrade. Finish it, one member at a time: until then, some checks and \
                figures leave members out.";
            self.add(Severity::Notice, Kind::MixedVersions, 0, summary, advice);
        }
    }
}
