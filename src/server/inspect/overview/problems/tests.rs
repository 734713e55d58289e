//! Unit tests of the overview's problem diagnosis. Each case modifies the overview of a healthy cluster and lists the
//! expected problems by severity, kind and a part of the summary.

use super::{Severity::*, *};
use crate::{
    state::AlarmKind,
    wire::{
        etcdserverpb::ResponseHeader,
        kontikipb::{
            BackupState, CertificateState, CompactionState, DiskState, Latency, LinkState, PrefixQuota,
            ProcessState, ScrubState, link_state::Rejected,
        },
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
    let link = |member_id| LinkState { member_id, is_connected: true, ..Default::default() };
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
            election_timeout_millis: 1000,
            links: (1..=count).filter(|other| *other != id).map(link).collect(),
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

    /// Changes the link from member `from` to member `to`.
    fn linked(self, from: usize, to: u64, change: impl FnOnce(&mut LinkState)) -> Self {
        self.reporting(from, |report| {
            change(report.links.iter_mut().find(|link| link.member_id == to).expect("a peer"));
        })
    }

    fn down(mut self, id: usize) -> Self {
        for report in self.members.iter_mut().filter_map(|member| member.report.as_mut()) {
            report.links.iter_mut().for_each(|link| link.is_connected &= link.member_id != id as u64);
        }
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
        let not_before = NOW + from * DAYS;
        let not_after = NOW + to * DAYS;
        let certificate =
            CertificateState { flag: flag.into(), subject: "CN=a".into(), not_before, not_after };
        self.reporting(id, |report| report.certificates.push(certificate))
    }
}

#[track_caller]
fn check_with(cluster: Cluster, alarms: &[Alarm], expected: Expected<'_>) {
    let findings = find(&cluster, alarms, Detail::WithKeys);
    let found: Vec<Problem> = findings.into_iter().map(|finding| finding.problem).collect();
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
    // The leader has not stepped down yet.
    check(healthy(3).down(2).down(3), &lost[1..]);
    check(healthy(4).learner(4).down(2).down(3).led_by(0), &lost);
    check(healthy(3).led_by(0), &[(Critical, "no_leader", "has no leader")]);
    let unseen = [(Warning, "unreachable", "m3"), (Warning, "unreachable", "m4")];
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

#[test]
fn rejected_certificates_are_not_taken_for_stopped_members() {
    let rejects =
        |link: &mut LinkState| (link.connect_error, link.rejected) = ("x509".into(), Rejected::Peer.into());
    let still_connected = healthy(3).linked(1, 3, rejects).linked(2, 3, rejects);
    let text = "m1 rejects that of m3 (x509) and m2 rejects that of m3 (x509). The open connections still work. Member m3";
    check(still_connected, &[(Critical, "peer_certificate_rejected", text)]);

    let restarted = healthy(3).down(2).down(3).led_by(0).linked(1, 2, rejects).linked(1, 3, rejects);
    let findings = find(&restarted, &[], Detail::WithKeys);
    assert!(findings.iter().all(|finding| !finding.problem.advice.contains("Start")), "{findings:#?}");
    check(restarted, &[(Critical, "peer_certificate_rejected", ""), (Critical, "no_quorum", "")]);
}

#[test]
fn wrong_clock_stands_before_the_certificates_that_it_breaks() {
    let ahead = |seconds: f64| healthy(2).linked(1, 2, |link| link.clock_ahead_seconds = seconds);
    check(ahead(0.9), &[]);
    check(ahead(-5.0), &[(Warning, "clock_difference", "that of m1 is 5 seconds ahead of m2's")]);
    let invalid = (Critical, "certificate_not_yet_valid", "");
    check(
        ahead(3e5).certified(2, "--cert-file", (2, 90)),
        &[(Critical, "clock_difference", "3 days"), invalid],
    );
    check(ahead(5.0).certified(2, "--cert-file", (2, 90)), &[invalid, (Warning, "clock_difference", "")]);
}

#[test]
fn member_that_relays_blames_its_link_and_not_the_leader() {
    // As m1 sees it: it has lost the leader m2, to which m3 is connected.
    let cluster = healthy(3).led_by(2).down(2).linked(3, 2, |link| link.is_connected = true);
    let cluster = cluster.reporting(1, |report| (report.leader_id, report.relay_target_id) = (0, 3));
    let expected = [(Warning, "link_down", "from m1 to m2"), (Warning, "relaying", "requests to m3")];
    check(Cluster { leader_id: 0, ..cluster }, &expected);
}

#[test]
fn slow_probes_are_blamed_on_the_network_only_if_both_members_run() {
    let lossy = |slow| {
        healthy(3).linked(1, 2, |link| link.round_trip_seconds = [vec![0.001; 11], vec![0.2; slow]].concat())
    };
    check(lossy(3), &[]);
    check(lossy(4), &[(Warning, "slow_link", "between m1 and m2 (4 of 15 round trips")]);
    let paused = Some(ProcessState { paused_millis: 9000, longest_pause_millis: 9000, ..Default::default() });
    check(lossy(4).reporting(2, |report| report.process = paused), &[(Warning, "process_paused", "m2")]);
}

#[test]
fn each_restart_excuses_one_election() {
    let rolled = |changes| {
        let uptimes =
            (2..=5).fold(healthy(5), |cluster, id| cluster.reporting(id, |r| r.uptime_seconds = 60));
        uptimes.reporting(1, |report| report.leader_changes = changes)
    };
    check(rolled(7), &[]);
    check(rolled(8), &[(Warning, "leader_changes", "8 times")]);
}

#[test]
fn only_a_member_with_peers_needs_room_for_a_snapshot() {
    let disk = DiskState { data_free_bytes: 100 << 20, snapshot_bytes: 90 << 20, ..Default::default() };
    let small =
        |count| (1..=count).fold(healthy(count as u64), |all, id| all.reporting(id, |r| r.disk = Some(disk)));
    check(small(1), &[]);
    check(small(2), &[(Warning, "disk_too_small", "m1"), (Warning, "disk_too_small", "m2")]);
}

#[test]
fn history_is_reported_only_if_nobody_compacts_it() {
    let with = |is_automatic, compact_revision, unchanged_seconds| {
        let compaction = CompactionState { is_automatic, compact_revision, revision: 900, unchanged_seconds };
        healthy(1).reporting(1, |report| report.compaction = Some(compaction))
    };
    check(with(false, 0, 0), &[(Warning, "never_compacted", "has never been compacted")]);
    check(with(false, 5, 2 * DAY), &[(Warning, "never_compacted", "for at least 2 days")]);
    check(with(false, 5, 600), &[]);
    check(with(true, 0, 0), &[]);
    check(with(false, 0, 0).reporting(1, |report| report.keys = 500), &[]);
    let alarm = [Alarm { member: NodeId(1), kind: AlarmKind::NoSpace }];
    let full = with(false, 0, 0).reporting(1, |report| report.used_bytes = 1000);
    check_with(full, &alarm, &[(Critical, "never_compacted", ""), (Critical, "no_space", "")]);
}

#[test]
fn connection_may_outlive_a_short_lived_certificate() {
    assert!(!warns_of_client(0, DAYS, 3600, 9 * DAYS));
    assert!(warns_of_client(0, DAYS, DAYS + 1, DAYS + 1));
    assert!(warns_of_client(0, 365 * DAYS, 3600, 340 * DAYS));
}

#[test]
fn summaries_for_the_log_name_no_key() {
    let quota =
        PrefixQuota { prefix: "/secret/".into(), max_keys: Some(10), used_keys: 9, ..Default::default() };
    let cluster = Cluster { quotas: vec![quota], ..healthy(1) };
    let names_it = |detail| find(&cluster, &[], detail)[0].problem.summary.contains("secret");
    assert!(names_it(Detail::WithKeys) && !names_it(Detail::WithoutKeys));
}

#[test]
fn reference_lists_each_kind_with_its_severities() {
    let page = include_str!(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/reference/problems.md"));
    let rows = page.lines().filter_map(|line| line.strip_prefix("| `")?.split_once("` | "));
    let documented: Vec<_> =
        rows.map(|(kind, rest)| (kind, rest.split(" |").next().map(str::to_owned))).collect();
    let expected = Kind::ALL.iter().map(|kind| {
        let names: Vec<_> = kind.severities().iter().map(|one| one.as_str_name().to_lowercase()).collect();
        (kind.name(), Some(names.join(", ")))
    });
    assert_eq!(documented, expected.collect::<Vec<_>>());
}
