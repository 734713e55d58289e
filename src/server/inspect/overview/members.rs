//! Builds each member's `MemberState` for the `Overview` service from that member's own report and the leader's. It
//! does no I/O.

use crate::{
    membership::Member,
    server::{inspect::gather::NoResponse, settings::config::COMPAT_VERSION},
    state::{Alarm, AlarmKind},
    types::NodeId,
    wire::kontikipb::{BackupState, MemberReport, MemberState},
};

/// The outcome of contacting one member for an overview: whether it is reachable, which version it runs, and its report
/// if it sent one.
#[derive(Debug, Default)]
pub(super) struct Contact {
    reachable: bool,
    reason: String,
    runs_etcd: bool,
    etcd_version: String,
    report: Option<MemberReport>,
    /// Whether the member has announced its stop, and has not returned since.
    pub was_stopped: bool,
}

impl Contact {
    pub fn reported(report: MemberReport, etcd_version: String) -> Self {
        Self { reachable: true, etcd_version, report: Some(report), ..Self::default() }
    }

    /// Creates the `Contact` for a member to which no request was sent. The member counts as reachable if a peer link
    /// to it is connected.
    pub fn of_link(is_connected: bool) -> Self {
        let reason = if is_connected { "" } else { "this member has no connection to it" };
        Self { reachable: is_connected, reason: reason.into(), ..Self::default() }
    }

    /// Creates the `Contact` for a member that has sent no report, but whose Raft streams are up. They outweigh a
    /// failed request, because they are what the cluster runs on. `etcd_version` is set if the streams come from etcd.
    pub fn connected(error: NoResponse, etcd_version: Option<String>) -> Self {
        let runs_etcd = etcd_version.is_some();
        // With a version but no report, a member is taken for an earlier release.
        let of_earlier_release = if error.is_unsupported { COMPAT_VERSION } else { "" };
        let etcd_version = etcd_version.unwrap_or_else(|| of_earlier_release.to_owned());
        Self { reachable: true, reason: error.why, runs_etcd, etcd_version, ..Self::default() }
    }

    /// Creates the `Contact` for a member that has neither responded nor has Raft streams. `report` is one that it has
    /// just sent by itself.
    pub fn unreachable(reason: String, etcd_version: Option<String>, report: Option<MemberReport>) -> Self {
        let runs_etcd = etcd_version.is_some();
        Self { reason, runs_etcd, etcd_version: etcd_version.unwrap_or_default(), report, ..Self::default() }
    }
}

/// Builds the `MemberState` of each contacted member, including its lag. The result is sorted by name, with unnamed
/// members last.
pub(super) fn states(
    contacts: Vec<(&Member, Contact)>,
    leader: Option<NodeId>,
    alarms: &[Alarm],
) -> Vec<MemberState> {
    let mut states: Vec<MemberState> =
        contacts.into_iter().map(|(member, contact)| state(member, contact, leader, alarms)).collect();
    for at in 0..states.len() {
        let lag = lag(&states[at], &states);
        states[at].lag_known = lag.is_some();
        states[at].lag_entries = lag.unwrap_or(0);
    }
    states.sort_by_key(|state| (state.name.is_empty(), state.name.clone(), state.id));
    states
}

/// Builds the `MemberState` of one member, apart from its lag, which depends on the other members' reports.
fn state(member: &Member, contact: Contact, leader: Option<NodeId>, alarms: &[Alarm]) -> MemberState {
    let mut alarm_names = Vec::new();
    for alarm in alarms.iter().filter(|alarm| alarm.member == member.id) {
        match alarm.kind {
            AlarmKind::None => {}
            AlarmKind::NoSpace => alarm_names.push("NOSPACE".to_owned()),
            AlarmKind::Corrupt => alarm_names.push("CORRUPT".to_owned()),
        }
    }
    let kontiki_version = contact.report.as_ref().map(|report| report.kontiki_version.clone());
    MemberState {
        id: member.id.0,
        name: member.name.clone(),
        peer_urls: member.peer_urls.clone(),
        client_urls: member.client_urls.clone(),
        is_leader: leader == Some(member.id),
        is_learner: member.learner,
        reachable: contact.reachable,
        reason: contact.reason,
        lag_entries: 0,
        lag_known: false,
        kontiki_version: kontiki_version.unwrap_or_default(),
        etcd_version: contact.etcd_version,
        runs_etcd: contact.runs_etcd,
        alarms: alarm_names,
        report: contact.report,
        was_stopped: contact.was_stopped,
    }
}

/// Returns how many entries `member` is behind, or `None` if that is unknown, as when there is no leader. The reports
/// were taken at different times, so indexes are compared within a single report where possible.
fn lag(member: &MemberState, all: &[MemberState]) -> Option<u64> {
    let leader = all.iter().find(|state| state.is_leader)?;
    let unreplicated = unreplicated_entries(member, leader);
    let Some(report) = &member.report else { return unreplicated };

    if let Some(unreplicated) = unreplicated {
        let unapplied = report.committed_index.saturating_sub(report.applied_index);
        return Some(unreplicated.max(unapplied));
    }
    let newest_committed =
        all.iter().filter_map(|state| state.report.as_ref()).map(|report| report.committed_index).max()?;
    Some(newest_committed.saturating_sub(report.applied_index))
}

/// Returns how many committed entries the log of `member` lacks, if the report of `leader` shows that.
fn unreplicated_entries(member: &MemberState, leader: &MemberState) -> Option<u64> {
    let report = leader.report.as_ref()?;
    // A new leader does not know a member's matched index until that member has responded.
    let progress = report
        .progress
        .iter()
        .find(|progress| progress.member_id == member.id && progress.matched_index > 0)?;
    Some(report.committed_index.saturating_sub(progress.matched_index))
}

/// Strips `members` down to the information that the member `me` publishes at `/metrics` and `/debug/vars`, for a
/// caller who is not root.
pub(super) fn restrict(members: &mut [MemberState], me: NodeId) {
    for member in members.iter_mut() {
        let MemberState {
            id, is_leader, is_learner, reachable, reason, etcd_version, alarms, report, ..
        } = std::mem::take(member);
        let report = report.map(public_part);
        let is_learner = is_learner && id == me.0;
        *member = MemberState {
            id,
            is_leader,
            is_learner,
            reachable,
            reason,
            etcd_version,
            alarms,
            report,
            ..MemberState::default()
        };
    }
    members.sort_by_key(|member| member.id);
}

/// Returns the fields of `report` that the member's metrics show to anybody. A new field stays out unless it is added
/// here.
fn public_part(report: MemberReport) -> MemberReport {
    MemberReport {
        leader_id: report.leader_id,
        term: report.term,
        committed_index: report.committed_index,
        applied_index: report.applied_index,
        progress: report.progress,
        size_bytes: report.size_bytes,
        used_bytes: report.used_bytes,
        quota_bytes: report.quota_bytes,
        keys: report.keys,
        uptime_seconds: report.uptime_seconds,
        scrub: report.scrub,
        backup: report.backup,
        leader_changes: report.leader_changes,
        fsync: report.fsync,
        samples: report.samples,
        requests: report.requests,
        quotas_hash: report.quotas_hash,
        relay_target_id: report.relay_target_id,
        ..MemberReport::default()
    }
}

/// Returns the state of the continuous backup for the whole cluster, or `None` if no member reports one.
///
/// Followers learn late what the leader has uploaded, and a member without a leader misses the newest changes. So the
/// report with the lowest backup age is used, preferring members that have a leader. The failure count is the highest
/// of any member.
pub(super) fn backup(members: &[MemberState]) -> Option<BackupState> {
    let reports = members.iter().filter_map(|member| member.report.as_ref());
    let backups = reports.filter_map(|report| Some((report, report.backup?)));
    let failures = backups.clone().map(|(_, backup)| backup.failures).max()?;
    let (_, best) = backups.min_by_key(|(report, backup)| {
        let is_cut_off = report.leader_id == 0;
        (is_cut_off, backup.age_seconds, -backup.complete_at)
    })?;
    Some(BackupState { failures, ..best })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::kontikipb::LogProgress;

    fn report(committed_index: u64, applied_index: u64, progress: &[(u64, u64)]) -> Contact {
        let progress = progress.iter().map(|&(member_id, matched_index)| LogProgress {
            member_id,
            matched_index,
            stalled_seconds: 0,
        });
        let report = MemberReport {
            committed_index,
            applied_index,
            progress: progress.collect(),
            ..Default::default()
        };
        Contact::reported(report, String::new())
    }

    /// Returns the lag computed for each of `contacts`. They are numbered from 1, and member 1 is the leader.
    fn lags(contacts: Vec<Contact>) -> Vec<Option<u64>> {
        let member = |id| Member {
            id: NodeId(id),
            name: String::new(),
            peer_urls: Vec::new(),
            client_urls: Vec::new(),
            learner: false,
        };
        let members: Vec<_> = (1..=contacts.len() as u64).map(member).collect();
        let states = states(members.iter().zip(contacts).collect(), Some(NodeId(1)), &[]);
        states.iter().map(|state| state.lag_known.then_some(state.lag_entries)).collect()
    }

    #[test]
    fn lag_is_what_a_member_lacks_or_has_not_applied() {
        let leader = report(900, 900, &[(1, 900), (2, 900), (3, 900), (4, 400), (5, 0), (6, 0)]);
        let earlier = report(100, 100, &[]);
        let applying = report(900, 700, &[]);
        let new = report(0, 0, &[]);
        assert_eq!(
            lags(vec![leader, earlier, applying, Contact::of_link(true), Contact::of_link(false), new]),
            [Some(0), Some(0), Some(200), Some(500), None, Some(900)]
        );
        let led_by_etcd = vec![Contact::of_link(true), report(900, 900, &[]), report(600, 500, &[])];
        assert_eq!(lags(led_by_etcd), [None, Some(0), Some(400)]);
    }

    #[test]
    fn connected_member_without_report_has_a_version_only_if_it_can_have_none() {
        let contact = |is_unsupported, etcd: Option<&str>| {
            let contact =
                Contact::connected(NoResponse { why: "why".into(), is_unsupported }, etcd.map(Into::into));
            assert!(contact.reachable);
            contact.etcd_version
        };
        assert_eq!(contact(true, Some("3.6.1")), "3.6.1");
        assert_eq!(contact(true, None), COMPAT_VERSION, "it runs an earlier release");
        assert_eq!(contact(false, None), "", "it hangs");
    }

    #[test]
    fn backup_state_comes_from_freshest_member_with_a_leader() {
        let member = |leader_id, age_seconds, failures| {
            let backup = Some(BackupState { age_seconds, failures, ..Default::default() });
            MemberState {
                report: Some(MemberReport { leader_id, backup, ..Default::default() }),
                ..Default::default()
            }
        };
        let best = backup(&[member(0, 0, 0), member(1, 90, 2), member(1, 70, 0)]).expect("all have one");
        assert_eq!((best.age_seconds, best.failures), (70, 2));
        assert_eq!(backup(&[MemberState::default()]), None);
    }
}
