//! Unit tests of the overview's problem diagnosis. Each case modifies the overview of a healthy cluster and lists the
//! expected problems by severity, kind and a part of the summary.

use super::{Severity::*, *};
use crate::{
    state::AlarmKind,
    wire::{
        etcdserverpb::ResponseHeader,
        kontikipb::{BackupState, CertificateState, Latency, ScrubState},
    },
};

const NOW: i64 = 1_800_000_000;
const DAYS: i64 = DAY as i64;

type Cluster = OverviewResponse;
type Expected<'a> = &'a [(Severity, &'a str, &'a str)];

/// Returns the overview of a healthy cluster with `count` members, named m1, m2 and so on, as reported by its leader
/// m1.
fn healthy(count: u64) -> Cluster {
    let scrub =
        ScrubState { read_at: NOW - 30, compared_at: NOW - 30, due_seconds: 7200, ..Default::default() };
    let member = |id| MemberState {
        id,
        name: format!("m{id}"),
        peer_urls: vec![format!("http://m{id}:2380")],
        client_urls: vec![format!("http://m{id}:2379")],
        is_leader: id == 1,
        reachable: true,
        lag_known: true,
        kontiki_version: "1.0.0".into(),
        etcd_version: "3.5.0".into(),
        report: Some(MemberReport {
            leader_id: 1,
            used_bytes: 790,
            quota_bytes: 1000,
            uptime_seconds: 10 * DAY,
            scrub: Some(scrub),
            leader_changes: 3,
            fsync: latency(1000, 0.004, 0.03),
            requests: latency(1000, 0.01, 0.2),
            ..Default::default()
        }),
        ..Default::default()
    };
    Cluster {
        header: Some(ResponseHeader { member_id: 1, ..Default::default() }),
        members: (1..=count).map(member).collect(),
        leader_id: 1,
        unix_seconds: NOW,
        ..Default::default()
    }
}

fn latency(count: u64, median_seconds: f64, p99_seconds: f64) -> Option<Latency> {
    Some(Latency { count, median_seconds, p99_seconds })
}

impl Cluster {
    fn with(mut self, id: usize, change: impl FnOnce(&mut MemberState)) -> Self {
        change(&mut self.members[id - 1]);
        self
    }

    fn reporting(self, id: usize, change: impl FnOnce(&mut MemberReport)) -> Self {
        self.with(id, |member| change(member.report.as_mut().expect("it is reachable")))
    }

    fn scrubbed(self, id: usize, change: impl FnOnce(&mut ScrubState)) -> Self {
        self.reporting(id, |report| change(report.scrub.as_mut().expect("each report has it")))
    }

    fn down(self, id: usize) -> Self {
        self.with(id, |m| (m.reachable, m.reason, m.report) = (false, "it is down".into(), None))
    }

    fn learner(self, id: usize) -> Self {
        self.with(id, |member| member.is_learner = true)
    }

    fn led_by(mut self, leader_id: u64) -> Self {
        for member in &mut self.members {
            member.is_leader = member.id == leader_id;
            member.report.iter_mut().for_each(|report| report.leader_id = leader_id);
        }
        Self { leader_id, ..self }
    }

    /// Adds a certificate to the report of member `id`. Its validity starts at `from` and ends at `to`, both in days
    /// from `NOW`.
    fn certified(self, id: usize, flag: &str, (from, to): (i64, i64)) -> Self {
        let (not_before, not_after) = (NOW + from * DAYS, NOW + to * DAYS);
        let certificate =
            CertificateState { flag: flag.into(), subject: "CN=a".into(), not_before, not_after };
        self.reporting(id, |report| report.certificates.push(certificate))
    }
}

#[track_caller]
fn check_with(cluster: Cluster, alarms: &[Alarm], expected: Expected<'_>) {
    let found = find(&cluster, alarms);
    let fits = found.iter().zip(expected).all(|(problem, (severity, kind, text))| {
        (problem.severity(), problem.kind.as_str()) == (*severity, *kind) && problem.summary.contains(text)
    });
    assert!(fits && found.len() == expected.len(), "{found:#?}");
    assert!(
        found.iter().all(|problem| problem.summary.ends_with('.') && !problem.advice.is_empty()),
        "{found:#?}"
    );
}

#[track_caller]
fn check(cluster: Cluster, expected: Expected<'_>) {
    check_with(cluster, &[], expected);
}

#[test]
fn healthy_cluster_has_no_problems_even_right_after_start() {
    for count in 1..=5 {
        check(healthy(count), &[]);
        let fresh = (1..=count as usize).fold(healthy(count), |cluster, id| {
            let scrub = Some(ScrubState { due_seconds: 7200, ..Default::default() });
            let fsync = latency(3, 0.1, 0.9);
            cluster.reporting(id, |report| *report = MemberReport { scrub, fsync, ..Default::default() })
        });
        let backup = Some(BackupState { age_seconds: 2, due_seconds: 60, ..Default::default() });
        check(Cluster { backup, ..fresh }, &[]);
    }
}

#[test]
fn members_that_are_down_count_against_the_quorum() {
    let last = "m3 cannot be reached (it is down). If one more voter fails, the cluster stops.";
    check(healthy(3).down(3), &[(Critical, "unreachable", last)]);
    check(healthy(4).down(3), &[(Critical, "unreachable", last)]);
    check(healthy(5).down(3), &[(Warning, "unreachable", "can lose 1 more voter.")]);
    check(healthy(2).learner(2).down(2), &[(Warning, "unreachable", "the quorum is not affected")]);
    let lost = [
        (Critical, "no_quorum", "it takes 2 of 3 voters, and m2 and m3 cannot be reached"),
        (Warning, "unreachable", "m2"),
        (Warning, "unreachable", "m3"),
    ];
    check(healthy(3).down(2).down(3).led_by(0), &lost);
    check(healthy(3).down(2).down(3), &lost);
    check(healthy(3).down(2).down(3).led_by(2), &lost);
    check(healthy(4).learner(4).down(2).down(3).led_by(0), &lost);
    check(healthy(3).led_by(0), &[(Critical, "no_leader", "knows no leader")]);
    let unseen = [(Critical, "unreachable", "m3"), (Critical, "unreachable", "m4")];
    check(healthy(4).down(3).down(4).led_by(2), &unseen);
}

#[test]
fn a_restricted_response_makes_no_claim_about_voters() {
    let restricted = |mut cluster: Cluster| {
        for member in &mut cluster.members {
            *member = MemberState { name: String::new(), client_urls: Vec::new(), ..member.clone() };
        }
        Cluster { restricted: true, ..cluster }
    };
    check(restricted(healthy(3)), &[]);
    let down = [(Warning, "unreachable", "Member 2 cannot"), (Warning, "unreachable", "Member 3 cannot")];
    check(restricted(healthy(3).down(2).down(3)), &down);
    let lost = (Critical, "no_quorum", "reaches 1 of 3 members");
    check(restricted(healthy(3).down(2).down(3).led_by(0)), &[lost, down[0], down[1]]);
}

#[test]
fn added_member_is_reported_until_it_is_a_running_voter() {
    let added = |cluster: Cluster| cluster.down(4).with(4, |m| (m.name, m.client_urls) = Default::default());
    let never = "Member 4 at http://m4:2380 has never started";
    check(added(healthy(4).learner(4)), &[(Notice, "never_started", never)]);
    check(added(healthy(4)), &[(Critical, "never_started", never)]);
    check(
        healthy(4).learner(4).with(4, |m| m.lag_entries = 9000),
        &[(Notice, "learner_behind", "9000 entries")],
    );
    check(healthy(4).learner(4).with(4, |m| m.lag_known = false), &[]);
    check(healthy(4).learner(4), &[(Notice, "learner_ready", "m4 has caught up")]);
}

#[test]
fn lagging_and_slow_members_are_reported() {
    check(healthy(3).with(2, |m| m.lag_entries = 4999), &[]);
    check(healthy(3).with(2, |m| m.lag_entries = 5000), &[(Warning, "lag", "m2 is 5000 entries behind")]);
    check(
        healthy(3).reporting(2, |r| r.leader_id = 0),
        &[(Warning, "cut_off", "m2 runs, but knows no leader")],
    );
    let silent = healthy(3).with(2, |m| (m.kontiki_version, m.etcd_version, m.report) = Default::default());
    check(silent, &[(Warning, "no_report", "m2 is connected")]);
    let syncs = |median, p99| healthy(3).reporting(2, |r| r.fsync = latency(100, median, p99));
    check(syncs(0.002, 0.7), &[(Warning, "slow_fsync", "2 ms and the 99th percentile 700 ms")]);
    check(healthy(3).reporting(2, |r| r.fsync = latency(99, 0.002, 0.7)), &[]);
    check(syncs(0.08, 0.1), &[(Warning, "slow_fsync", "m2 syncs slowly")]);
    check(healthy(3).reporting(3, |r| r.leader_changes = 4), &[(Warning, "leader_changes", "4 times")]);
    let slow = healthy(3).reporting(2, |r| r.requests = latency(500, 0.01, 3.0));
    let slow = slow.reporting(3, |r| r.requests = latency(500, 0.01, 2.0));
    check(slow.clone(), &[(Warning, "slow_requests", "to member m2")]);
    check(slow.led_by(0), &[(Critical, "no_leader", "")]);
}

#[test]
fn alarms_and_a_nearly_full_quota_are_reported() {
    let alarm = |member, kind| Alarm { member: NodeId(member), kind };
    let full = || healthy(3).reporting(2, |r| r.used_bytes = 950).reporting(3, |r| r.used_bytes = 800);
    check(full(), &[(Warning, "near_quota", "m2 uses 95% of its quota")]);
    check(healthy(1).reporting(1, |r| r.quota_bytes = 0), &[]);
    let both = [alarm(2, AlarmKind::NoSpace), alarm(3, AlarmKind::NoSpace)];
    check_with(full(), &both, &[(Critical, "no_space", "raised for m2 and m3:")]);
    check_with(healthy(3), &[alarm(2, AlarmKind::Corrupt)], &[(Critical, "corrupt", "raised for m2:")]);
    check_with(healthy(3), &[alarm(9, AlarmKind::Corrupt)], &[(Critical, "corrupt", "raised:")]);
}

#[test]
fn certificate_expiry_warning_scales_with_lifetime() {
    let valid = |days| healthy(3).certified(2, "--cert-file", days);
    check(valid((-335, 30)), &[]);
    check(valid((-336, 29)), &[(Warning, "certificate_expires", "(--cert-file of m2) expires in 29 days")]);
    check(valid((-2, 1)), &[]);
    check(valid((-9, 1)), &[(Warning, "certificate_expires", "in 24 hours")]);
    check(valid((-9, -3)), &[(Critical, "certificate_expired", "expired 3 days ago")]);
    check(valid((2, 90)), &[(Critical, "certificate_not_yet_valid", "another 2 days")]);
    let handle =
        valid((-9, 1)).certified(2, "--peer-cert-file", (-9, 1)).certified(3, "--cert-file", (-9, 1));
    check(handle, &[(Warning, "certificate_expires", "(--cert-file and --peer-cert-file of m2 and m3)")]);
}

#[test]
fn late_backups_and_overdue_scrubs_are_reported() {
    let backup = |age_seconds, failures| Cluster {
        backup: Some(BackupState { age_seconds, failures, due_seconds: 60, ..Default::default() }),
        ..healthy(3)
    };
    check(backup(60, 0), &[]);
    check(backup(0, 1), &[(Notice, "backup_failures", "failed 1 time in")]);
    check(backup(61, 0), &[(Warning, "backup_behind", "last 61 seconds")]);
    check(backup(600, 9), &[(Warning, "backup_failing", "last 10 minutes")]);
    check(backup(7200, 9), &[(Critical, "backup_failing", "last 2 hours")]);
    check(healthy(3).scrubbed(2, |s| s.read_at = 0), &[(Warning, "scrub_overdue", "for 10 days")]);
    let uncompared = |count| healthy(count).scrubbed(1, |s| s.compared_at = NOW - 3 * DAYS);
    check(uncompared(3), &[(Warning, "comparison_overdue", "for 3 days")]);
    check(uncompared(1), &[]);
    check(uncompared(2).reporting(2, |r| r.uptime_seconds = 60), &[]);
    let repaired = |ago| healthy(3).scrubbed(2, |s| (s.repairs, s.repaired_at) = (1, NOW - ago));
    check(repaired(300), &[(Warning, "repaired", "5 minutes ago")]);
    check(repaired(DAYS), &[]);
}

#[test]
fn problems_are_sorted_by_severity() {
    let mixed = healthy(5)
        .with(2, |m| (m.runs_etcd, m.etcd_version, m.report) = (true, "3.6.1".into(), None))
        .with(3, |m| (m.kontiki_version, m.report) = Default::default());
    let versions = "Kontiki 1.0.0 on m1 and m4; an earlier release of Kontiki on m3; etcd 3.6.1 on m2.";
    check(
        mixed.down(5).certified(4, "--cert-file", (-9, -3)),
        &[
            (Critical, "certificate_expired", ""),
            (Warning, "unreachable", ""),
            (Notice, "mixed_versions", versions),
        ],
    );
}
