//! Answers to ranges, for clients that take an old one (`serializable`).
//!
//! Invariants: A client gets only what was read with its own token. What was written through this proxy is never hidden
//! by an older answer: a write drops the answers that it touches before it begins and when it has ended, and what was
//! read in the meantime is not kept. Nor is what a member says that does not have the write yet.

use std::collections::BTreeMap;

use prost::Message;

use super::{caller::Caller, ordering};
use crate::{
    types::KeyRange,
    wire::etcdserverpb::{RangeRequest, RangeResponse},
};

/// Who asked, and the encoded request.
type Key = (Caller, Vec<u8>);

struct Kept {
    answer: RangeResponse,
    /// None if it is of a revision that does not change any more.
    range: Option<KeyRange>,
    revision: i64,
    /// When it was asked for last.
    used: u64,
}

#[derive(Default)]
pub(super) struct Cache {
    answers_max: usize,
    answers: BTreeMap<Key, Kept>,
    /// The same, the oldest first.
    by_use: BTreeMap<u64, Key>,
    clock: u64,
    /// How many writes have begun or ended.
    writes: u64,
    /// The revision of the newest write.
    written: i64,
    compacted: i64,
}

/// What is asked: the request, without whether an old answer will do.
fn key(caller: &Caller, request: &RangeRequest) -> Key {
    (caller.clone(), RangeRequest { serializable: false, ..request.clone() }.encode_to_vec())
}

impl Cache {
    pub(super) fn new(answers_max: usize) -> Self {
        Self { answers_max, ..Self::default() }
    }

    /// How many answers there are.
    pub(super) fn len(&self) -> usize {
        self.answers.len()
    }

    /// The state of writes, to be given to [`Cache::keep`].
    pub(super) fn now(&self) -> u64 {
        self.writes
    }

    pub(super) fn get(&mut self, caller: &Caller, request: &RangeRequest) -> Option<RangeResponse> {
        let key = key(caller, request);
        let kept = self.answers.get_mut(&key)?;
        self.clock += 1;
        self.by_use.remove(&kept.used);
        kept.used = self.clock;
        self.by_use.insert(self.clock, key);
        Some(kept.answer.clone())
    }

    /// Keeps an answer, unless it may hide a write, such as one after `since`. The answer before it goes in any case.
    pub(super) fn keep(
        &mut self,
        caller: &Caller,
        request: &RangeRequest,
        answer: &RangeResponse,
        since: u64,
    ) {
        let (key, revision) = (key(caller, request), request.revision);
        if let Some(before) = self.answers.remove(&key) {
            self.by_use.remove(&before.used);
        }
        let lags = request.serializable && ordering::revision(answer.header) < self.written;
        if self.writes != since || lags || (revision > 0 && revision < self.compacted) {
            return;
        }
        let range = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
        self.clock += 1;
        let range = (revision <= 0).then_some(range);
        let kept = Kept { answer: answer.clone(), range, revision, used: self.clock };
        self.by_use.insert(self.clock, key.clone());
        self.answers.insert(key, kept);
        if self.answers.len() > self.answers_max
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.answers.remove(&oldest);
        }
    }

    /// Drops what a write to these ranges changes. Its `revision` is 0 while that is not known.
    pub(super) fn written(&mut self, ranges: &[KeyRange], revision: i64) {
        self.writes += 1;
        self.written = self.written.max(revision);
        self.drop_if(|kept| kept.range.iter().any(|kept| ranges.iter().any(|range| overlap(kept, range))));
    }

    /// Drops answers of revisions that are gone.
    pub(super) fn compacted(&mut self, revision: i64) {
        self.compacted = self.compacted.max(revision);
        self.drop_if(|kept| kept.revision > 0 && kept.revision < revision);
    }

    fn drop_if(&mut self, stale: impl Fn(&Kept) -> bool) {
        let by_use = &mut self.by_use;
        self.answers.retain(|_, kept| {
            let stale = stale(kept);
            if stale {
                by_use.remove(&kept.used);
            }
            !stale
        });
    }
}

/// Whether two ranges have a key in common, or could have one.
pub(super) fn overlap(a: &KeyRange, b: &KeyRange) -> bool {
    !a.is_empty() && !b.is_empty() && (a.contains(&b.start) || b.contains(&a.start))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::etcdserverpb::ResponseHeader;

    const ANSWERS_MAX: usize = 8;

    fn ask(key: &str, end: &str) -> RangeRequest {
        RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
    }

    fn range(key: &str) -> KeyRange {
        KeyRange::single(key.to_owned().into())
    }

    #[test]
    fn writes_drop_what_they_change() {
        let (mut cache, me, answer) = (Cache::new(ANSWERS_MAX), Caller::default(), RangeResponse::default());
        for request in [ask("a", "c"), ask("b", ""), ask("d", "\0")] {
            cache.keep(&me, &request, &answer, 0);
        }
        let serializable = RangeRequest { serializable: true, ..ask("b", "") };
        assert!(cache.get(&me, &serializable).is_some());
        let before = cache.now();
        cache.written(&[range("b")], 0);
        assert_eq!((cache.len(), cache.get(&me, &ask("b", ""))), (1, None));
        // It was read before the write ended.
        cache.keep(&me, &ask("b", ""), &answer, before);
        assert_eq!(cache.get(&me, &ask("b", "")), None);
    }

    #[test]
    fn no_older_answer_stays() {
        let (mut cache, me) = (Cache::new(ANSWERS_MAX), Caller::default());
        let at = |revision| RangeResponse {
            header: Some(ResponseHeader { revision, ..Default::default() }),
            ..Default::default()
        };
        // A negative revision is the current one.
        let read = RangeRequest { serializable: true, revision: -1, ..ask("a", "") };
        cache.keep(&me, &read, &at(4), cache.now());
        cache.written(&[range("a")], 5);
        assert_eq!(cache.get(&me, &read), None);
        // Its member lags.
        cache.keep(&me, &read, &at(4), cache.now());
        assert_eq!(cache.get(&me, &read), None);
        cache.keep(&me, &read, &at(5), cache.now());
        assert_eq!(cache.get(&me, &read), Some(at(5)));
        // A newer answer that can't be kept outdates it all the same.
        let before = cache.now();
        cache.written(&[range("b")], 7);
        cache.keep(&me, &RangeRequest { serializable: false, ..read.clone() }, &at(6), before);
        assert_eq!(cache.get(&me, &read), None);
    }

    #[test]
    fn old_revisions_go_when_they_are_compacted() {
        let (mut cache, me, answer) = (Cache::new(ANSWERS_MAX), Caller::default(), RangeResponse::default());
        let at = |revision| RangeRequest { revision, ..ask("a", "") };
        cache.keep(&me, &at(5), &answer, 0);
        cache.written(&[range("a")], 0);
        assert!(cache.get(&me, &at(5)).is_some());
        cache.compacted(6);
        assert_eq!(cache.get(&me, &at(5)), None);
    }

    #[test]
    fn the_one_not_used_for_longest_goes_first() {
        let (mut cache, me, answer) = (Cache::new(ANSWERS_MAX), Caller::default(), RangeResponse::default());
        for number in 0..ANSWERS_MAX {
            cache.keep(&me, &ask(&number.to_string(), ""), &answer, 0);
        }
        assert!(cache.get(&me, &ask("0", "")).is_some());
        cache.keep(&me, &ask("new", ""), &answer, 0);
        assert!(cache.get(&me, &ask("0", "")).is_some() && cache.get(&me, &ask("1", "")).is_none());
    }
}
