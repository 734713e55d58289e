//! Decides when to compact the key-value history automatically, and to which revision, as set by
//! `--auto-compaction-mode` and `--auto-compaction-retention`.
//!
//! Only the leader proposes compactions, but every member samples the revision, so that a new leader already knows what
//! it was at earlier times.

use std::{collections::VecDeque, time::Duration};

use crate::types::{Instant, Revision};

/// How much of the key-value history automatic compaction keeps.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Retention {
    /// Keep the whole history: automatic compaction is off.
    #[default]
    All,
    /// Keep the revisions that are younger than this duration.
    Period(Duration),
    /// Keep this many of the most recent revisions.
    Revisions(i64),
}

/// The interval between automatic compactions with [`Retention::Revisions`], in milliseconds, as in etcd.
const REVISIONS_EVERY_MS: u64 = 5 * 60 * 1000;

/// The longest interval between automatic compactions with [`Retention::Period`], in milliseconds. A shorter retention
/// period is its own interval.
const PERIOD_MAX_MS: u64 = 60 * 60 * 1000;

/// How many times the store's revision is sampled between two automatic compactions.
const SAMPLES: u64 = 10;

/// Decides when an automatic compaction is due, and to which revision.
#[derive(Debug)]
pub struct Compactor {
    retention: Retention,
    /// The store's revision at each sampling time, oldest first.
    samples: VecDeque<(Instant, Revision)>,
    next_due: Instant,
    compacted_to: Revision,
}

impl Compactor {
    /// Creates a compactor whose first compaction interval starts at `now`.
    pub fn new(retention: Retention, now: Instant) -> Self {
        let mut compactor =
            Self { retention, samples: VecDeque::new(), next_due: now, compacted_to: Revision(0) };
        compactor.next_due = now.after(compactor.interval_ms().unwrap_or(0));
        compactor
    }

    fn interval_ms(&self) -> Option<u64> {
        match self.retention {
            Retention::All => None,
            Retention::Period(period) => Some((period.as_millis() as u64).clamp(SAMPLES, PERIOD_MAX_MS)),
            Retention::Revisions(_) => Some(REVISIONS_EVERY_MS),
        }
    }

    /// Returns the interval at which to call [`Compactor::sample`], or `None` if automatic compaction is off.
    pub fn every(&self) -> Option<Duration> {
        self.interval_ms().map(|ms| Duration::from_millis(ms / SAMPLES))
    }

    /// Samples the store's current `revision`. Returns the revision to compact to, if a compaction is due and this
    /// member is the leader.
    pub fn sample(&mut self, now: Instant, revision: Revision, leads: bool) -> Option<Revision> {
        let interval_ms = self.interval_ms()?;
        let target = match self.retention {
            Retention::All => return None,
            Retention::Revisions(count) => Revision(revision.0 - count),
            Retention::Period(period) => {
                self.samples.push_back((now, revision));
                let period = period.as_millis() as u64;
                // The compaction target is the newest sample that is at least `period` old.
                while self.samples.get(1).is_some_and(|(sampled_at, _)| now.since(*sampled_at) >= period) {
                    self.samples.pop_front();
                }
                let (sampled_at, oldest) = *self.samples.front()?;
                if now.since(sampled_at) < period {
                    return None;
                }
                oldest
            }
        };
        if now < self.next_due || !leads || target <= self.compacted_to || target.0 <= 0 {
            return None;
        }
        self.next_due = now.after(interval_ms);
        self.compacted_to = target;
        Some(target)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(compactor: &mut Compactor, minutes: u64, revision: i64) -> Option<i64> {
        compactor.sample(Instant(minutes * 60_000), Revision(revision), true).map(|r| r.0)
    }

    #[test]
    fn periodic_compaction_keeps_revisions_within_the_period() {
        let mut compactor = Compactor::new(Retention::Period(Duration::from_secs(600)), Instant(0));
        assert_eq!(compactor.every(), Some(Duration::from_secs(60)));
        let cuts: Vec<_> =
            (0..=30).filter_map(|m| at(&mut compactor, m, 100 + m as i64).map(|r| (m, r))).collect();
        assert_eq!(cuts, [(10, 100), (20, 110), (30, 120)]);
    }

    #[test]
    fn long_retention_period_is_compacted_hourly() {
        let mut compactor = Compactor::new(Retention::Period(Duration::from_secs(3 * 3600)), Instant(0));
        let looks = (0..=360).step_by(6);
        let cuts: Vec<_> =
            looks.filter_map(|m| at(&mut compactor, m, m as i64 + 1).map(|r| (m, r))).collect();
        assert_eq!(cuts, [(180, 1), (240, 61), (300, 121), (360, 181)]);
    }

    #[test]
    fn revision_mode_compacts_every_five_minutes() {
        let mut compactor = Compactor::new(Retention::Revisions(10), Instant(0));
        assert_eq!(at(&mut compactor, 4, 500), None);
        assert_eq!(at(&mut compactor, 5, 500), Some(490));
        assert_eq!(at(&mut compactor, 6, 600), None);
        assert_eq!(at(&mut compactor, 10, 500), None, "nothing new");
    }

    #[test]
    fn follower_samples_revisions_but_never_compacts() {
        let mut compactor = Compactor::new(Retention::Period(Duration::from_secs(600)), Instant(0));
        for minute in 0..20 {
            assert_eq!(compactor.sample(Instant(minute * 60_000), Revision(minute as i64 + 1), false), None);
        }
        assert_eq!(at(&mut compactor, 20, 21), Some(11));
    }

    #[test]
    fn nothing_is_compacted_by_default() {
        let mut compactor = Compactor::new(Retention::All, Instant(0));
        assert_eq!(compactor.every(), None);
        assert_eq!(at(&mut compactor, 1000, 1000), None);
    }
}
