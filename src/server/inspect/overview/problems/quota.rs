//! Finds the problems with the backend quota and the quotas by prefix: one that is reached, nearly reached or filling,
//! and the usual causes of that.

use super::{
    Detail, Findings, HOUR, Kind, Severity, data::Alarmed, format_duration, format_forecast,
    format_short_list, label, percent,
};
use crate::{
    go::{self, human_size},
    state::{Alarm, AlarmKind},
    wire::kontikipb::{MemberReport, MemberState},
};

/// The usage of the backend quota or of a prefix quota, in percent, at which the overview starts to warn.
const QUOTA_PERCENT_MAX: u64 = 80;

/// History is reported once the store takes this part of its quota, in percent, or [`HISTORY_BYTES_MIN`].
const HISTORY_PERCENT_MIN: u64 = 25;
const HISTORY_BYTES_MIN: u64 = 512 << 20;

/// The advice for a full or nearly full backend. It does not suggest a compaction, which frees no space held by live
/// keys and destroys the old revisions that `ctl undo` needs.
const RAISE_QUOTA: &str = "Restart the members one at a time with a higher --quota-backend-bytes.";

const WHAT_COUNTS: &str = "kontiki ctl top shows what takes the space. Deleted and overwritten values count until a compaction, \
    which removes them for good.";

fn percent_used(report: &MemberReport) -> u64 {
    percent(report.used_bytes, report.quota_bytes)
}

impl<'c> Findings<'c> {
    /// Returns the member that uses the largest part of its quota. Only that member matters, because one member that
    /// reaches its quota stops all writes in the cluster.
    fn fullest(&self) -> Option<(&'c MemberState, &'c MemberReport)> {
        self.reports().max_by_key(|(_, report)| (percent_used(report), report.quota_bytes > 0))
    }

    pub(super) fn check_quota(&mut self, alarms: &[Alarm]) {
        if let Some(Alarmed { member_id, names }) = self.alarmed_members(alarms, AlarmKind::NoSpace) {
            let usage = match self.fullest() {
                Some((member, report)) if report.quota_bytes > 0 => {
                    format!(" Member {} now uses {}% of its quota.", label(member), percent_used(report))
                }
                _ => String::new(),
            };
            let summary = format!(
                "The alarm NOSPACE is raised{names}: a write did not fit into the quota. Only reads and deletions are \
                 served until it is disarmed.{usage}"
            );
            let advice = format!(
                "{RAISE_QUOTA} Once there is free space, run kontiki ctl alarm disarm. {WHAT_COUNTS}"
            );
            self.add_once(Severity::Critical, Kind::NoSpace, member_id, summary, &advice);
            return;
        }

        let Some((member, report)) = self.fullest() else { return };
        let percent = percent_used(report);
        let kind = if percent >= QUOTA_PERCENT_MAX {
            Kind::NearQuota
        } else if report.quota_forecast.is_some() {
            Kind::QuotaFilling
        } else {
            return;
        };
        let forecast = report
            .quota_forecast
            .map(|forecast| format!(", and will reach it {}", format_forecast(&forecast)));
        let summary = format!(
            "Member {} uses {percent}% of its quota{}. At the quota, the cluster refuses writes.",
            label(member),
            forecast.unwrap_or_default()
        );
        let advice = format!("{RAISE_QUOTA} {WHAT_COUNTS}");
        // Which member is fullest may change with each write.
        self.add_once(Severity::Warning, kind, member.id, summary, &advice);
    }

    /// Returns the severity of a problem that fills the backend, and is at least `mildest`.
    fn severity_of_cause(&self, report: &MemberReport, mildest: Severity) -> Severity {
        if percent_used(report) < QUOTA_PERCENT_MAX && !self.has_any(Kind::QuotaFilling) {
            mildest
        } else if self.has_any(Kind::NoSpace) {
            Severity::Critical
        } else {
            Severity::Warning
        }
    }

    pub(super) fn check_v2_data(&mut self) {
        let Some((_, report)) = self.fullest() else { return };
        let bytes = report.v2.map_or(0, |v2| v2.bytes);
        if bytes == 0 {
            return;
        }
        let summary = format!(
            "The v2 store holds {} of the {} in use. It counts against the quota, no compaction shrinks it, and \
             snapshots leave it out.",
            human_size(bytes),
            human_size(report.used_bytes)
        );
        let advice = "Delete the v2 keys that nobody needs, through a member with --enable-v2. kontiki utl backup saves the others.";
        let is_most = bytes > report.used_bytes / 2;
        let severity =
            if is_most { self.severity_of_cause(report, Severity::Notice) } else { Severity::Notice };
        self.add(severity, Kind::V2Data, 0, summary, advice);
    }

    pub(super) fn check_uncompacted_history(&mut self) {
        let Some((_, report)) = self.fullest() else { return };
        let Some(compaction) = report.compaction else { return };
        let is_automatic =
            self.reports().any(|(_, report)| report.compaction.is_some_and(|state| state.is_automatic));
        // Clients such as Kubernetes compact every few minutes.
        let has_stopped = compaction.compact_revision == 0 || compaction.unchanged_seconds >= HOUR;
        let revisions = (compaction.revision - compaction.compact_revision).unsigned_abs();
        let is_mostly_history = revisions > 2 * (report.keys + 1);
        let is_large = percent_used(report) >= HISTORY_PERCENT_MIN || report.used_bytes >= HISTORY_BYTES_MIN;
        let is_mostly_v2 = report.v2.is_some_and(|v2| v2.bytes > report.used_bytes / 2);
        if is_automatic || !has_stopped || !is_mostly_history || !is_large || is_mostly_v2 {
            return;
        }

        let since = match compaction.compact_revision {
            0 => "has never been compacted".to_owned(),
            _ => format!(
                "has not been compacted for at least {}",
                format_duration(compaction.unchanged_seconds)
            ),
        };
        let summary = format!(
            "The history {since}: the store keeps {revisions} revisions for {} keys, in {}.",
            report.keys,
            human_size(report.used_bytes)
        );
        let advice = format!(
            "Run kontiki ctl compaction {}, which removes all older values for good. For the future, restart the members one \
             at a time with --auto-compaction-retention, such as 24h.",
            compaction.revision
        );
        let severity = self.severity_of_cause(report, Severity::Warning);
        self.add(severity, Kind::NeverCompacted, 0, summary, &advice);
    }

    pub(super) fn check_prefix_quotas(&mut self, detail: Detail) {
        let mut near: Vec<_> = self
            .cluster
            .quotas
            .iter()
            .map(|quota| ((quota.ratio() * 100.0) as u64, &quota.prefix))
            .filter(|(percent, _)| *percent >= QUOTA_PERCENT_MAX)
            .collect();
        near.sort_by_key(|(percent, _)| std::cmp::Reverse(*percent));
        if !near.is_empty() {
            let named = near.iter().map(|(percent, prefix)| match detail {
                Detail::WithKeys => format!("{} ({percent}%)", go::quote(prefix)),
                Detail::WithoutKeys => format!("a prefix ({percent}%)"),
            });
            let summary = format!(
                "Most of the quota is used under {}. At its quota, writes that add to a prefix are refused.",
                format_short_list(named)
            );
            let advice = format!("Raise the quota with kontiki ctl quota set. {WHAT_COUNTS}");
            self.add(Severity::Warning, Kind::NearPrefixQuota, 0, summary, &advice);
        }

        let Some((_, leader)) = self.reports().find(|(member, _)| member.is_leader) else { return };
        for member in self.cluster.members.iter().filter(|member| member.lag_entries == 0) {
            let hash = match &member.report {
                Some(report) => report.quotas_hash,
                // etcd has no quotas by prefix, and 0 is the hash of no quotas.
                None if member.runs_etcd => 0,
                None => continue,
            };
            if hash != leader.quotas_hash {
                let summary = format!("Member {} has other quotas by prefix than the leader.", label(member));
                let advice = "One of them runs, or ran, etcd or a release without quotas. Upgrade it, compare kontiki ctl \
                    quota list on both, and run kontiki ctl quota set for each prefix that differs, even if you then remove its quota.";
                self.add(Severity::Warning, Kind::QuotasDiffer, member.id, summary, advice);
            }
        }
    }
}
