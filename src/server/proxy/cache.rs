//! The gRPC proxy's LRU cache of range responses. `kv` serves serializable reads from it, since they accept stale data.
//!
//! Invariants:
//! - A client only gets responses that were read with its own token.
//! - An older response never hides a write made through this proxy. A write evicts the affected responses both before
//!   it starts and after it finishes. A response whose read was in flight at either moment is not cached, nor is one
//!   from a member that has not applied the write yet.

use std::collections::BTreeMap;

use prost::Message;

use super::{caller::Caller, ordering};
use crate::{
    types::KeyRange,
    wire::etcdserverpb::{RangeRequest, RangeResponse},
};

/// The key of a cached range response: the caller's credentials and the encoded request.
type Key = (Caller, Vec<u8>);

struct Kept {
    answer: RangeResponse,
    /// The key range that the cached response covers. `None` if the request named a fixed revision, so that no write
    /// can invalidate the response.
    range: Option<KeyRange>,
    revision: i64,
    /// The value of the cache's logical clock when this response was last used, for LRU eviction.
    used: u64,
}

#[derive(Default)]
pub(super) struct Cache {
    answers_max: usize,
    answers: BTreeMap<Key, Kept>,
    /// The keys of the cached responses by the logical time of their last use, least recently used first.
    by_use: BTreeMap<u64, Key>,
    clock: u64,
    /// A counter that increases whenever a write through the proxy starts or finishes. A response is cached only if the
    /// counter did not change during its read.
    writes: u64,
    /// The highest revision returned by any write through this proxy.
    written: i64,
    compacted: i64,
}

/// Returns the cache key for a range request. It ignores the `serializable` flag, so the response to a linearizable
/// read can serve a later serializable one.
fn key(caller: &Caller, request: &RangeRequest) -> Key {
    (caller.clone(), RangeRequest { serializable: false, ..request.clone() }.encode_to_vec())
}

impl Cache {
    pub(super) fn new(answers_max: usize) -> Self {
        Self { answers_max, ..Self::default() }
    }

    /// Returns the number of cached responses.
    pub(super) fn len(&self) -> usize {
        self.answers.len()
    }

    /// Returns the current value of the write counter. Read it before sending a range request, and pass it to
    /// [`Cache::keep`] with the response.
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

    /// Caches the response to `request`, unless it could hide a write or its revision is compacted. `since` is the
    /// write counter from before the read. Any response already cached for the request is evicted in either case.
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

    /// Records the start or end of a write to `ranges`, and evicts the cached responses that it may change. `revision`
    /// is the write's revision, or 0 if that is not known.
    pub(super) fn written(&mut self, ranges: &[KeyRange], revision: i64) {
        self.writes += 1;
        self.written = self.written.max(revision);
        self.drop_if(|kept| kept.range.iter().any(|kept| ranges.iter().any(|range| overlap(kept, range))));
    }

    /// Records a compaction at `revision`, and evicts the cached responses for earlier revisions.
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

/// Returns whether two key ranges overlap, regardless of which keys exist in the store.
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
        // This response was read before the write finished.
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
        // A negative revision means the current one.
        let read = RangeRequest { serializable: true, revision: -1, ..ask("a", "") };
        cache.keep(&me, &read, &at(4), cache.now());
        cache.written(&[range("a")], 5);
        assert_eq!(cache.get(&me, &read), None);
        // A response from a member that has not applied the write is not cached.
        cache.keep(&me, &read, &at(4), cache.now());
        assert_eq!(cache.get(&me, &read), None);
        cache.keep(&me, &read, &at(5), cache.now());
        assert_eq!(cache.get(&me, &read), Some(at(5)));
        // A newer response evicts the cached one even if it can't be cached itself.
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
