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

struct CacheEntry {
    response: RangeResponse,
    /// The key range that the cached response covers. `None` if the request named a fixed revision, so that no write
    /// can invalidate the response.
    range: Option<KeyRange>,
    revision: i64,
    /// The value of the cache's logical clock when this response was last used, for LRU eviction.
    used_at: u64,
}

#[derive(Default)]
pub(super) struct Cache {
    capacity: usize,
    responses: BTreeMap<Key, CacheEntry>,
    /// The keys of the cached responses by the logical time of their last use, least recently used first.
    by_use: BTreeMap<u64, Key>,
    clock: u64,
    /// A counter that increases whenever a write through the proxy starts or finishes. A response is cached only if the
    /// counter did not change during its read.
    writes: u64,
    /// The highest revision returned by any write through this proxy.
    written_revision: i64,
    compact_revision: i64,
}

/// Returns the cache key for a range request. It ignores the `serializable` flag, so the response to a linearizable
/// read can serve a later serializable one.
fn key(caller: &Caller, request: &RangeRequest) -> Key {
    let linearizable = RangeRequest { serializable: false, ..request.clone() };
    (caller.clone(), linearizable.encode_to_vec())
}

impl Cache {
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, ..Self::default() }
    }

    /// Returns the number of cached responses.
    pub(super) fn len(&self) -> usize {
        self.responses.len()
    }

    /// Returns the current value of the write counter. Read it before sending a range request, and pass it to
    /// [`Cache::insert_fresh`] with the response.
    pub(super) fn write_count(&self) -> u64 {
        self.writes
    }

    pub(super) fn get(&mut self, caller: &Caller, request: &RangeRequest) -> Option<RangeResponse> {
        let key = key(caller, request);
        let cached = self.responses.get_mut(&key)?;
        self.clock += 1;
        self.by_use.remove(&cached.used_at);
        cached.used_at = self.clock;
        self.by_use.insert(self.clock, key);
        Some(cached.response.clone())
    }

    /// Caches the response to `request`, unless it could hide a write or its revision is compacted. `writes_before`
    /// is the write counter from before the read. Any response already cached for the request is evicted in either
    /// case.
    pub(super) fn insert_fresh(
        &mut self,
        caller: &Caller,
        request: &RangeRequest,
        response: &RangeResponse,
        writes_before: u64,
    ) {
        let key = key(caller, request);
        let revision = request.revision;
        if let Some(previous) = self.responses.remove(&key) {
            self.by_use.remove(&previous.used_at);
        }

        let overlapped_a_write = self.writes != writes_before;
        let member_lags = request.serializable && ordering::revision(response.header) < self.written_revision;
        let is_compacted = revision > 0 && revision < self.compact_revision;
        if overlapped_a_write || member_lags || is_compacted {
            return;
        }

        let range = if revision > 0 {
            None
        } else {
            Some(KeyRange::from_wire(request.key.clone(), request.range_end.clone()))
        };
        self.clock += 1;
        let cached = CacheEntry { response: response.clone(), range, revision, used_at: self.clock };
        self.by_use.insert(self.clock, key.clone());
        self.responses.insert(key, cached);
        if self.responses.len() > self.capacity
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.responses.remove(&oldest);
        }
    }

    /// Records the start or end of a write to `ranges`, and evicts the cached responses that it may change. `revision`
    /// is the write's revision, or 0 if that is not known.
    pub(super) fn record_write(&mut self, ranges: &[KeyRange], revision: i64) {
        self.writes += 1;
        self.written_revision = self.written_revision.max(revision);
        self.evict_if(|cached| {
            let Some(cached_range) = &cached.range else { return false };
            ranges.iter().any(|range| overlap(cached_range, range))
        });
    }

    /// Records a compaction at `revision`, and evicts the cached responses for earlier revisions.
    pub(super) fn record_compaction(&mut self, revision: i64) {
        self.compact_revision = self.compact_revision.max(revision);
        self.evict_if(|cached| cached.revision > 0 && cached.revision < revision);
    }

    fn evict_if(&mut self, is_stale: impl Fn(&CacheEntry) -> bool) {
        let by_use = &mut self.by_use;
        self.responses.retain(|_, cached| {
            let stale = is_stale(cached);
            if stale {
                by_use.remove(&cached.used_at);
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

    const CAPACITY: usize = 8;

    fn query(key: &str, end: &str) -> RangeRequest {
        RangeRequest { key: key.to_owned().into(), range_end: end.to_owned().into(), ..Default::default() }
    }

    fn range(key: &str) -> KeyRange {
        KeyRange::single(key.to_owned().into())
    }

    #[test]
    fn write_evicts_overlapping_responses() {
        let mut cache = Cache::new(CAPACITY);
        let me = Caller::default();
        let response = RangeResponse::default();
        for request in [query("a", "c"), query("b", ""), query("d", "\0")] {
            cache.insert_fresh(&me, &request, &response, 0);
        }
        let serializable = RangeRequest { serializable: true, ..query("b", "") };
        assert!(cache.get(&me, &serializable).is_some());
        let before = cache.write_count();
        cache.record_write(&[range("b")], 0);
        assert_eq!((cache.len(), cache.get(&me, &query("b", ""))), (1, None));
        // This response was read before the write finished.
        cache.insert_fresh(&me, &query("b", ""), &response, before);
        assert_eq!(cache.get(&me, &query("b", "")), None);
    }

    #[test]
    fn response_older_than_a_write_or_newer_read_is_not_served() {
        let mut cache = Cache::new(CAPACITY);
        let me = Caller::default();
        let at = |revision| RangeResponse {
            header: Some(ResponseHeader { revision, ..Default::default() }),
            ..Default::default()
        };
        // A negative revision means the current one.
        let read = RangeRequest { serializable: true, revision: -1, ..query("a", "") };
        cache.insert_fresh(&me, &read, &at(4), cache.write_count());
        cache.record_write(&[range("a")], 5);
        assert_eq!(cache.get(&me, &read), None);
        // A response from a member that has not applied the write is not cached.
        cache.insert_fresh(&me, &read, &at(4), cache.write_count());
        assert_eq!(cache.get(&me, &read), None);
        cache.insert_fresh(&me, &read, &at(5), cache.write_count());
        assert_eq!(cache.get(&me, &read), Some(at(5)));
        // A newer response evicts the cached one even if it can't be cached itself.
        let before = cache.write_count();
        cache.record_write(&[range("b")], 7);
        cache.insert_fresh(&me, &RangeRequest { serializable: false, ..read.clone() }, &at(6), before);
        assert_eq!(cache.get(&me, &read), None);
    }

    #[test]
    fn compaction_evicts_responses_for_older_revisions() {
        let mut cache = Cache::new(CAPACITY);
        let me = Caller::default();
        let response = RangeResponse::default();
        let at = |revision| RangeRequest { revision, ..query("a", "") };
        cache.insert_fresh(&me, &at(5), &response, 0);
        cache.record_write(&[range("a")], 0);
        assert!(cache.get(&me, &at(5)).is_some());
        cache.record_compaction(6);
        assert_eq!(cache.get(&me, &at(5)), None);
    }

    #[test]
    fn least_recently_used_response_is_evicted_first() {
        let mut cache = Cache::new(CAPACITY);
        let me = Caller::default();
        let response = RangeResponse::default();
        for number in 0..CAPACITY {
            cache.insert_fresh(&me, &query(&number.to_string(), ""), &response, 0);
        }
        assert!(cache.get(&me, &query("0", "")).is_some());
        cache.insert_fresh(&me, &query("new", ""), &response, 0);
        assert!(cache.get(&me, &query("0", "")).is_some() && cache.get(&me, &query("1", "")).is_none());
    }
}
