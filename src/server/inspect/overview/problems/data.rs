//! Finds the problems that concern the safety of stored data: a CORRUPT alarm, a backup that is late, fails or lacks
//! its key, and overdue scrubber passes.

use super::{DAY, Findings, HOUR, Kind, Severity, format_count, format_duration, format_list, label};
use crate::{
    state::{Alarm, AlarmKind},
    wire::kontikipb::MemberState,
};

/// The members that the alarms of one kind name.
pub(super) struct Alarmed {
    /// The id of the affected member, or 0 unless there is exactly one.
    pub member_id: u64,
    /// A phrase such as " for m1 and m2" for the problem's summary.
    pub names: String,
}

fn count_voters(members: &[&MemberState]) -> usize {
    members.iter().filter(|member| !member.is_learner).count()
}

impl Findings<'_> {
    pub(super) fn check_corruption(&mut self, alarms: &[Alarm]) {
        if let Some(Alarmed { member_id, names }) = self.alarmed_members(alarms, AlarmKind::Corrupt) {
            let summary = format!(
                "The alarm CORRUPT is raised{names}: data is damaged, or differs between members. Writes are refused."
            );
            let advice = self.corruption_advice(alarms);
            self.add_once(Severity::Critical, Kind::Corrupt, member_id, summary, advice);
        }
    }

    /// Returns the advice for a CORRUPT alarm, which depends on how many voters are named by no such alarm and whether
    /// they are reachable. An alarm for member id 0 names all members.
    fn corruption_advice(&self, alarms: &[Alarm]) -> &'static str {
        let (named, intact): (Vec<_>, Vec<_>) = self.cluster.members.iter().partition(|member| {
            alarms.iter().any(|alarm| {
                alarm.kind == AlarmKind::Corrupt && (alarm.member.0 == 0 || alarm.member.0 == member.id)
            })
        });
        if named.is_empty() {
            "The member with the damaged data has been removed. Run kontiki ctl alarm disarm."
        } else if intact.iter().any(|member| !member.is_learner && !member.reachable) {
            "Start the voters that are down: it takes a majority to decide whose data are right."
        } else if count_voters(&intact) >= count_voters(&named) {
            "Unless it is repairing itself, replace each named member: remove it, run kontiki ctl alarm disarm once none is \
             left, and add it again with an empty data directory."
        } else {
            "No majority is known to have intact data. Note which member leads, stop all, and run kontiki utl salvage on the \
             leader's data directory. Restore that file on all members into new directories, and keep the old ones. Then run \
             kontiki ctl alarm disarm."
        }
    }

    /// Returns the members that the alarms of `kind` name, or `None` if no such alarm is active.
    pub(super) fn alarmed_members(&self, alarms: &[Alarm], kind: AlarmKind) -> Option<Alarmed> {
        let ids: Vec<u64> =
            alarms.iter().filter(|alarm| alarm.kind == kind).map(|alarm| alarm.member.0).collect();
        if ids.is_empty() {
            return None;
        }
        let members: Vec<_> = self.cluster.members.iter().filter(|member| ids.contains(&member.id)).collect();
        Some(match members[..] {
            [] => Alarmed { member_id: 0, names: String::new() },
            [only] => Alarmed { member_id: only.id, names: format!(" for {}", label(only)) },
            _ => Alarmed {
                member_id: 0,
                names: format!(" for {}", format_list(members.into_iter().map(label))),
            },
        })
    }

    /// Reports the members of an older release that write to an encrypted archive.
    pub(super) fn check_plain_uploads(&mut self) {
        let mut keys = self.reports().filter_map(|(_, report)| report.backup_key.as_ref());
        let is_encrypted = keys.any(|key| !key.id.is_empty());
        let names: Vec<String> = self
            .reports()
            .filter(|(_, report)| report.backup.is_some() && report.backup_key.is_none())
            .map(|(member, _)| label(member))
            .collect();
        if !is_encrypted || names.is_empty() {
            return;
        }
        let summary = format!(
            "The continuous backup is encrypted, but an older release on {} uploads all changes in plain.",
            format_list(names)
        );
        let advice = "Upgrade each such member, or restart it without --backup-url. kontiki utl archive verify counts the \
            plain objects.";
        self.add(Severity::Critical, Kind::BackupNotEncrypted, 0, summary, advice);
    }

    pub(super) fn check_backup_key(&mut self) {
        let keys = self.reports().filter_map(|(member, report)| Some((member, report.backup_key.as_ref()?)));
        let (lacking, uploaders): (Vec<_>, Vec<_>) = keys.partition(|(_, key)| key.is_missing);
        let Some((first, key)) = lacking.first() else { return };
        let (severity, effect) = if uploaders.is_empty() {
            (Severity::Critical, "Nothing is backed up.")
        } else {
            (Severity::Warning, "Only the other members upload.")
        };
        let summary = format!(
            "The continuous backup is encrypted with the key {}, which is missing on {}. {effect}",
            key.id,
            format_list(lacking.iter().map(|(member, _)| label(member)))
        );
        let advice = "Restart each such member with a --backup-key-file that has this key. If the key is lost, so is that \
            archive: give all members a new --backup-url.";
        let member_id = if lacking.len() == 1 { first.id } else { 0 };
        self.add_once(severity, Kind::BackupKeyMissing, member_id, summary, advice);
    }

    /// Reports an archive whose key no member prefers. One outdated key file can switch a new archive to a retired key,
    /// and an archive never switches back.
    pub(super) fn check_outdated_backup_key(&mut self) {
        let keys: Vec<_> = self.reports().filter_map(|(_, report)| report.backup_key.as_ref()).collect();
        let is_outdated =
            keys.iter().all(|key| !key.id.is_empty() && !key.is_missing && key.id != key.first_id);
        // A member without a report may be the one that prefers the key.
        if keys.len() < self.cluster.members.len() || !is_outdated {
            return;
        }
        let Some(key) = keys.first() else { return };
        let summary = format!(
            "The continuous backup is encrypted with the key {}, which is first in no member's key file.",
            key.id
        );
        let advice = "An archive never returns to an earlier key. If this one is not meant, rotate to a key that is new.";
        self.add(Severity::Warning, Kind::BackupKeyOutdated, 0, summary, advice);
    }

    pub(super) fn check_backup(&mut self) {
        const FAILING: &str = "The members' logs have the error. Check that --backup-url is reachable and has room, and \
            that its credentials are valid.";
        if self.has_critical(Kind::BackupKeyMissing) {
            return;
        }
        let Some(backup) = self.cluster.backup else { return };
        // Without a leader the backup's age grows even though nothing is written, so only failures are reported.
        if self.cluster.leader_id == 0 && backup.failures == 0 {
            return;
        }

        let age = format_duration(backup.age_seconds);
        let failures = format_count(backup.failures, "time");
        let severity = if backup.age_seconds >= HOUR { Severity::Critical } else { Severity::Warning };
        let is_late = backup.age_seconds > backup.due_seconds;
        let has_failed = backup.failures > 0;
        match (is_late, has_failed) {
            (true, true) => {
                let summary =
                    format!("The continuous backup is failing, and lacks the changes of the last {age}.");
                self.add(severity, Kind::BackupFailing, 0, summary, FAILING);
            }
            (true, false) => {
                let summary = format!("The continuous backup lacks the changes of the last {age}.");
                let advice = "It catches up by itself after a full snapshot. Otherwise check how fast --backup-url is, \
                    and read the leader's log.";
                self.add(severity, Kind::BackupBehind, 0, summary, advice);
            }
            (false, true) => {
                let summary = format!(
                    "The continuous backup has failed {failures} in the last five minutes, but is not late."
                );
                self.add(Severity::Notice, Kind::BackupFailures, 0, summary, FAILING);
            }
            (false, false) => {}
        }
    }

    pub(super) fn check_scrub(&mut self) {
        // Contents are compared only among several members that all run this release.
        let members = &self.cluster.members;
        let uptimes =
            members.iter().map(|member| member.report.as_ref().map_or(0, |report| report.uptime_seconds));
        let shared_uptime = if members.len() > 1 { uptimes.min().unwrap_or(0) } else { 0 };

        for (member, report) in self.reports() {
            let name = label(member);
            let Some(scrub) = &report.scrub else { continue };
            let unread = self.age(scrub.read_at).min(report.uptime_seconds);
            let uncompared = self.age(scrub.compared_at).min(shared_uptime);
            if unread > scrub.due_seconds {
                let summary = format!(
                    "Member {name} has not finished a check of its files for {}. Damage could go unnoticed.",
                    format_duration(unread)
                );
                let advice = "Read its log. If its disk can take it, raise --scrub-bytes-per-second.";
                self.add(Severity::Warning, Kind::ScrubOverdue, member.id, summary, advice);
            } else if uncompared > scrub.due_seconds {
                let summary = format!(
                    "Member {name} has not found a majority with the same data for {}.",
                    format_duration(uncompared)
                );
                let advice = "Its log says which members differ, or do not finish their checks.";
                self.add(Severity::Warning, Kind::ComparisonOverdue, member.id, summary, advice);
            }
            let repaired = self.age(scrub.repaired_at);
            if scrub.repairs > 0 && repaired < DAY {
                let summary = format!(
                    "Member {name} had damaged data, and repaired itself {} ago.",
                    format_duration(repaired)
                );
                let advice =
                    "Its log has the cause. Check its disk and its memory: a repair does not fix them.";
                self.add(Severity::Warning, Kind::Repaired, member.id, summary, advice);
            }
        }
    }
}
