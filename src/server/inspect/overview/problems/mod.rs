//! Diagnoses a cluster's problems from its members' states, and attaches advice to each. It does no I/O.
//!
//! A problem that several members share is listed once. A cause stands before its consequences: it gets at least their
//! severity, and its [`Kind`] comes earlier. A consequence whose advice would mislead is left out.

mod addresses;
mod certificates;
mod clients;
mod data;
mod disk;
mod kind;
mod links;
mod members;
mod process;
mod quota;
mod speed;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

pub(super) use self::{
    certificates::{warning_begins, warns_of_client, warns_of_other_authority},
    kind::Kind,
};
use crate::{
    go::human_size,
    state::Alarm,
    types::NodeId,
    wire::kontikipb::{Forecast, MemberReport, MemberState, OverviewResponse, Problem, problem::Severity},
};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// The maximum number of links or prefixes that one summary names.
const NAMED_MAX: usize = 3;

/// Whether a summary may name keys. The log must not.
#[derive(Clone, Copy)]
pub(super) enum Detail {
    WithKeys,
    WithoutKeys,
}

/// A problem, with what is needed to follow it over time.
#[derive(Clone, Debug)]
pub(super) struct Finding {
    pub kind: Kind,
    /// What tells this problem from others of its kind. By default, that is the member that it is about.
    pub subject: String,
    /// Whether an operator has probably caused it on purpose, and will end it soon.
    pub is_planned: bool,
    pub problem: Problem,
}

/// Returns the problems of `cluster`, most severe first. `alarms` may name members that have been removed.
pub(super) fn find(cluster: &OverviewResponse, alarms: &[Alarm], detail: Detail) -> Vec<Finding> {
    let links = links::of_cluster(cluster);
    let mut findings = Findings { cluster, links: &links, found: Vec::new() };
    // A rule may depend on what the rules before it have found.
    findings.check_certificates();
    findings.check_rejected_certificates();
    findings.check_differing_authorities();
    findings.check_clocks();
    findings.check_moved_members();
    findings.check_lookups();
    findings.check_processes();
    findings.check_disks();
    findings.check_links_down();
    findings.check_slow_links();
    findings.check_failing_connections();
    findings.check_stalled_replication();
    findings.check_quorum();
    findings.check_members();
    findings.check_corruption(alarms);
    findings.check_quota(alarms);
    findings.check_v2_data();
    findings.check_uncompacted_history();
    findings.check_prefix_quotas(detail);
    findings.check_clients();
    findings.check_speed();
    findings.check_plain_uploads();
    findings.check_backup_key();
    findings.check_outdated_backup_key();
    findings.check_backup();
    findings.check_scrub();
    findings.check_versions();
    sort(&mut findings.found);
    findings.found
}

/// Completes the `findings` for a caller who is not root with what the gauge shows to anybody: the kinds and severities
/// of the `active` problems.
pub(super) fn add_kinds<'f>(findings: &mut Vec<Finding>, active: impl Iterator<Item = &'f Finding>) {
    for finding in active {
        if findings.iter().any(|known| known.kind == finding.kind) {
            continue;
        }
        let name = finding.kind.name();
        let problem = Problem {
            severity: finding.problem.severity,
            kind: name.to_owned(),
            summary: format!("This member sees a problem of the kind {name}."),
            advice: "The details are in its log, and are shown to a user with the role root.".to_owned(),
            member_id: 0,
        };
        findings.push(Finding { kind: finding.kind, subject: String::new(), is_planned: false, problem });
    }
    sort(findings);
}

fn sort(findings: &mut [Finding]) {
    findings.sort_by_key(|finding| (Reverse(finding.problem.severity), finding.kind));
}

struct Findings<'c> {
    cluster: &'c OverviewResponse,
    links: &'c [links::Link<'c>],
    found: Vec<Finding>,
}

impl<'c> Findings<'c> {
    /// Records a problem. `member_id` is the affected member, or 0 if the problem concerns the whole cluster.
    fn add(
        &mut self,
        severity: Severity,
        kind: Kind,
        member_id: u64,
        summary: String,
        advice: &str,
    ) -> &mut Finding {
        debug_assert!(
            kind.severities().contains(&severity),
            "the gauge has no series for {kind:?} {severity:?}"
        );
        let problem = Problem {
            severity: severity.into(),
            kind: kind.name().to_owned(),
            summary,
            advice: advice.to_owned(),
            member_id,
        };
        self.found.push(Finding { kind, subject: member_id.to_string(), is_planned: false, problem });
        self.found.last_mut().expect("it was just added")
    }

    /// Records a problem of a kind that is listed only once. It has no subject, so that it remains the same problem
    /// over time when `member_id` changes.
    fn add_once(&mut self, severity: Severity, kind: Kind, member_id: u64, summary: String, advice: &str) {
        let finding = self.add(severity, kind, member_id, summary, advice);
        finding.subject.clear();
    }

    /// Returns whether a problem of `kind` was found for the member `member_id`.
    fn has(&self, kind: Kind, member_id: u64) -> bool {
        self.found.iter().any(|finding| finding.kind == kind && finding.problem.member_id == member_id)
    }

    fn has_critical(&self, kind: Kind) -> bool {
        self.found
            .iter()
            .any(|finding| finding.kind == kind && finding.problem.severity() == Severity::Critical)
    }

    fn has_any(&self, kind: Kind) -> bool {
        self.found.iter().any(|finding| finding.kind == kind)
    }

    fn member(&self, id: u64) -> Option<&'c MemberState> {
        self.cluster.members.iter().find(|member| member.id == id)
    }

    fn reports(&self) -> impl Iterator<Item = (&'c MemberState, &'c MemberReport)> + use<'c> {
        self.cluster.members.iter().filter_map(|member| Some((member, member.report.as_ref()?)))
    }

    /// Returns the seconds from `unix_seconds` to the time of the overview, or 0 if `unix_seconds` is later.
    fn age(&self, unix_seconds: i64) -> u64 {
        self.cluster.unix_seconds.saturating_sub(unix_seconds).max(0) as u64
    }
}

/// A member's name, or its id if that is not known.
fn label(member: &MemberState) -> String {
    if member.name.is_empty() { NodeId(member.id).to_string() } else { member.name.clone() }
}

/// Joins `items` into an English list, such as "a, b and c".
fn format_list(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// Joins the first [`NAMED_MAX`] of `items` into an English list, and counts the others.
fn format_short_list(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    if items.len() > NAMED_MAX {
        let others = items.split_off(NAMED_MAX);
        items.push(format!("{} more", others.len()));
    }
    format_list(items)
}

/// Formats a forecast as the end of a sentence, such as "in 2 days, at its present rate of 50 MB an hour".
fn format_forecast(forecast: &Forecast) -> String {
    format!(
        "in {}, at its present rate of {} an hour",
        format_duration(forecast.seconds_left),
        human_size(forecast.bytes_per_hour)
    )
}

/// Formats a count with its noun in the singular or plural, such as "1 voter" or "3 voters".
fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Returns `used` in percent of `limit`, rounded down. A limit of 0 means that there is none, and gives 0.
fn percent(used: u64, limit: u64) -> u64 {
    used.saturating_mul(100).checked_div(limit).unwrap_or(0)
}

/// Formats a duration in the largest unit that fits into it at least twice, such as "90 minutes" or "2 hours".
fn format_duration(seconds: u64) -> String {
    for (length, unit) in [(DAY, "day"), (HOUR, "hour"), (60, "minute")] {
        if seconds >= 2 * length {
            return format_count(seconds / length, unit);
        }
    }
    format_count(seconds, "second")
}
