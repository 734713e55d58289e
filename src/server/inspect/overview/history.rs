//! Keeps half an hour of periodic readings of a member's metrics, and computes the rates and latencies between readings
//! for the member's overview report. It does no I/O.

use std::collections::VecDeque;

use crate::wire::kontikipb::{Latency, Sample};

/// The length of one sampling period, in seconds. A member reads its metrics at the end of each period.
pub(super) const SAMPLE_SECONDS: u32 = 5;

/// The number of sampling periods that a member keeps, which amounts to half an hour.
const SAMPLES_MAX: usize = 360;

/// A copy of the counts of a Prometheus latency histogram.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Buckets {
    /// The cumulative buckets, each as (upper bound in seconds, number of durations at or below that bound).
    pub at_most: Vec<(f64, u64)>,
    pub count: u64,
    pub sum_seconds: f64,
}

impl Buckets {
    /// Adds the counts of `other`, which must have the same bucket bounds, to this histogram.
    pub fn add(&mut self, other: &Self) {
        self.at_most.resize(other.at_most.len(), (0.0, 0));
        for ((bound, count), (other_bound, other_count)) in self.at_most.iter_mut().zip(&other.at_most) {
            *bound = *other_bound;
            *count += other_count;
        }
        self.count += other.count;
        self.sum_seconds += other.sum_seconds;
    }

    /// Returns the median and 99th percentile of the durations recorded since `earlier`, an older copy of this
    /// histogram. Returns `None` if there are no such durations.
    pub fn latency_since(&self, earlier: &Self) -> Option<Latency> {
        let count = self.count.saturating_sub(earlier.count);
        if count == 0 {
            return None;
        }

        // `earlier` has no buckets at all if its reading found no histogram.
        let mut at_most = self.at_most.clone();
        for ((_, count), (_, earlier_count)) in at_most.iter_mut().zip(&earlier.at_most) {
            *count = count.saturating_sub(*earlier_count);
        }
        let since = Self { at_most, count, sum_seconds: self.sum_seconds - earlier.sum_seconds };
        Some(Latency {
            count: since.count,
            median_seconds: since.quantile(0.5),
            p99_seconds: since.quantile(0.99),
        })
    }

    /// Estimates the quantile `share` (0 to 1) in seconds by interpolating within a bucket, as Prometheus does. Most
    /// durations are far below the first bound, so the first bucket is assumed to end at twice the mean if that is
    /// lower.
    fn quantile(&self, share: f64) -> f64 {
        let rank = share * self.count as f64;
        let mean = self.sum_seconds.max(0.0) / self.count as f64;
        let mut start = 0.0;
        let mut below = 0;
        for &(bound, count) in &self.at_most {
            if count as f64 >= rank {
                let end = if start == 0.0 { bound.min(2.0 * mean) } else { bound };
                return start + (end - start) * (rank - below as f64) / (count - below) as f64;
            }
            start = bound;
            below = count;
        }
        start
    }
}

/// One reading of a member's cumulative counters and latency histograms.
#[derive(Clone, Debug, Default)]
pub(super) struct Totals {
    pub unix_millis: u64,
    /// The time of the reading on the monotonic clock, in milliseconds.
    pub millis: u64,
    pub reads: u64,
    pub writes: u64,
    /// The number of failed reads and proposals, including those of the v2 API.
    pub failures: u64,
    /// The number of failed gRPC calls, including those rejected before a proposal, for example by a quota.
    pub errors: u64,
    pub requests: Buckets,
    pub fsyncs: Buckets,
    pub leader_changes: u64,
    pub backup_failures: u64,
    pub paused_millis: u64,
    /// The longest pause of the process since the previous reading. Unlike the other fields, it is not cumulative.
    pub longest_pause_millis: u64,
    pub throttled_periods: u64,
    /// The number of requests that were refused as too large.
    pub too_large: u64,
    pub invalid_tokens: u64,
    pub watches_compacted: u64,
}

impl Totals {
    /// Returns the time of this reading in Unix seconds, rounded to the nearest end of a sampling period. The rounding
    /// gives the samples of all members the same timestamps.
    fn period(&self) -> i64 {
        let millis = u64::from(SAMPLE_SECONDS) * 1000;
        ((self.unix_millis + millis / 2) / millis) as i64 * i64::from(SAMPLE_SECONDS)
    }

    fn sample_since(&self, earlier: &Self) -> Sample {
        let seconds = self.millis.saturating_sub(earlier.millis).max(1) as f64 / 1000.0;
        let rate = |now: u64, then: u64| now.saturating_sub(then) as f64 / seconds;
        Sample {
            unix_seconds: self.period(),
            reads: rate(self.reads, earlier.reads),
            writes: rate(self.writes, earlier.writes),
            failures: rate(self.failures, earlier.failures).max(rate(self.errors, earlier.errors)),
            requests: self.requests.latency_since(&earlier.requests),
            fsync: self.fsyncs.latency_since(&earlier.fsyncs),
        }
    }
}

/// The recent readings of a member's metrics, oldest first. It always holds at least one reading.
#[derive(Debug)]
pub(super) struct History(VecDeque<Totals>);

impl History {
    pub fn new(first: Totals) -> Self {
        Self(VecDeque::from([first]))
    }

    /// Appends a reading. If the wall clock was set back, first drops the readings whose periods are not before that of
    /// `totals`. The oldest reading is exempt: it only marks the start of a period, and a reading taken at startup may
    /// round to the same time as the next one.
    pub fn push(&mut self, mut totals: Totals) {
        while self.0.len() > 1
            && let Some(dropped) = self.0.pop_back_if(|last| last.period() >= totals.period())
        {
            // The late reading after a pause often rounds to the period of the next one.
            totals.longest_pause_millis = totals.longest_pause_millis.max(dropped.longest_pause_millis);
        }
        if self.0.len() > SAMPLES_MAX {
            self.0.pop_front();
        }
        self.0.push_back(totals);
    }

    /// Returns the newest reading that is at least `seconds` older than `now`, or the oldest reading if none is that
    /// old.
    pub fn before(&self, now: &Totals, seconds: u64) -> &Totals {
        self.0
            .iter()
            .rev()
            .find(|totals| now.millis.saturating_sub(totals.millis) >= seconds * 1000)
            .unwrap_or(&self.0[0])
    }

    /// Returns the longest pause of the process between the readings `earlier` and `now`.
    pub fn longest_pause_millis(&self, now: &Totals, earlier: &Totals) -> u64 {
        let mut longest = now.longest_pause_millis;
        for totals in self.0.iter().rev().take_while(|totals| totals.millis > earlier.millis) {
            longest = longest.max(totals.longest_pause_millis);
        }
        longest
    }

    /// Returns the rates and latencies of each sampling period that ended less than `seconds` before `now`, oldest
    /// first.
    pub fn samples(&self, now: &Totals, seconds: u64) -> Vec<Sample> {
        let periods = self.0.iter().zip(self.0.iter().skip(1));
        periods
            .filter(|(_, end)| now.millis.saturating_sub(end.millis) < seconds * 1000)
            .map(|(start, end)| end.sample_since(start))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn counted(durations: &[(f64, u64)]) -> Buckets {
        let at_most = |bound| durations.iter().filter(|(one, _)| *one <= bound).map(|(_, n)| n).sum();
        Buckets {
            at_most: [0.001, 0.002, 0.004].map(|bound| (bound, at_most(bound))).into(),
            count: at_most(f64::MAX),
            sum_seconds: durations.iter().map(|(one, n)| one * *n as f64).sum(),
        }
    }

    fn at(seconds: u64) -> Totals {
        Totals {
            unix_millis: seconds * 1000 + 3,
            millis: seconds * 1000,
            reads: seconds * 7,
            ..Totals::default()
        }
    }

    #[test]
    fn quantiles_are_estimated_from_the_buckets() {
        let micros = |now: &[(f64, u64)], earlier: &Buckets| {
            let latency = counted(now).latency_since(earlier)?;
            Some([latency.median_seconds, latency.p99_seconds].map(|seconds| (seconds * 1e6).round()))
        };
        let none = Buckets::default();
        assert_eq!(micros(&[], &none), None);
        assert_eq!(micros(&[(0.003, 100)], &none), Some([3000.0, 3980.0]));
        assert_eq!(micros(&[(0.000_05, 100)], &none), Some([50.0, 99.0]), "the mean bounds the first bucket");
        assert_eq!(
            micros(&[(0.0015, 50), (9.0, 50)], &none),
            Some([2000.0, 4000.0]),
            "the last bound is the most"
        );
        let slow = counted(&[(9.0, 50)]);
        assert_eq!(micros(&[(9.0, 50), (0.003, 100)], &slow), Some([3000.0, 3980.0]));
        assert_eq!(micros(&[(9.0, 50)], &slow), None);
    }

    #[test]
    fn histograms_add_up() {
        let mut sum = Buckets::default();
        sum.add(&counted(&[(0.0015, 2)]));
        sum.add(&counted(&[(0.5, 1)]));
        assert_eq!(sum, counted(&[(0.0015, 2), (0.5, 1)]));
    }

    #[test]
    fn half_an_hour_is_kept() {
        let mut history = History::new(at(0));
        assert_eq!((history.samples(&at(1), 60).len(), history.before(&at(1), 60).millis), (0, 0));
        (1..=1000).for_each(|n| history.push(at(5 * n)));
        let now = at(5001);
        let all = history.samples(&now, u32::MAX.into());
        assert_eq!((all.len(), all[0].unix_seconds, all[359].unix_seconds), (360, 3205, 5000));
        assert!(all.iter().all(|sample| sample.reads == 7.0));
        assert_eq!((history.samples(&now, 10).len(), history.samples(&now, 0).len()), (2, 0));
        assert_eq!(history.before(&now, 60).millis, 4_940_000);
    }

    #[test]
    fn first_period_is_sampled_whenever_the_member_starts() {
        for start in 0..5 {
            let mut history = History::new(at(start));
            history.push(at(5));
            let samples = history.samples(&at(6), 60);
            let shown: Vec<_> = samples.iter().map(|sample| (sample.unix_seconds, sample.reads)).collect();
            assert_eq!(shown, [(5, 7.0)], "started at {start}");
        }
    }

    #[test]
    fn pause_is_kept_if_its_reading_is_replaced() {
        let mut history = History::new(at(0));
        history.push(Totals { longest_pause_millis: 3000, ..at(8) });
        history.push(at(10));
        assert_eq!(history.longest_pause_millis(&at(11), history.before(&at(11), 60)), 3000);
        assert_eq!(history.longest_pause_millis(&at(71), history.before(&at(71), 60)), 0);
    }

    #[test]
    fn sample_times_increase_even_if_the_clock_is_set_back() {
        let mut history = History::new(at(0));
        (1..=10).for_each(|n| history.push(at(5 * n)));
        history.push(Totals { unix_millis: 15_000, ..at(55) });
        let samples = history.samples(&at(55), 600);
        let shown: Vec<_> = samples.iter().map(|sample| (sample.unix_seconds, sample.reads)).collect();
        assert_eq!(shown, [(5, 7.0), (10, 7.0), (15, 7.0)]);
    }
}
