//! The task with which each member evaluates the problem list regularly, and writes it to its log and its metrics.

use std::{sync::Arc, time::Duration};

use super::{
    Purpose,
    history::SAMPLE_SECONDS,
    problems::{Finding, Kind},
    tracker::{Change, Tracker},
};
use crate::{
    runtime::{Clock as _, Runtime},
    server::{inspect::Inspector, metrics::ProblemMetrics},
    sync::lock,
    types::NodeId,
    wire::kontikipb::problem::Severity,
};

impl<R: Runtime> Inspector<R> {
    /// Samples the member and evaluates the problem list every `SAMPLE_SECONDS`, until `stop` completes. The samples
    /// are aligned to the wall clock, so that those of all members cover the same periods.
    pub async fn monitor_until(self: Arc<Self>, stop: impl Future<Output = ()>) {
        let clock = self.member.runtime().clock();
        let period = u64::from(SAMPLE_SECONDS) * 1000;
        let monitor = async {
            update_gauge(&Tracker::default(), &self.overview.gauges);
            self.overview.reporter.measure().await;
            loop {
                clock.sleep(Duration::from_millis(period - clock.unix_millis() % period)).await;
                self.overview.reporter.sample().await;
                // The learner of a trial must not load the cluster, and its log is the command's output.
                if !self.member.settings().on_trial {
                    self.evaluate().await;
                }
            }
        };
        tokio::select! { biased; () = stop => {}, () = monitor => {} }
    }

    async fn evaluate(&self) {
        let (_, findings) = self.diagnose(Purpose::Monitor, 0).await;
        let mut tracker = lock(&self.overview.tracker);
        let changes = tracker.update(findings);
        update_gauge(&tracker, &self.overview.gauges);
        drop(tracker);
        for change in changes {
            match change {
                Change::Began(finding) => log_beginning(&finding),
                Change::Ended(Finding { kind, problem, .. }) => {
                    tracing::info!(kind = kind.name(), summary = problem.summary, "problem ended");
                }
            }
        }
    }
}

fn label(severity: Severity) -> &'static str {
    match severity {
        Severity::Notice => "notice",
        Severity::Warning => "warning",
        Severity::Critical => "critical",
    }
}

fn log_beginning(finding: &Finding) {
    let problem = &finding.problem;
    let kind = finding.kind.name();
    let severity = label(problem.severity());
    let member_id = if problem.member_id == 0 { None } else { Some(NodeId(problem.member_id).to_string()) };
    let summary = problem.summary.as_str();
    let advice = problem.advice.as_str();
    if problem.severity() == Severity::Notice {
        tracing::info!(kind, severity, member_id, summary, advice, "problem began");
    } else {
        tracing::warn!(kind, severity, member_id, summary, advice, "problem began");
    }
}

/// Sets the gauge for each kind and severity. All series exist from the start, so that a rule sees each one rise.
fn update_gauge(tracker: &Tracker, gauges: &ProblemMetrics) {
    for kind in Kind::ALL {
        for severity in kind.severities() {
            let count = tracker
                .active()
                .filter(|finding| finding.kind == *kind && finding.problem.severity() == *severity)
                .count();
            gauges.problems.with_label_values(&[kind.name(), label(*severity)]).set(count as i64);
        }
    }
}
