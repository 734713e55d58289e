//! Forecasts when a disk or a quota will be full, from periodic readings of its usage. It does no I/O.
//!
//! Usage rises and falls with compactions, and jumps when a file is copied. So time is divided into spans, and only the
//! lowest reading of each span counts. Usage *grows* if that has risen three times in a row, and its rate is the
//! smallest of the three rises. This is done for spans of several lengths, and short spans forecast only the near
//! future.

use std::collections::VecDeque;

use crate::wire::kontikipb::Forecast;

/// The lengths of the spans, in seconds.
const SPAN_SECONDS: [u64; 4] = [15, 450, 3600, 86_400];

/// How many rises in a row show growth.
const RISES: usize = 3;

/// A forecast reaches this many spans ahead, and at most [`HORIZON_SECONDS_MAX`].
const HORIZON_SPANS: u64 = 120;
const HORIZON_SECONDS_MAX: u64 = 5 * 86_400;

/// The lowest and the highest reading of one span.
#[derive(Clone, Copy, Debug)]
struct Span {
    number: u64,
    lowest: i64,
    highest: i64,
}

/// The recent usage of one disk or quota: for each length of span, the newest spans, oldest first.
#[derive(Debug, Default)]
pub(super) struct Growth([VecDeque<Span>; SPAN_SECONDS.len()]);

impl Growth {
    /// Records that `used` bytes are in use, `seconds` after the first reading. Only differences matter, so the usage
    /// of a disk may be given as its negated free space.
    pub fn note(&mut self, seconds: u64, used: i64) {
        for (spans, length) in self.0.iter_mut().zip(SPAN_SECONDS) {
            let number = seconds / length;
            match spans.back_mut() {
                Some(span) if span.number == number => {
                    span.lowest = span.lowest.min(used);
                    span.highest = span.highest.max(used);
                }
                _ => spans.push_back(Span { number, lowest: used, highest: used }),
            }
            spans.retain(|span| span.number + RISES as u64 >= number);
        }
    }

    /// Returns when `free_bytes` more bytes will be used up, if usage grows and that time is within the horizon.
    pub fn forecast(&self, free_bytes: u64) -> Option<Forecast> {
        for (scale, length) in SPAN_SECONDS.into_iter().enumerate() {
            let Some(rise) = self.smallest_rise(scale) else { continue };
            let seconds_left = free_bytes.saturating_mul(length) / rise;
            let horizon_seconds = (HORIZON_SPANS * length).min(HORIZON_SECONDS_MAX);
            if seconds_left < horizon_seconds {
                return Some(Forecast { seconds_left, bytes_per_hour: rise.saturating_mul(3600) / length });
            }
        }
        None
    }

    /// Returns the smallest rise between the spans of the length `SPAN_SECONDS[scale]`, if usage grows.
    fn smallest_rise(&self, scale: usize) -> Option<u64> {
        let spans = &self.0[scale];
        if spans.len() <= RISES {
            return None;
        }
        // A rise that stays below an earlier peak may be one tooth of a saw.
        let earlier_peak = self.0.get(scale + 1).and_then(|longer| {
            let completed = longer.iter().rev().skip(1);
            completed.map(|span| span.highest).max()
        });
        let is_below_peak = earlier_peak.is_some_and(|peak| spans[RISES].highest < peak);
        let rises = (0..RISES).map(|at| spans[at + 1].lowest.saturating_sub(spans[at].lowest));
        let smallest = rises.min()?;
        if smallest > 0 && !is_below_peak { Some(smallest.unsigned_abs()) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400;

    /// Reads `used` every 5 s for `seconds`. Returns the time of each reading that had a forecast, with the seconds
    /// that were then left of `capacity`.
    fn forecasts(seconds: u64, capacity: u64, used: impl Fn(u64) -> u64) -> Vec<(u64, u64)> {
        let mut growth = Growth::default();
        let mut found = Vec::new();
        for now in (0..seconds).step_by(5) {
            growth.note(now, used(now) as i64);
            found.extend(growth.forecast(capacity - used(now)).map(|forecast| (now, forecast.seconds_left)));
        }
        found
    }

    #[test]
    fn steady_growth_is_forecast_the_sooner_the_faster_it_is() {
        let first =
            |seconds_to_fill: u64| forecasts(seconds_to_fill, seconds_to_fill * 100, |now| now * 100)[0];
        assert_eq!(first(600), (45, 555));
        assert_eq!(first(10 * 3600), (1350, 10 * 3600 - 1350));
        assert_eq!(first(3 * DAY), (3 * 3600, 3 * DAY - 3 * 3600));
        assert_eq!(first(9 * DAY), (4 * DAY + 5, 5 * DAY - 5));
    }

    #[test]
    fn daily_steps_are_growth() {
        let found = forecasts(4 * DAY, 7_000, |now| now / DAY * 1_000);
        assert_eq!(found[0], (3 * DAY, 4 * DAY));
    }

    #[test]
    fn one_jump_is_no_growth() {
        assert_eq!(forecasts(DAY, 1_000, |now| if now < 1_000 { 0 } else { 999 }), []);
    }

    #[test]
    fn history_that_is_compacted_regularly_is_no_growth_once_it_was_seen_to_shrink() {
        let found = forecasts(DAY, 10_000, |now| 7_000 + now % 300 * 5);
        assert!(!found.is_empty());
        // Afterwards, single readings touch the peak. A problem must last longer to be logged.
        let later: Vec<_> = found.iter().filter(|(now, _)| *now >= 450 && now % 300 != 295).collect();
        assert!(later.is_empty(), "{later:?}");
    }

    #[test]
    fn forecast_ends_with_the_growth() {
        let found = forecasts(3600, 1_000_000, |now| now.min(100) * 1_000);
        assert_eq!(found.last().map(|(now, _)| *now), Some(115));
    }
}
