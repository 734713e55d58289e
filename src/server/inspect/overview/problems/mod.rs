//! Decides what is wrong with a cluster, and says what to do. Pure.
//!
//! One cause gives one problem: what follows from a worse one is left out, and so is what several members share.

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

/// The problems of `cluster`, the worst first. `alarms` may name members that it no longer has.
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
    /// `member_id` is 0 for the whole cluster.
    fn add(&mut self, severity: Severity, kind: &str, member_id: u64, summary: String, advice: &str) {
        let (kind, advice) = (kind.to_owned(), advice.to_owned());
        self.problems.push(Problem { severity: severity.into(), kind, summary, advice, member_id });
    }

    fn reports(&self) -> impl Iterator<Item = (&'c MemberState, &'c MemberReport)> + use<'c> {
        self.cluster.members.iter().filter_map(|member| Some((member, member.report.as_ref()?)))
    }

    /// The seconds since a time; 0 if it lies ahead.
    fn age(&self, unix_seconds: i64) -> u64 {
        self.cluster.unix_seconds.saturating_sub(unix_seconds).max(0) as u64
    }
}

/// A member's name, or its id if that is not known.
fn label(member: &MemberState) -> String {
    if member.name.is_empty() { NodeId(member.id).to_string() } else { member.name.clone() }
}

/// As "a, b and c".
fn listed(items: impl IntoIterator<Item = String>) -> String {
    let mut items: Vec<String> = items.into_iter().collect();
    let last = items.pop().unwrap_or_default();
    if items.is_empty() { last } else { format!("{} and {last}", items.join(", ")) }
}

/// As "1 voter" or "3 voters".
fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// A time in the largest unit of which it has at least two.
fn span(seconds: u64) -> String {
    let units = [(DAY, "day"), (HOUR, "hour"), (60, "minute")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "second"));
    counted(seconds / length, unit)
}
