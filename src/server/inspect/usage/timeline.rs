//! Maps the store's revisions to the times at which this member first saw them, in bounded memory. The `Usage` service
//! uses it to estimate the age of a lock and how far a watch lags.

use std::time::Duration;

use tokio::time::Instant;

use crate::types::Revision;

const SAMPLES_MAX: usize = 4096;

/// Bounds the error in the age of a revision when old samples are dropped: a sample is dropped only if the time to the
/// next retained sample is less than its age divided by this value.
const PRECISION: u32 = 64;

/// Sampled revisions of the store, each with the time at which this member first saw it, oldest first. The first sample
/// is the revision at the member's start.
pub(super) struct Timeline(Vec<(Revision, Instant)>);

impl Timeline {
    pub fn new(revision: Revision, now: Instant) -> Self {
        Self(vec![(revision, now)])
    }

    pub fn record(&mut self, revision: Revision, now: Instant) {
        if self.0.last().is_some_and(|(last, _)| *last >= revision) {
            return;
        }
        self.0.push((revision, now));
        if self.0.len() > SAMPLES_MAX {
            // The revisions of a sample that is dropped get the time of the next one that is kept.
            let (first, _) = self.0[0];
            let mut next = None;
            self.0.reverse();
            self.0.retain(|&(revision, seen)| {
                let keep =
                    revision == first || next.is_none_or(|next| next - seen >= (now - seen) / PRECISION);
                if keep {
                    next = Some(seen);
                }
                keep
            });
            self.0.reverse();
        }
    }

    /// Returns a lower bound on the time since `revision` was written.
    pub fn age(&self, revision: Revision, now: Instant) -> Duration {
        let position = self.0.partition_point(|(sample, _)| *sample < revision);
        match self.0.get(position) {
            Some((_, seen_at)) => now - *seen_at,
            None => Duration::ZERO,
        }
    }

    /// Whether `revision` was written before the member started.
    pub fn is_before_start(&self, revision: Revision) -> bool {
        let (revision_at_start, _) = self.0[0];
        revision <= revision_at_start
    }

    /// Returns the newest revision that is known to be at least `age` old, or revision 0 if there is none.
    pub fn older_than(&self, age: Duration, now: Instant) -> Revision {
        let old = self.0.partition_point(|(_, seen)| now - *seen >= age);
        self.0[..old].last().map_or(Revision(0), |(revision, _)| *revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn revision_ages_stay_accurate_over_a_week() {
        const WEEK: u64 = 7 * 24 * 3600;
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut timeline = Timeline::new(Revision(0), start);
        (1..=WEEK).for_each(|second| timeline.record(Revision(second as i64), at(second)));
        assert!(timeline.0.len() <= SAMPLES_MAX);
        for age in [0, 1, 60, 3600, 86_400, WEEK - 1] {
            let told = timeline.age(Revision((WEEK - age) as i64), at(WEEK)).as_secs();
            assert!(told <= age && age - told <= age / 16, "{age} s are told as {told} s");
        }
        assert_eq!(timeline.older_than(Duration::from_secs(2), at(WEEK)), Revision(WEEK as i64 - 2));
        assert!(timeline.is_before_start(Revision(0)) && !timeline.is_before_start(Revision(1)));
    }
}
