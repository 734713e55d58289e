//! Finds the overview's problems that concern stored data: active alarms, nearly exhausted quotas, a late or failing
//! backup, and overdue scrubber passes.

use super::{DAY, Findings, HOUR, Severity, counted, label, listed, span};
use crate::{
    go,
    state::{Alarm, AlarmKind},
    wire::kontikipb::{MemberReport, MemberState},
};

/// The usage of the backend quota or of a prefix quota, in percent, at which the overview starts to warn.
const QUOTA_PERCENT_MAX: u64 = 80;

/// The maximum number of prefixes that the warning about nearly exhausted prefix quotas lists.
const PREFIXES_MAX: usize = 3;

/// The advice for a full or nearly full backend. It does not suggest a compaction, which frees no space held by live
/// keys and destroys the old revisions that `ctl undo` needs.
const RAISE_QUOTA: &str = "Restart the members one at a time with a higher --quota-backend-bytes.";

const WHAT_COUNTS: &str = "kontiki ctl top shows what takes the space. Deleted and overwritten values count until a compaction, \
    which removes them for good.";

fn percent_used(report: &MemberReport) -> u64 {
    report.used_bytes.saturating_mul(100).checked_div(report.quota_bytes).unwrap_or(0)
}

impl Findings<'_> {
    pub(super) fn alarms(&mut self, alarms: &[Alarm]) {
        if let Some((id, names)) = self.alarmed(alarms, AlarmKind::Corrupt) {
            let summary = format!(
                "The alarm CORRUPT is raised{names}: data is damaged, or differs between members. Writes are refused."
            );
            self.add(Severity::Critical, "corrupt", id, summary, self.corruption_advice(alarms));
        }
        if let Some((id, names)) = self.alarmed(alarms, AlarmKind::NoSpace) {
            let limited = self.reports().filter(|(_, report)| report.quota_bytes > 0);
            let usage = limited.max_by_key(|(_, report)| percent_used(report)).map_or_else(
                String::new,
                |(member, report)| {
                    format!(" Member {} now uses {}% of its quota.", label(member), percent_used(report))
                },
            );
            let summary = format!(
                "The alarm NOSPACE is raised{names}: a write did not fit into the quota. Only reads and deletions are \
                 served until it is disarmed.{usage}"
            );
            let advice = format!(
                "{RAISE_QUOTA} Once there is free space, run kontiki ctl alarm disarm. {WHAT_COUNTS}"
            );
            self.add(Severity::Critical, "no_space", id, summary, &advice);
        }
    }

    /// Returns the advice for a CORRUPT alarm, which depends on how many voters are named by no such alarm and whether
    /// they are reachable. An alarm for member id 0 names all members.
    fn corruption_advice(&self, alarms: &[Alarm]) -> &'static str {
        let names = |alarm: &Alarm, id| alarm.kind == AlarmKind::Corrupt && [0, id].contains(&alarm.member.0);
        let (named, intact): (Vec<_>, Vec<_>) = self
            .cluster
            .members
            .iter()
            .partition(|member| alarms.iter().any(|alarm| names(alarm, member.id)));
        let voters = |members: &[&MemberState]| members.iter().filter(|member| !member.is_learner).count();
        if named.is_empty() {
            "The member with the damaged data has been removed. Run kontiki ctl alarm disarm."
        } else if intact.iter().any(|member| !member.is_learner && !member.reachable) {
            "Start the voters that are down: it takes a majority to decide whose data are right."
        } else if voters(&intact) >= voters(&named) {
            "Unless it is repairing itself, replace each named member: remove it, run kontiki ctl alarm disarm once none is \
             left, and add it again with an empty data directory."
        } else {
            "No majority is known to have intact data. Note which member leads, stop all, and run kontiki utl salvage on the \
             leader's data directory. Restore that file on all members into new directories, and keep the old ones. Then run \
             kontiki ctl alarm disarm."
        }
    }

    /// Returns `None` if no alarm of `kind` is active. Otherwise returns the id of the affected member (0 unless there
    /// is exactly one), and a phrase such as " for m1 and m2" for the problem's summary.
    fn alarmed(&self, alarms: &[Alarm], kind: AlarmKind) -> Option<(u64, String)> {
        let ids: Vec<u64> =
            alarms.iter().filter(|alarm| alarm.kind == kind).map(|alarm| alarm.member.0).collect();
        let members: Vec<_> = self.cluster.members.iter().filter(|member| ids.contains(&member.id)).collect();
        (!ids.is_empty()).then(|| match members[..] {
            [] => (0, String::new()),
            [only] => (only.id, format!(" for {}", label(only))),
            _ => (0, format!(" for {}", listed(members.into_iter().map(label)))),
        })
    }

    /// Warns if the fullest member is near its backend quota and no NOSPACE alarm is active yet. Only that member
    /// matters, because one member that reaches its quota stops all writes in the cluster.
    pub(super) fn quota(&mut self, alarms: &[Alarm]) {
        let Some((member, report)) = self.reports().max_by_key(|(_, report)| percent_used(report)) else {
            return;
        };
        let percent = percent_used(report);
        if percent >= QUOTA_PERCENT_MAX && alarms.iter().all(|alarm| alarm.kind != AlarmKind::NoSpace) {
            let name = label(member);
            let summary = format!(
                "Member {name} uses {percent}% of its quota. At the quota, the cluster refuses writes."
            );
            self.add(
                Severity::Warning,
                "near_quota",
                member.id,
                summary,
                &format!("{RAISE_QUOTA} {WHAT_COUNTS}"),
            );
        }
    }

    pub(super) fn prefix_quotas(&mut self) {
        let percents =
            self.cluster.quotas.iter().map(|quota| ((quota.ratio() * 100.0) as u64, &quota.prefix));
        let mut near: Vec<_> = percents.filter(|(percent, _)| *percent >= QUOTA_PERCENT_MAX).collect();
        near.sort_by_key(|(percent, _)| std::cmp::Reverse(*percent));
        if !near.is_empty() {
            let named = near
                .iter()
                .take(PREFIXES_MAX)
                .map(|(percent, prefix)| format!("{} ({percent}%)", go::quote(prefix)));
            let others = (near.len() > PREFIXES_MAX).then(|| format!("{} more", near.len() - PREFIXES_MAX));
            let summary = format!(
                "Most of the quota is used under {}. At its quota, writes that add to a prefix are refused.",
                listed(named.chain(others))
            );
            let advice = format!("Raise the quota with kontiki ctl quota set. {WHAT_COUNTS}");
            self.add(Severity::Warning, "near_prefix_quota", 0, summary, &advice);
        }
        let Some((_, leader)) = self.reports().find(|(member, _)| member.is_leader) else { return };
        for member in self.cluster.members.iter().filter(|member| member.lag_entries == 0) {
            let hash =
                member.report.as_ref().map(|report| report.quotas_hash).or(member.runs_etcd.then_some(0));
            if hash.is_some_and(|hash| hash != leader.quotas_hash) {
                let summary = format!("Member {} has other quotas by prefix than the leader.", label(member));
                let advice = "One of them runs, or ran, etcd or a release without quotas. Upgrade it, compare kontiki ctl \
                    quota list on both, and run kontiki ctl quota set for each prefix that differs, even if you then remove its quota.";
                self.add(Severity::Warning, "quotas_differ", member.id, summary, advice);
            }
        }
    }

    pub(super) fn backup(&mut self) {
        const FAILING: &str = "The members' logs have the error. Check that --backup-url is reachable and has room, and \
            that its credentials are valid.";
        // Without a leader the backup's age grows even though nothing is written, so only failures are reported.
        let Some(backup) =
            self.cluster.backup.filter(|backup| self.cluster.leader_id != 0 || backup.failures > 0)
        else {
            return;
        };
        let (age, failures) = (span(backup.age_seconds), counted(backup.failures, "time"));
        let severity = if backup.age_seconds >= HOUR { Severity::Critical } else { Severity::Warning };
        match (backup.age_seconds > backup.due_seconds, backup.failures > 0) {
            (true, true) => {
                let summary =
                    format!("The continuous backup is failing, and lacks the changes of the last {age}.");
                self.add(severity, "backup_failing", 0, summary, FAILING);
            }
            (true, false) => {
                let summary = format!("The continuous backup lacks the changes of the last {age}.");
                let advice = "It catches up by itself after a full snapshot. Otherwise check how fast --backup-url is, \
                    and read the leader's log.";
                self.add(severity, "backup_behind", 0, summary, advice);
            }
            (false, true) => {
                let summary = format!(
                    "The continuous backup has failed {failures} in the last five minutes, but is not late."
                );
                self.add(Severity::Notice, "backup_failures", 0, summary, FAILING);
            }
            (false, false) => {}
        }
    }

    pub(super) fn scrub(&mut self) {
        // Contents are compared only among several members that all run this release.
        let members = &self.cluster.members;
        let uptimes =
            members.iter().map(|member| member.report.as_ref().map_or(0, |report| report.uptime_seconds));
        let together = uptimes.min().filter(|_| members.len() > 1).unwrap_or(0);
        for (member, report) in self.reports() {
            let (name, Some(scrub)) = (label(member), &report.scrub) else { continue };
            let unread = self.age(scrub.read_at).min(report.uptime_seconds);
            let uncompared = self.age(scrub.compared_at).min(together);
            if unread > scrub.due_seconds {
                let summary = format!(
                    "Member {name} has not finished a check of its files for {}. Damage could go unnoticed.",
                    span(unread)
                );
                let advice = "Read its log. If its disk can take it, raise --scrub-bytes-per-second.";
                self.add(Severity::Warning, "scrub_overdue", member.id, summary, advice);
            } else if uncompared > scrub.due_seconds {
                let summary = format!(
                    "Member {name} has not found a majority with the same data for {}.",
                    span(uncompared)
                );
                let advice = "Its log says which members differ, or do not finish their checks.";
                self.add(Severity::Warning, "comparison_overdue", member.id, summary, advice);
            }
            let repaired = self.age(scrub.repaired_at);
            if scrub.repairs > 0 && repaired < DAY {
                let summary =
                    format!("Member {name} had damaged data, and repaired itself {} ago.", span(repaired));
                let advice =
                    "Its log has the cause. Check its disk and its memory: a repair does not fix them.";
                self.add(Severity::Warning, "repaired", member.id, summary, advice);
            }
        }
    }
}
