//! The records that members keep about their wall clocks (steps and skews), and the error bounds that these imply for
//! an entry's timestamp. `dating` uses the bounds to map a time to a log position. This module does no I/O.
//!
//! If two clock readings disagree, there is no way to know which is right. So an entry keeps its own timestamp, and the
//! other readings count as possible too.

use super::point::{Point, UnixMillis};
use crate::types::{Index, NodeId};

/// The largest difference between members' clocks, in milliseconds, that is tolerated without treating either clock as
/// wrong.
pub(crate) const SKEW_MS: u64 = 2_000;

/// How long after a clock was set, in milliseconds, its timestamps are still treated as uncertain.
pub(super) const STEP_DOUBTED_MS: u64 = 600_000;

/// A clock that is set to within this many milliseconds of an earlier offset counts as having returned to that offset.
const RETURN_MS: u64 = 500;

/// The maximum number of clock steps and clock skews, together, that members record in one timeline.
pub(crate) const CLOCK_RECORDS_MAX: usize = 1_000;

/// A record that a member's wall clock was set forward or back.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockStep {
    pub member: NodeId,
    /// The index of the last entry that the member had applied when its clock was set.
    pub after: Index,
    /// A sequence number that orders a member's clock steps after the same entry.
    pub number: u64,
    /// The first reading of the member's clock after it was set.
    pub time: UnixMillis,
    /// The size of the clock step in milliseconds; negative if the clock was set back.
    pub millis: i64,
}

/// A record that a member's clock is `millis` milliseconds ahead of the archive's timestamps. It applies from the entry
/// `from` until that member's next such record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClockSkew {
    pub member: NodeId,
    pub from: Index,
    pub millis: i64,
}

/// The clock steps and clock skews recorded in one timeline. Each list is sorted by member and then by log index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Clocks {
    steps: Vec<ClockStep>,
    skews: Vec<ClockSkew>,
    /// The wall-clock time of the program that reads the archive, taken after the listing. No archived entry was
    /// committed later.
    pub(super) listed_at: Option<UnixMillis>,
}

/// The least and the most milliseconds that may have to be added to a timestamp. The default is that of an exact one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ErrorBounds {
    pub least: i64,
    pub most: i64,
}

/// Returns the cumulative offsets of a clock after each of `steps`, in milliseconds and starting with 0. If the clock
/// returns to an earlier offset, the offsets in between are dropped.
fn cumulative_offsets(steps: impl Iterator<Item = i64>) -> Vec<i64> {
    let mut offsets = vec![0_i64];
    let mut sum = 0_i64;
    for step in steps {
        sum = sum.saturating_add(step);
        match offsets.iter().position(|earlier| earlier.abs_diff(sum) <= RETURN_MS) {
            Some(earlier) => offsets.truncate(earlier + 1),
            None => offsets.push(sum),
        }
    }
    offsets
}

impl Clocks {
    pub(super) fn add_step(&mut self, step: ClockStep) {
        if !self.steps.contains(&step) {
            self.steps.push(step);
            self.steps.sort_by_key(|step| (step.member, step.after, step.number));
        }
    }

    pub(super) fn add_skew(&mut self, skew: ClockSkew) {
        self.skews.push(skew);
        self.skews.sort_by_key(|skew| (skew.member, skew.from));
    }

    /// Returns whether the timeline has reached `CLOCK_RECORDS_MAX`, so that members record no further clock steps or
    /// skews.
    pub fn is_full(&self) -> bool {
        self.steps.len() + self.skews.len() >= CLOCK_RECORDS_MAX
    }

    /// Returns, for each member, its latest clock skew record that begins at or before `index`.
    pub fn skews_at(&self, index: Index) -> impl Iterator<Item = ClockSkew> {
        let members = self.skews.chunk_by(|one, other| one.member == other.member);
        members.filter_map(move |skews| skews.iter().rfind(|skew| skew.from <= index).copied())
    }

    /// Returns the clock steps of `member`, in order.
    fn steps_of(&self, member: NodeId) -> &[ClockStep] {
        let start = self.steps.partition_point(|step| step.member < member);
        let end = self.steps.partition_point(|step| step.member <= member);
        &self.steps[start..end]
    }

    /// Returns the error bounds of the timestamp that the member `writer` gave to the entry `at`: the least and the
    /// most milliseconds that may have to be added to it.
    pub(super) fn error_bounds(&self, writer: NodeId, at: Point) -> ErrorBounds {
        let steps = self.steps_of(writer);
        let (before, after) = steps.split_at(count_before(steps, at.index));
        bounds(self.readings(writer, at, before, after))
    }

    /// Returns the least and the most milliseconds that may have to be added to the timestamp of a snapshot. Unlike an
    /// entry, a snapshot may have been timestamped at any time until the next entry was applied.
    pub(super) fn snapshot_error_bounds(&self, writer: NodeId, at: Point) -> ErrorBounds {
        let steps = self.steps_of(writer);
        let fewest = count_before(steps, at.index);
        let most = count_before(steps, at.index.next());
        let readings = (fewest..=most).flat_map(|count| {
            let (before, after) = steps.split_at(count);
            self.readings(writer, at, before, after)
        });
        bounds(readings)
    }

    /// Returns the offsets, in milliseconds, of other plausible clock readings from the timestamp that `writer` gave to
    /// `at`. `before` and `after` are the steps of the writer's clock before and after that timestamp.
    fn readings(&self, writer: NodeId, at: Point, before: &[ClockStep], after: &[ClockStep]) -> Vec<i64> {
        let mut readings = Vec::new();
        for skew in self.skews_at(at.index) {
            if skew.member != writer && !self.is_corrected(skew, at.index) {
                readings.push(skew.millis);
            }
        }

        // Go back through the steps, until the clock has run for longer than `STEP_DOUBTED_MS` after one of them.
        let mut ran_until = at.time.0;
        let mut undone_steps = Vec::new();
        for step in before.iter().rev() {
            if ran_until > step.time.0 + STEP_DOUBTED_MS {
                break;
            }
            undone_steps.push(step.millis.saturating_neg());
            ran_until = step.time.0.saturating_sub_signed(step.millis);
        }
        readings.extend(cumulative_offsets(undone_steps.into_iter()));
        readings.extend(cumulative_offsets(after.iter().map(|step| step.millis)));
        readings
    }

    /// Returns whether the member of `skew` has set its clock to match the archive's timestamps since it applied the
    /// entry `index`. It then no longer contradicts them.
    fn is_corrected(&self, skew: ClockSkew, index: Index) -> bool {
        let steps = self.steps_of(skew.member);
        let mut remaining_millis = skew.millis;
        for step in &steps[count_before(steps, index)..] {
            remaining_millis = remaining_millis.saturating_add(step.millis);
        }
        remaining_millis.unsigned_abs() <= SKEW_MS
    }

    /// Returns the clock records from before the entry `oldest`, in an order in which they can be removed. Returns none
    /// while fewer than half of `CLOCK_RECORDS_MAX` exist, because an old step may explain a later one.
    pub fn expired(&self, oldest: Index) -> (Vec<ClockStep>, Vec<ClockSkew>) {
        if self.steps.len() + self.skews.len() < CLOCK_RECORDS_MAX / 2 {
            return Default::default();
        }
        let lasting: Vec<_> = self.skews_at(oldest).filter(|skew| skew.millis != 0).collect();
        let steps = self.steps.iter().filter(|step| step.after < oldest).copied().collect();
        let skews = self
            .skews
            .iter()
            .filter(|skew| skew.from <= oldest && !lasting.contains(skew))
            .copied()
            .collect();
        (steps, skews)
    }
}

/// Returns how many of one member's `steps` happened before it applied the entry `index`.
fn count_before(steps: &[ClockStep], index: Index) -> usize {
    steps.partition_point(|step| step.after < index)
}

/// Returns the minimum and the maximum of 0 and those clock `errors` whose magnitude exceeds `SKEW_MS`.
fn bounds(errors: impl IntoIterator<Item = i64>) -> ErrorBounds {
    let mut bounds = ErrorBounds::default();
    for error in errors {
        if error.unsigned_abs() > SKEW_MS {
            bounds.least = bounds.least.min(error);
            bounds.most = bounds.most.max(error);
        }
    }
    bounds
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000;

    /// Returns the point of the entry `index`, applied in minute `index` on a clock that is `ahead` milliseconds fast.
    fn at(index: u64, ahead: i64) -> Point {
        let time = UnixMillis((index * 60_000).saturating_add_signed(9 * HOUR + ahead));
        Point { index: Index(index), time, ..Point::default() }
    }

    /// Returns records in which member 1 has set its clock. Each step is the index of the preceding entry and a size in
    /// milliseconds.
    fn stepped(steps: &[(u64, i64)]) -> Clocks {
        let mut clocks = Clocks::default();
        let mut ahead = 0;
        for (number, &(after, millis)) in (0..).zip(steps) {
            ahead += millis;
            let Point { index: after, time, .. } = at(after, ahead);
            clocks.add_step(ClockStep { member: NodeId(1), after, number, time, millis });
        }
        clocks
    }

    #[test]
    fn clock_step_makes_earlier_and_nearby_later_times_uncertain() {
        let clocks = stepped(&[(50, -HOUR)]);
        let errors = [at(1, 0), at(51, -HOUR), at(61, -HOUR)].map(|at| clocks.error_bounds(NodeId(1), at));
        assert_eq!(errors.map(|bounds| (bounds.least, bounds.most)), [(-HOUR, 0), (0, HOUR), (0, 0)]);
        assert_eq!(clocks.error_bounds(NodeId(2), at(1, 0)), ErrorBounds::default());
    }

    #[test]
    fn reverted_clock_step_affects_only_the_times_in_between() {
        let clocks = stepped(&[(2, HOUR), (4, -HOUR), (6, HOUR), (8, 9 - HOUR)]);
        let errors = [at(1, 0), at(3, HOUR), at(5, 0), at(7, HOUR), at(9, 0)];
        assert_eq!(
            errors.map(|at| clocks.error_bounds(NodeId(1), at)),
            [0, -HOUR, 0, -HOUR, 0].map(|least| ErrorBounds { least, most: 0 })
        );
    }

    #[test]
    fn skew_applies_until_it_ends_unless_the_clock_was_corrected() {
        for (mut clocks, most) in [(stepped(&[]), HOUR), (stepped(&[(5, -HOUR)]), 0)] {
            for (from, millis) in [(6, 0), (3, HOUR)] {
                clocks.add_skew(ClockSkew { member: NodeId(1), from: Index(from), millis });
            }
            assert_eq!(
                [2, 3, 6].map(|index| clocks.error_bounds(NodeId(2), at(index, 0)).most),
                [0, most, 0]
            );
        }
    }

    #[test]
    fn old_clock_records_expire_only_when_there_are_many() {
        let steps: Vec<_> = (0..CLOCK_RECORDS_MAX as u64).map(|after| (after, HOUR)).collect();
        assert_eq!(stepped(&steps[..9]).expired(Index(5)), (vec![], vec![]));
        let mut clocks = stepped(&steps);
        for (from, millis) in [(3, HOUR), (6, 0)] {
            clocks.add_skew(ClockSkew { member: NodeId(2), from: Index(from), millis });
        }
        let expired = [5, 6].map(|oldest| clocks.expired(Index(oldest)));
        assert_eq!(expired.map(|(steps, skews)| (steps.len(), skews.len())), [(5, 0), (6, 2)]);
    }
}
