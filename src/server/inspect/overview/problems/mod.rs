//! Diagnoses a cluster's problems from its members' states, and attaches advice to each, for the `Overview` service. It
//! does no I/O.
//!
//! Each cause yields one problem: consequences of a worse problem are omitted, and a problem that several members share
//! is listed once.

mod certificates;
mod data;
mod members;
mod speed;
#[cfg(test)]
mod tests;

use std::cmp::Reverse;

use crate::{
    state::Alarm,
    types::NodeId,
    wire::kontikipb::{MemberReport, MemberState, OverviewResponse, Problem, problem::Severity},
};

const HOUR: u64 = 3600;
const DAY: u64 = 24 * HOUR;

/// Returns the problems of `cluster`, most severe first. `alarms` may name members that have been removed.
pub(super) fn find(cluster: &OverviewResponse, alarms: &[Alarm]) -> Vec<Problem> {
    let mut findings = Findings { cluster, problems: Vec::new() };
    findings.quorum();
    findings.alarms(alarms);
    findings.certificates();
    findings.members();
    findings.quota(alarms);
    findings.prefix_quotas();
    findings.speed();
    findings.backup();
    findings.scrub();
    findings.versions();
    findings.problems.sort_by_key(|problem| Reverse(problem.severity));
    findings.problems
}

struct Findings<'c> {
    cluster: &'c OverviewResponse,
    problems: Vec<Problem>,
}

impl<'c> Findings<'c> {
    /// Records a problem. `member_id` is the affected member, or 0 if the problem concerns the whole cluster.
    fn add(&mut self, severity: Severity, kind: &str, member_id: u64, summary: String, advice: &str) {
        let (kind, advice) = (kind.to_owned(), advice.to_owned());
        self.problems.push(Problem { severity: severity.into(), kind, summary, advice, member_id });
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
fn listed(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// Formats a count with its noun in the singular or plural, such as "1 voter" or "3 voters".
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a duration in the largest unit that fits into it at least twice, such as "90 minutes" or "2 hours".
fn span(seconds: u64) -> String {
    let units = [(DAY, "day"), (HOUR, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "second"));
    counted(seconds / length, unit)
}
