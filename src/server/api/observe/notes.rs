//! What the handlers note about the request that they work on, for the accounts and its trace. Outside [`Notes::collect`] a note does nothing.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{cell::RefCell, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::Instant;

use super::stage::{Stage, Trace};
use crate::{
    mvcc::KvRef,
    types::{KeyRange, LeaseId, RangeEnd},
    watch::{Frame, StreamId},
};

/// The stages in the order in which reads and writes pass them.
const STAGES: [Stage; 8] = [
    Stage::Receive,
    Stage::Confirm,
    Stage::Authorize,
    Stage::Propose,
    Stage::Commit,
    Stage::Apply,
    Stage::Read,
    Stage::Answer,
];

/// The keys that a request is for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Subject {
    /// One key, or what all keys of a range begin with.
    pub start: Bytes,
    pub is_key: bool,
    pub writes: bool,
}

/// Small, because it has left the CPU's cache each time that its request goes on.
#[derive(Debug)]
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
    /// Set for the few requests that are traced.
    pub trace: Option<Arc<Trace>>,
    /// The microseconds of each stage, at least one if it was passed; and when the last was passed.
    spent: [u32; STAGES.len()],
    passed: Instant,
    awaited: Option<Stage>,
}

thread_local! {
    static CURRENT: RefCell<Option<Box<Notes>>> = const { RefCell::new(None) };
}

/// The user of the current request; empty if there is none.
pub(crate) fn known_user() -> String {
    CURRENT.with_borrow(|notes| notes.as_ref().map(|notes| notes.user.clone()).unwrap_or_default())
}

impl Notes {
    pub fn new(started: Instant, trace: Option<Arc<Trace>>) -> Box<Self> {
        Box::new(Self {
            user: String::new(),
            credentials: None,
            subject: None,
            received: 0,
            sent: 0,
            requests: 0,
            leases: Vec::new(),
            granted: false,
            watches: None,
            trace,
            spent: [0; _],
            passed: started,
            awaited: None,
        })
    }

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

    /// Ends the last stage, which is the one that was awaited, if any. Returns how long each took.
    pub fn stages(&mut self, ended: Instant) -> Vec<(Stage, Duration)> {
        let is_received = self.spent[Stage::Receive as usize] > 0;
        self.pass(self.awaited.unwrap_or(if is_received { Stage::Answer } else { Stage::Receive }), ended);
        let stages = STAGES.map(|stage| (stage, Duration::from_micros(self.spent[stage as usize].into())));
        stages.into_iter().filter(|(_, took)| !took.is_zero()).collect()
    }

    fn pass(&mut self, stage: Stage, when: Instant) {
        let took = when.saturating_duration_since(std::mem::replace(&mut self.passed, when));
        let spent = &mut self.spent[stage as usize];
        *spent = spent.saturating_add(took.as_micros().try_into().unwrap_or(u32::MAX)).max(1);
        self.awaited = None;
    }
}

fn note(add: impl FnOnce(&mut Notes)) {
    CURRENT.with_borrow_mut(|current| current.as_deref_mut().map(add));
}

pub(in crate::server::api) fn passed(stage: Stage) {
    note(|notes| {
        let now = Instant::now();
        notes.pass(stage, now);
        notes.trace.iter().for_each(|trace| trace.passed(stage, now));
    });
}

pub(super) fn trace() -> Option<Arc<Trace>> {
    CURRENT.with_borrow(|current| current.as_ref()?.trace.clone())
}

/// The request waits for `stage` now, and may end before it has passed it.
pub(crate) fn awaits(stage: Stage) {
    note(|notes| notes.awaited = Some(stage));
}

/// The request was committed and applied. `applying` gets the time since it was proposed, and tells how much of that the apply took.
pub(in crate::server::api) fn applied(applying: impl FnOnce(Duration) -> Duration) {
    note(|notes| {
        let now = Instant::now();
        let waited = now - notes.passed;
        notes.pass(Stage::Commit, now - applying(waited).min(waited));
        notes.pass(Stage::Apply, now);
    });
}

pub(in crate::server::api) fn credentials(text: &str) {
    note(|notes| notes.credentials = Some(xxhash_rust::xxh3::xxh3_64(text.as_bytes())));
}

pub(in crate::server::api) fn user(name: &str) {
    note(|notes| name.clone_into(&mut notes.user));
}

/// The request puts this key.
pub(in crate::server::api) fn put(key: &Bytes) {
    note(|notes| notes.subject = Some(Subject { start: key.clone(), is_key: true, writes: true }));
}

/// The request is for these keys. Only the first note counts.
pub(in crate::server::api) fn keys(range: &KeyRange, writes: bool) {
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
pub(in crate::server::api) fn frame(stream: StreamId, frame: &Frame) {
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

pub(in crate::server::api) fn received(bytes: usize) {
    note(|notes| notes.received += bytes as u64);
}

/// The response has this many bytes, so its body need not be counted.
pub(in crate::server::api) fn sent(bytes: usize) {
    note(|notes| notes.sent += bytes as u64);
}

pub(in crate::server::api) fn granted(lease: LeaseId) {
    note(|notes| (notes.leases, notes.granted) = (vec![lease], true));
}

/// A renewal is answered on a stream.
pub(in crate::server::api) fn renewed(lease: LeaseId, exists: bool) {
    note(|notes| {
        notes.requests += 1;
        notes.leases.extend(exists.then_some(lease));
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn collected(work: impl FnOnce()) -> Box<Notes> {
        let mut notes = Some(Notes::new(Instant::now(), None));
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
        let started = Instant::now();
        let at = |millis| started + Duration::from_millis(millis);
        let told = |passed: &[(Stage, u64)], awaited| {
            let mut notes = Notes::new(started, None);
            passed.iter().for_each(|(stage, when)| notes.pass(*stage, at(*when)));
            notes.awaited = awaited;
            let stages = notes.stages(at(10)).into_iter();
            stages.map(|(stage, took)| format!("{} {} ", stage.name(), took.as_millis())).collect::<String>()
        };
        let (received, confirmed) = ((Stage::Receive, 1), (Stage::Confirm, 4));
        assert_eq!(told(&[], None), "receive 10 ");
        assert_eq!(
            told(&[received, (Stage::Propose, 2)], Some(Stage::Commit)),
            "receive 1 propose 1 commit 8 "
        );
        assert_eq!(
            told(&[received, confirmed, (Stage::Read, 9)], None),
            "receive 1 confirm 3 read 5 answer 1 "
        );
        assert_eq!(told(&[received, confirmed], Some(Stage::Confirm)), "receive 1 confirm 9 ");
    }
}
