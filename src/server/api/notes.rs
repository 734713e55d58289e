//! What the handlers note about the request that they work on, for the accounts. Outside [`Notes::collect`] a note does nothing.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{cell::RefCell, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::stage::Stage;
use crate::{
    mvcc::KvRef,
    types::{KeyRange, LeaseId, RangeEnd},
    watch::{Frame, StreamId},
};

/// A request passes no more stages, unless it waits for a lock.
const STAGES_MAX: usize = 6;

/// The keys that a request is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// One key, or what all keys of a range begin with.
    pub start: Bytes,
    pub is_key: bool,
    pub writes: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Notes {
    pub user: String,
    /// A hash of its token or its certificate's name.
    pub credentials: Option<u64>,
    pub subject: Option<Subject>,
    pub received: u64,
    pub sent: u64,
    /// How many requests have come on a stream.
    pub requests: u64,
    /// The leases that were granted or renewed.
    pub leases: Vec<LeaseId>,
    pub granted: bool,
    /// The stream on which a watch was created.
    pub watches: Option<StreamId>,
    passed: [Option<(Stage, Instant)>; STAGES_MAX],
    awaited: Option<Stage>,
}

thread_local! {
    static CURRENT: RefCell<Option<Box<Notes>>> = const { RefCell::new(None) };
}

impl Notes {
    /// Runs `work`, which polls a handler, and adds what that notes to `notes`.
    pub fn collect<T>(notes: &mut Option<Box<Self>>, work: impl FnOnce() -> T) -> T {
        /// Takes the notes back, also in a panic.
        struct Lent<'n>(&'n mut Option<Box<Notes>>);
        impl Drop for Lent<'_> {
            fn drop(&mut self) {
                CURRENT.with_borrow_mut(|current| std::mem::swap(current, self.0));
            }
        }
        CURRENT.with_borrow_mut(|current| std::mem::swap(current, notes));
        let _lent = Lent(notes);
        work()
    }

    /// How long each stage took. What follows the last that was passed counts for the one that was awaited.
    pub fn stages(&self, started: Instant, ended: Instant) -> Vec<(Stage, Duration)> {
        let last =
            self.awaited.unwrap_or(if self.passed[0].is_some() { Stage::Answer } else { Stage::Receive });
        let (mut begun, mut stages) = (started, Vec::new());
        for (stage, when) in self.passed.iter().flatten().copied().chain([(last, ended)]) {
            stages.push((stage, when.saturating_duration_since(begun)));
            begun = begun.max(when);
        }
        stages
    }

    fn pass(&mut self, stage: Stage, when: Instant) {
        self.awaited = None;
        if let Some(free) = self.passed.iter_mut().find(|slot| slot.is_none()) {
            *free = Some((stage, when));
        }
    }
}

fn note(add: impl FnOnce(&mut Notes)) {
    CURRENT.with_borrow_mut(|current| current.as_deref_mut().map(add));
}

pub(super) fn passed(stage: Stage) {
    note(|notes| notes.pass(stage, Instant::now()));
}

/// The request waits for `stage` now, and may end before it has passed it.
pub(crate) fn awaits(stage: Stage) {
    note(|notes| notes.awaited = Some(stage));
}

/// The request was committed and applied. `applying` gets the time since it was proposed, and tells how much of that the apply took.
pub(super) fn applied(applying: impl FnOnce(Duration) -> Duration) {
    note(|notes| {
        let now = Instant::now();
        let waited =
            notes.passed.iter().flatten().last().map_or(Duration::ZERO, |(_, proposed)| now - *proposed);
        notes.pass(Stage::Commit, now - applying(waited).min(waited));
        notes.pass(Stage::Apply, now);
    });
}

pub(super) fn credentials(text: &str) {
    note(|notes| notes.credentials = Some(xxhash_rust::xxh3::xxh3_64(text.as_bytes())));
}

pub(super) fn user(name: &str) {
    note(|notes| name.clone_into(&mut notes.user));
}

/// The request is for these keys. Only the first note counts.
pub(super) fn keys(range: &KeyRange, writes: bool) {
    note(|notes| {
        notes.subject.get_or_insert_with(|| {
            let start = &range.start;
            let shared = match &range.end {
                RangeEnd::Single => start.len(),
                RangeEnd::Unbounded => 0,
                RangeEnd::Before(end) => shared_by_range(start, end),
            };
            Subject { start: start.slice(..shared), is_key: range.end == RangeEnd::Single, writes }
        });
    });
}

/// How many bytes all keys from `start` on and before `end` have in common.
fn shared_by_range(start: &[u8], end: &[u8]) -> usize {
    let same = start.iter().zip(end).take_while(|(a, b)| a == b).count();
    let ends_prefix =
        end.len() == same + 1 && start.get(same).is_some_and(|byte| byte.checked_add(1) == Some(end[same]));
    same + usize::from(ends_prefix)
}

/// A frame of a watch stream is sent. Frames that leave together count for the key of their first event.
pub(super) fn frame(stream: StreamId, frame: &Frame) {
    note(|notes| {
        if frame.created {
            (notes.requests, notes.watches) = (notes.requests + 1, Some(stream));
        }
        if let Some(first) = frame.events.first().filter(|_| notes.subject.is_none())
            && let Ok(kv) = KvRef::decode(&first.kv.0)
        {
            notes.subject =
                Some(Subject { start: first.kv.0.slice_ref(kv.key), is_key: true, writes: false });
        }
    });
}

pub(super) fn received(bytes: usize) {
    note(|notes| notes.received += bytes as u64);
}

/// The response has this many bytes, so its body need not be counted.
pub(super) fn sent(bytes: usize) {
    note(|notes| notes.sent += bytes as u64);
}

pub(super) fn granted(lease: LeaseId) {
    note(|notes| (notes.leases, notes.granted) = (vec![lease], true));
}

/// A renewal is answered on a stream.
pub(super) fn renewed(lease: LeaseId, exists: bool) {
    note(|notes| {
        notes.requests += 1;
        notes.leases.extend(exists.then_some(lease));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collected(work: impl FnOnce()) -> Box<Notes> {
        let mut notes = Some(Box::default());
        Notes::collect(&mut notes, work);
        notes.expect("they are back")
    }

    #[test]
    fn a_range_counts_for_what_its_keys_have_in_common() {
        for (start, end, shared) in [
            ("/a/b", "", "/a/b"),
            ("/a/", "/a0", "/a/"),
            ("/a/b/page-2", "/a0", "/a/"),
            ("/a/b", "/a/x", "/a/"),
            ("/a/", "/a00", "/a"),
            ("/a", "/a/", "/a"),
            ("/a/", "\0", ""),
        ] {
            let notes = collected(|| keys(&KeyRange::from_wire(start.into(), end.into()), false));
            assert_eq!(notes.subject.expect("it is noted").start, shared, "{start}..{end}");
        }
    }

    #[test]
    fn the_stages_add_up_and_end_with_the_one_that_was_awaited() {
        let (started, mut notes) = (Instant::now(), Notes::default());
        let at = |millis| started + Duration::from_millis(millis);
        let told = |notes: &Notes| {
            let stages = notes.stages(started, at(10)).into_iter();
            stages.map(|(stage, took)| format!("{} {} ", stage.name(), took.as_millis())).collect::<String>()
        };
        assert_eq!(told(&notes), "receive 10 ");
        notes.pass(Stage::Propose, at(2));
        notes.awaited = Some(Stage::Commit);
        assert_eq!(told(&notes), "propose 2 commit 8 ");
        notes.pass(Stage::Commit, at(6));
        notes.pass(Stage::Apply, at(9));
        assert_eq!(told(&notes), "propose 2 commit 4 apply 3 answer 1 ");
    }
}
