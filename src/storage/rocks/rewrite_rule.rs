//! Decides which files of the revision table to rewrite next. It does no I/O: `rewriter` carries the steps out.
//!
//! **A chunk is rewritten when half of it is dead. While the dead rows take more space than the disk can lend them, the
//! chunk with the largest dead share is rewritten, too.** So with ample space a rewrite copies no more than it frees.
//!
//! The other steps keep the levels small enough that no step needs more than two chunks of free space.

use std::cmp::Reverse;

use bytes::Bytes;

use super::layout::{Extent, Layout, Span, bytes_of, chunk_bytes, key_after};
use crate::storage::marks::{FULL_BYTES, low_mark};

/// The least size of dead rows, in bytes, for which any file is written.
const DEAD_BYTES_MIN: u64 = 1 << 20;

/// However little space is free, a chunk is not rewritten to gain less than this fraction of it.
const GAIN_FRACTION_MIN: u64 = 64;

/// The number of flushed files at which they are merged, however small they are. A read may search each of them.
const FLUSHED_FILES_MAX: usize = 8;

/// Small settled files are joined when there are more than this many, plus one for each MiB of the table.
const SMALL_FILES_MAX: u64 = 16;

/// A step of work on the revision table's files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Flushes the memtables, and moves all flushed files down, so that the recent deletions belong to chunks.
    MergeDeletions,
    /// Merges the files that overlap the span down to the last level. A settled file is rewritten only if a file from
    /// above overlaps it.
    MoveDown(Span),
    /// Like `MoveDown`, but rewrites every settled file in the span.
    Rewrite(Span),
}

/// The facts from which the next step is chosen. Sizes are in bytes.
pub(super) struct Situation<'a> {
    pub layout: &'a Layout,
    /// The uncompressed sizes of the live and the dead rows.
    pub live: u64,
    pub dead: u64,
    /// The uncompressed size of the rows that were deleted since the last [`Step::MergeDeletions`].
    pub unmerged_bytes: u64,
    /// The space that a flush of the memtables needs.
    pub unflushed_bytes: u64,
    /// The free space on the disk.
    pub free_bytes: u64,
    /// The number of files that RocksDB may keep open.
    pub open_files_max: u64,
}

impl Situation<'_> {
    /// Estimates the size on disk of rows that have `bytes` uncompressed.
    fn estimate_disk_bytes(&self, bytes: u64) -> u64 {
        let stored = u128::from(self.layout.bytes() + self.unflushed_bytes);
        let uncompressed = u128::from(self.live + self.dead).max(stored).max(1);
        (u128::from(bytes) * stored / uncompressed) as u64
    }

    /// Returns the size that chunks are meant to have.
    pub fn chunk_bytes(&self) -> u64 {
        chunk_bytes(self.estimate_disk_bytes(self.live))
    }

    /// Returns the free space that is kept for a step. A merge needs more than two chunks only after a backlog, or with
    /// the levels of an earlier release.
    pub fn step_bytes(&self) -> u64 {
        (2 * self.chunk_bytes()).max(self.layout.merge_bytes())
    }

    /// Returns a settled file from `first_key` on that is too large for a step, if the space to split it is running
    /// out. Such files are from an earlier release, or from a time when the store was larger.
    pub fn file_to_split(&self, first_key: &Bytes) -> Option<&Extent> {
        for file in &self.layout.settled {
            if file.bytes <= 2 * self.chunk_bytes() || file.span.start() < first_key {
                continue;
            }
            let can_split = file.bytes <= self.usable_bytes();
            if can_split && self.spare_bytes() < 4 * file.bytes {
                return Some(file);
            }
        }
        None
    }

    /// Returns the free space above the low mark.
    pub fn spare_bytes(&self) -> u64 {
        self.free_bytes.saturating_sub(low_mark(self.unflushed_bytes, self.step_bytes()))
    }

    /// Returns the space that the disk can lend to dead rows: the part of `spare` that a received snapshot would not
    /// need. On a disk that is too small for that, they get up to an eighth of the data, because fewer dead rows mean
    /// more rewrites.
    fn dead_bytes_max(&self, spare: u64) -> u64 {
        let beside_a_snapshot = spare.saturating_sub(self.layout.bytes());
        beside_a_snapshot.max(spare.min(self.estimate_disk_bytes(self.live) / 8))
    }

    /// Returns the free space that a step may use. It stays clear of the full mark.
    pub fn usable_bytes(&self) -> u64 {
        // Any step may begin with a flush.
        self.free_bytes.saturating_sub(2 * FULL_BYTES + self.unflushed_bytes)
    }

    /// Returns whether the disk has space for what any step may begin with: a flush, and a merge of the flushed files.
    pub fn has_space_to_begin(&self) -> bool {
        let flushed = &self.layout.flushed;
        let merged_bytes = if flushed.is_empty() { 0 } else { self.layout.merge_bytes() };
        // One deletion of many keys makes a memtable and a file of any size. Such a file may overlap nothing now, but
        // the step's own flush can change that, and it is then copied.
        let sizes = flushed.iter().map(|file| file.bytes).chain([self.unflushed_bytes]);
        let oversized_bytes: u64 = sizes.filter(|bytes| *bytes > 2 * self.chunk_bytes()).sum();
        self.usable_bytes() > merged_bytes.max(oversized_bytes)
    }

    /// Returns the next step, or `None` if there is no work or no space for it.
    ///
    /// `freeable` returns the uncompressed size of the dead rows in a span that a rewrite would free now. `fits`
    /// returns whether the rewrite of a chunk fits into [`Self::usable_bytes`].
    pub fn next_step(&self, freeable: impl Fn(&Span) -> u64, fits: impl Fn(&Extent) -> bool) -> Option<Step> {
        if !self.has_space_to_begin() {
            return None;
        }
        let spare = self.spare_bytes();
        if let Some(step) = self.keep_levels_small(&fits) {
            return Some(step);
        }

        // If the deadest chunk of all is too large for the free space, a smaller one may still fit.
        for bytes_max in [u64::MAX, self.usable_bytes()] {
            let Some(chunk) = self.deadest_chunk(spare, bytes_max, &freeable) else { break };
            if fits(&chunk) {
                return Some(Step::Rewrite(chunk.span));
            }
        }

        // A merge rewrites the pending files, so it waits for enough deletions to pay for that.
        let unmerged_max = self.chunk_bytes().min(self.live).min(spare / 4).max(DEAD_BYTES_MIN);
        if self.unmerged_bytes >= unmerged_max && self.layout.merge_bytes() < self.usable_bytes() {
            return Some(Step::MergeDeletions);
        }

        let small_files = self.small_files()?;
        if fits(&small_files) { Some(Step::Rewrite(small_files.span)) } else { None }
    }

    /// Returns a step that moves flushed or pending files down, if that needs no rewrite or their level is too large.
    fn keep_levels_small(&self, fits: impl Fn(&Extent) -> bool) -> Option<Step> {
        let layout = self.layout;
        let level_bytes_max = self.chunk_bytes() / 2;
        // A file of new rows overlaps nothing, and is moved without a rewrite.
        if let Some(file) = layout.pending.iter().find(|file| layout.settled_in(&file.span).is_empty()) {
            return Some(Step::MoveDown(file.span.clone()));
        }
        if layout.flushed.len() >= FLUSHED_FILES_MAX || bytes_of(&layout.flushed) >= level_bytes_max {
            return self.move_flushed_file(fits);
        }
        if bytes_of(&layout.pending) <= level_bytes_max {
            return None;
        }
        let largest = layout.pending.iter().max_by_key(|file| file.bytes)?;
        let chunk = layout.chunk_of(largest);
        if fits(&chunk) { Some(Step::MoveDown(chunk.span)) } else { None }
    }

    /// Returns a step that takes at least one file out of level 0, and rewrites as few settled files as possible.
    pub fn move_flushed_file(&self, fits: impl Fn(&Extent) -> bool) -> Option<Step> {
        let layout = self.layout;
        // RocksDB merges a flushed file as a whole, but moves only the results within the span further down.
        let first_new_key = layout.settled.last().map(|file| key_after(file.span.end())).unwrap_or_default();
        if let Some(file) = layout.flushed.iter().find(|file| *file.span.end() >= first_new_key) {
            return Some(Step::MoveDown(first_new_key..=file.span.end().clone()));
        }
        // These files hold only deletions, so one chunk has to be rewritten. The newest has the most dead rows.
        let key = layout.flushed.last()?.span.end();
        let chunk = layout.chunk_of(&Extent { span: key.clone()..=key.clone(), bytes: 0 });
        if fits(&chunk) { Some(Step::MoveDown(chunk.span)) } else { None }
    }

    /// Returns the chunk of at most `bytes_max` with the largest dead share, if that is worth a rewrite with `spare`
    /// bytes free above the low mark.
    fn deadest_chunk(&self, spare: u64, bytes_max: u64, freeable: impl Fn(&Span) -> u64) -> Option<Extent> {
        if self.dead < DEAD_BYTES_MIN {
            return None;
        }
        // The factor keeps the integer division from rounding each share to 0.
        let (dead, chunk) = self
            .layout
            .chunks()
            .into_iter()
            .filter(|chunk| chunk.bytes <= bytes_max)
            .map(|chunk| (freeable(&chunk.span), chunk))
            .max_by_key(|(dead, chunk)| dead * 1024 / chunk.bytes.max(1))?;
        if dead == 0 {
            return None;
        }

        let is_half_dead = 2 * self.estimate_disk_bytes(dead) >= chunk.bytes;
        let needs_the_space = self.estimate_disk_bytes(self.dead) > self.dead_bytes_max(spare)
            && GAIN_FRACTION_MIN * dead >= chunk.bytes;
        if is_half_dead || needs_the_space { Some(chunk) } else { None }
    }

    /// Returns the longest run of small settled files, if the table has too many files. Each flush adds one, and a read
    /// is much slower if its file is not open.
    fn small_files(&self) -> Option<Extent> {
        let layout = self.layout;
        let files_max = (SMALL_FILES_MAX + (layout.bytes() >> 20)).min(self.open_files_max * 3 / 4);
        if layout.settled.len() as u64 <= files_max {
            return None;
        }
        // RocksDB joins at most this much in one job, because it counts each settled file as an input twice.
        let bytes_max = self.chunk_bytes() / 2;
        let runs = (0..layout.settled.len()).map(|first| layout.settled_from(first, bytes_max));
        // Of several runs of equal length, `min_by_key` returns the first.
        let longest = runs.min_by_key(|run| Reverse(run.len()))?;
        if longest.len() > 1 { Extent::spanning(longest) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn span(first: u8, last: u8) -> Span {
        Bytes::from(vec![first])..=Bytes::from(vec![last])
    }

    /// Returns ten settled files of 8 MiB with ten keys each, and the `other` files.
    fn layout(other: &[(i32, Span, u64)]) -> Layout {
        let settled = (0..10).map(|file| (6, span(10 * file, 10 * file + 9), 8 * MIB));
        let files = settled.chain(other.iter().cloned());
        Layout::new(files.map(|(level, span, bytes)| (level, Extent { span, bytes })))
    }

    /// Returns the next step if the keys in `dead` have that many MiB of dead rows.
    fn next_step(layout: &Layout, dead: &[(u8, u64)], free_bytes: u64) -> Option<Step> {
        let all_dead = dead.iter().map(|(_, bytes)| bytes * MIB).sum();
        let live = layout.bytes() - all_dead;
        let situation = Situation {
            layout,
            live,
            dead: all_dead,
            unmerged_bytes: 0,
            unflushed_bytes: 0,
            free_bytes,
            open_files_max: 512,
        };
        let freeable = |span: &Span| {
            let within = dead.iter().filter(|(key, _)| span.contains(&Bytes::from(vec![*key])));
            within.map(|(_, bytes)| bytes * MIB).sum()
        };
        situation.next_step(freeable, |chunk| chunk.bytes <= situation.usable_bytes())
    }

    #[test]
    fn no_step_begins_without_space_to_copy_an_oversized_flushed_file() {
        let layout = layout(&[(0, span(100, 200), 40 * MIB)]);
        assert_eq!(next_step(&layout, &[], 40 * MIB), None);
        assert!(matches!(next_step(&layout, &[], 50 * MIB), Some(Step::MoveDown(_))));
    }

    #[test]
    fn with_ample_space_only_a_half_dead_chunk_is_rewritten() {
        let layout = layout(&[]);
        assert_eq!(next_step(&layout, &[(5, 3), (15, 3), (25, 3)], u64::MAX), None);
        assert_eq!(next_step(&layout, &[(5, 3), (15, 4)], u64::MAX), Some(Step::Rewrite(span(10, 19))));
    }

    #[test]
    fn dead_rows_get_as_much_space_as_is_free_above_the_low_mark() {
        let layout = layout(&[]);
        let dead = [(5, 1), (15, 2), (25, 1)];
        let low = low_mark(0, 16 * MIB);
        assert_eq!(next_step(&layout, &dead, low + 4 * MIB), None);
        assert_eq!(next_step(&layout, &dead, low + 3 * MIB), Some(Step::Rewrite(span(10, 19))));
    }

    #[test]
    fn dead_rows_leave_space_for_a_snapshot_if_the_disk_can_hold_one() {
        let layout = layout(&[]);
        let dead = [(5, 3), (15, 3), (25, 3), (35, 3)];
        let beside_a_snapshot = low_mark(0, 16 * MIB) + layout.bytes();
        assert_eq!(next_step(&layout, &dead, beside_a_snapshot + 12 * MIB), None);
        assert!(next_step(&layout, &dead, beside_a_snapshot + 11 * MIB).is_some());
    }

    #[test]
    fn step_that_does_not_fit_is_not_taken() {
        assert_eq!(next_step(&layout(&[]), &[(15, 5)], 9 * MIB), None);
    }

    #[test]
    fn flushed_deletions_move_down_without_the_old_rows() {
        let layout = layout(&[(0, span(0, 120), 6 * MIB)]);
        let new_keys = Bytes::from(vec![99, 0])..=Bytes::from(vec![120]);
        assert_eq!(next_step(&layout, &[], u64::MAX), Some(Step::MoveDown(new_keys)));
    }

    #[test]
    fn many_pending_deletions_are_applied_however_little_they_free() {
        let layout = layout(&[(5, span(2, 7), 2 * MIB), (5, span(32, 37), 3 * MIB)]);
        assert_eq!(next_step(&layout, &[], u64::MAX), Some(Step::MoveDown(span(30, 39))));
    }

    #[test]
    fn file_that_is_too_large_for_the_disk_does_not_keep_others_from_being_freed() {
        let layout = layout(&[(6, span(100, 200), 128 * MIB)]);
        let dead = [(15, 2), (150, 60)];
        assert_eq!(next_step(&layout, &dead, 40 * MIB), Some(Step::Rewrite(span(10, 19))));
    }

    #[test]
    fn large_file_is_split_before_the_space_for_that_is_gone() {
        let layout = layout(&[(6, span(100, 200), 128 * MIB)]);
        let is_split = |free_bytes| {
            let live = layout.bytes();
            let situation = Situation {
                layout: &layout,
                live,
                dead: 0,
                unmerged_bytes: 0,
                unflushed_bytes: 0,
                free_bytes,
                open_files_max: 512,
            };
            assert_eq!(situation.step_bytes(), 16 * MIB, "it does not raise the low mark");
            situation.file_to_split(&Bytes::new()).is_some()
        };
        assert_eq!([1000, 500, 100].map(|free_bytes| is_split(free_bytes * MIB)), [false, true, false]);
    }
}
