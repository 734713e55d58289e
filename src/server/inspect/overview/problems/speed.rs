//! Finds the overview's problems that concern performance: slow fsyncs, slow requests and frequent leader elections.

use super::{Findings, Kind, Severity, label};
use crate::wire::kontikipb::Latency;

/// The minimum number of measurements in a minute for their median to be reported as too slow. With fewer, a few
/// outliers would decide the median. `P99_COUNT_MIN` does the same for the 99th percentile.
const MEDIAN_COUNT_MIN: u64 = 10;
const P99_COUNT_MIN: u64 = 100;

/// On a quiet cluster, this many measurements suffice if their median is above the limit of the 99th percentile.
const FEW_COUNT_MIN: u64 = 3;

/// The latencies above which something is reported as slow.
#[derive(Clone, Copy)]
struct LatencyLimits {
    median_seconds: f64,
    p99_seconds: f64,
}

/// The limits for a disk's fsyncs. That of the 99th percentile is the threshold of etcd's fsync alert.
const FSYNC_MAX: LatencyLimits = LatencyLimits { median_seconds: 0.05, p99_seconds: 0.5 };
const REQUEST_MAX: LatencyLimits = LatencyLimits { median_seconds: 0.25, p99_seconds: 1.0 };

/// The number of leader elections in 15 minutes at which the overview starts to warn, as in etcd's alert. One more is
/// allowed for each member that was restarted in that time.
const LEADER_CHANGES_MIN: u64 = 4;
const LEADER_CHANGES_SECONDS: u64 = 15 * 60;

/// Returns a phrase that describes `latency` if its median or 99th percentile exceeds the given limit in seconds, and
/// there are enough measurements to tell.
fn describe_if_slow(latency: Option<&Latency>, limits: LatencyLimits) -> Option<String> {
    let Latency { count, median_seconds: median, p99_seconds: p99 } = *latency?;
    let is_slow = (count >= FEW_COUNT_MIN && median > limits.p99_seconds)
        || (count >= MEDIAN_COUNT_MIN && median > limits.median_seconds)
        || (count >= P99_COUNT_MIN && p99 > limits.p99_seconds);
    if !is_slow {
        return None;
    }
    Some(format!(
        "in the last minute, the median was {:.0} ms and the 99th percentile {:.0} ms",
        median * 1000.0,
        p99 * 1000.0
    ))
}

impl Findings<'_> {
    pub(super) fn check_speed(&mut self) {
        self.check_slow_fsyncs();
        self.check_frequent_elections();
        self.check_slow_requests();
    }

    fn check_slow_fsyncs(&mut self) {
        for (member, report) in self.reports() {
            let Some(how) = describe_if_slow(report.fsync.as_ref(), FSYNC_MAX) else { continue };
            let summary = format!("The disk of member {} syncs slowly: {how}.", label(member));
            let advice = "Writes wait for it, and it can cause elections. Give the WAL a fast disk of its own: stop the \
                member, move its WAL directory (member/wal by default) to that disk, and start it with that directory's new path \
                in --wal-dir.";
            self.add(Severity::Warning, Kind::SlowFsync, member.id, summary, advice);
        }
    }

    fn check_frequent_elections(&mut self) {
        let frequent = self.reports().filter(|(_, report)| {
            let window = report.uptime_seconds.min(LEADER_CHANGES_SECONDS);
            let restarts = self.reports().filter(|(_, other)| other.uptime_seconds < window).count();
            report.leader_changes >= LEADER_CHANGES_MIN + restarts as u64
        });
        if let Some(changes) = frequent.map(|(_, report)| report.leader_changes).max() {
            let summary = format!(
                "A leader was elected {changes} times in the last 15 minutes. Requests wait during each election."
            );
            let advice = "Unless members were restarted, heartbeats arrive too late: restart the members one at a time \
                with a longer --election-timeout.";
            self.add(Severity::Warning, Kind::LeaderChanges, 0, summary, advice);
        }
    }

    /// Reports the member with the slowest requests, among those that have a leader.
    fn check_slow_requests(&mut self) {
        let mut slow = Vec::new();
        for (member, report) in self.reports() {
            if report.leader_id != 0
                && let Some(latency) = &report.requests
                && let Some(how) = describe_if_slow(Some(latency), REQUEST_MAX)
            {
                slow.push((member, latency.p99_seconds, how));
            }
        }
        let slowest = slow.into_iter().max_by(|(_, a, _), (_, b, _)| a.total_cmp(b));
        if let Some((member, _, how)) = slowest {
            let summary = format!("Requests to member {} are slow: {how}.", label(member));
            let advice = "kontiki ctl top shows who sends them, and in which stage they wait.";
            self.add_once(Severity::Warning, Kind::SlowRequests, member.id, summary, advice);
        }
    }
}
