//! The leasing proxy's cache: the keys for which it owns a leasing key in the cluster, with their values. It does no
//! I/O; the other `leasing` modules update it.
//!
//! A cached value is always the key's current value, because of these rules:
//!
//! - An entry has a value only under a leasing key that was created for that entry, and only before the session's
//!   deadline.
//! - A leasing key is deleted only after the key's entry was removed.
//! - A write through this proxy clears the values that it may change. A value is stored only if no other write to its
//!   key was in flight at any time during the read.
//! - A write whose outcome is unknown removes its entries. If it commits later, any newer leasing key makes its guard
//!   fail.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    server::proxy::runtime::Limits,
    types::{Instant, KeyRange, KeyValue, LeaseId, Revision},
    wire::etcdserverpb::ResponseHeader,
};

/// The maximum length, in bytes, of a key that the leasing proxy caches. Reads of longer keys are forwarded to the
/// cluster.
const KEY_BYTES_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct Held {
    limits: Limits,
    /// The lease of the proxy's leasing session, and the deadline before which that lease has certainly not expired.
    /// `None` if there is no session.
    session: Option<(LeaseId, Instant)>,
    entries: BTreeMap<Bytes, Entry>,
    /// The cached keys by the logical time of their last read, least recently used first.
    by_use: BTreeMap<u64, Bytes>,
    value_bytes: usize,
    /// The key ranges of each in-flight write through this proxy, by the id that `begin_write` returned.
    writes: BTreeMap<u64, Vec<KeyRange>>,
    /// The keys that a writer has recently revoked, each with the time before which the proxy will not try to acquire
    /// it again.
    backoff: BTreeMap<Bytes, Instant>,
    /// The response header with the highest revision among all reads whose results were cached.
    header: ResponseHeader,
    releases: Vec<Release>,
    /// A logical clock that orders reads, writes and the creation of cache entries.
    clock: u64,
}

#[derive(Debug)]
struct Entry {
    /// The logical time at which this cache entry was added.
    added_at: u64,
    /// The logical time at which a write to its key last began.
    written_at: u64,
    /// The logical time at which it was last read.
    used_at: u64,
    /// The create revision of the leasing key for this cache entry, or `None` while the proxy is still trying to create
    /// that key.
    created: Option<Revision>,
    /// `None` if the key's current value is unknown.
    value: Option<Cached>,
}

impl Entry {
    /// Forgets the cached value, and returns its size in bytes.
    fn take_value(&mut self) -> usize {
        self.value.take().map_or(0, |cached| cached.value_bytes())
    }
}

/// The current state of a key that the proxy holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Cached {
    /// The key is known not to exist.
    Absent,
    Present(KeyValue),
}

impl Cached {
    pub fn key_value(&self) -> Option<&KeyValue> {
        match self {
            Self::Absent => None,
            Self::Present(kv) => Some(kv),
        }
    }

    fn value_bytes(&self) -> usize {
        self.key_value().map_or(0, |kv| kv.value.len())
    }
}

impl From<Option<KeyValue>> for Cached {
    fn from(value: Option<KeyValue>) -> Self {
        match value {
            Some(kv) => Self::Present(kv),
            None => Self::Absent,
        }
    }
}

/// A write that [`Held::begin_write`] has registered.
pub(super) struct BegunWrite {
    /// The id to pass to [`Held::end_write`].
    pub id: u64,
    /// Tickets for the held keys that the write's transaction can read back to refill the cache.
    pub tickets: Vec<Ticket>,
}

/// A permit to cache the result of one read of `key`. It records when the read began, so that the result is discarded
/// if a write to the key begins later.
#[derive(Debug)]
pub(super) struct Ticket {
    pub key: Bytes,
    pub session: LeaseId,
    issued_at: u64,
}

/// How the leasing proxy should read a key whose value is not cached.
#[derive(Debug)]
pub(super) enum Next {
    Forward,
    Acquire(Ticket),
    /// The proxy already owns the key's leasing key, so a plain read can refill the cache.
    Reload(Ticket),
}

/// A pending deletion of one of this proxy's leasing keys. `key` is the client's key, and `created` is the create
/// revision of its leasing key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Release {
    pub key: Bytes,
    pub created: Revision,
    pub session: LeaseId,
}

impl Held {
    pub fn new(limits: Limits) -> Self {
        Self { limits, ..Self::default() }
    }

    pub fn session(&self) -> Option<LeaseId> {
        self.session.map(|(lease, _)| lease)
    }

    pub fn record_renewal(&mut self, lease: LeaseId, deadline: Instant) {
        self.session = Some((lease, deadline));
    }

    /// Clears the session and all cached keys. Their leasing keys need no deletion, because they disappear with the
    /// session's lease.
    pub fn end_session(&mut self) {
        // Writes in flight outlast the session. So does the clock, from which their ids come.
        let writes = std::mem::take(&mut self.writes);
        *self = Self { writes, clock: self.clock, ..Self::new(self.limits) };
    }

    fn live_session(&self, now: Instant) -> Option<LeaseId> {
        let (lease, deadline) = self.session?;
        if now < deadline { Some(lease) } else { None }
    }

    fn tick(&mut self) -> u64 {
        self.clock += 1;
        self.clock
    }

    pub fn take_releases(&mut self) -> Vec<Release> {
        std::mem::take(&mut self.releases)
    }

    /// Returns the header for a response served from the cache. Every cached value is still valid at the header's
    /// revision.
    pub fn header(&self) -> ResponseHeader {
        self.header
    }

    /// Returns the cached state of `key`. Returns `None` if nothing is cached or the session may have expired.
    pub fn value(&mut self, key: &Bytes, now: Instant) -> Option<Cached> {
        self.live_session(now)?;
        let used = self.tick();
        let entry = self.entries.get_mut(key)?;
        let previously_used = std::mem::replace(&mut entry.used_at, used);
        if let Some(key) = self.by_use.remove(&previously_used) {
            self.by_use.insert(used, key);
        }
        entry.value.clone()
    }

    /// Returns the create revision of this proxy's leasing key for `key`, or `None` if the proxy does not hold `key`.
    pub fn create_revision(&self, key: &Bytes) -> Option<Revision> {
        self.entries.get(key)?.created
    }

    fn is_written(&self, key: &[u8]) -> bool {
        self.writes.values().flatten().any(|range| range.contains(key))
    }

    pub fn next_step(&mut self, key: &[u8], now: Instant) -> Next {
        let Some(session) = self.live_session(now) else { return Next::Forward };
        if key.len() > KEY_BYTES_MAX || self.is_written(key) {
            return Next::Forward;
        }
        // Copy the key, because a slice of the request would keep the whole request in memory.
        let ticket = Ticket { key: Bytes::copy_from_slice(key), session, issued_at: self.tick() };
        match self.entries.get(key) {
            Some(Entry { created: Some(_), .. }) => return Next::Reload(ticket),
            // Another read is acquiring the key.
            Some(_) => return Next::Forward,
            None if self.backoff.get(key).is_some_and(|until| now < *until) => return Next::Forward,
            None => {}
        }

        let added_at = ticket.issued_at;
        let entry = Entry { added_at, written_at: added_at, used_at: added_at, created: None, value: None };
        self.entries.insert(ticket.key.clone(), entry);
        self.by_use.insert(added_at, ticket.key.clone());
        self.evict();
        Next::Acquire(ticket)
    }

    /// Records that the leasing key for the ticket's key was created at the revision in `header`, and caches `value`.
    /// If the key's entry was removed in the meantime, releases the leasing key instead.
    pub fn record_acquired(
        &mut self,
        ticket: &Ticket,
        value: Option<KeyValue>,
        header: Option<ResponseHeader>,
    ) {
        let created = Revision(header.unwrap_or_default().revision);
        if let Some(entry) = self.entries.get_mut(&ticket.key)
            && entry.added_at == ticket.issued_at
        {
            entry.created = Some(created);
            self.store(ticket, value, header);
        } else {
            self.queue_release(&ticket.key, created);
        }
    }

    /// Finishes an attempt to acquire the ticket's key. If the attempt did not create the leasing key, removes the
    /// key's cache entry.
    pub fn abandon(&mut self, ticket: &Ticket) {
        let Some(entry) = self.entries.get(&ticket.key) else { return };
        if entry.added_at == ticket.issued_at && entry.created.is_none() {
            self.remove(&ticket.key);
        }
    }

    /// Caches `value` for the ticket's key, unless a write to the key began after the ticket was issued. If the value
    /// is attached to a lease, releases the key instead.
    pub fn store(&mut self, ticket: &Ticket, value: Option<KeyValue>, header: Option<ResponseHeader>) {
        let Some(entry) = self.entries.get_mut(&ticket.key) else { return };
        if entry.written_at > ticket.issued_at {
            return;
        }
        // A key with a lease can expire without a write, so its cached value could become stale.
        if value.as_ref().is_some_and(|kv| kv.lease != LeaseId(0)) {
            self.remove(&ticket.key);
            return;
        }

        let cached = Cached::from(value);
        self.value_bytes -= entry.take_value();
        self.value_bytes += cached.value_bytes();
        entry.value = Some(cached);
        if let Some(header) = header
            && header.revision > self.header.revision
        {
            self.header = header;
        }
        self.evict();
    }

    fn exceeds_limits(&self) -> bool {
        self.entries.len() > self.limits.held_keys_max || self.value_bytes > self.limits.held_bytes_max
    }

    fn evict(&mut self) {
        while self.exceeds_limits()
            && let Some((_, oldest)) = self.by_use.pop_first()
        {
            self.remove(&oldest);
        }
    }

    /// Removes the cache entry for `key`, and queues the deletion of its leasing key.
    fn remove(&mut self, key: &Bytes) {
        let Some(mut entry) = self.entries.remove(key) else { return };
        self.by_use.remove(&entry.used_at);
        self.value_bytes -= entry.take_value();
        if let Some(created) = entry.created
            && let Some(session) = self.session()
        {
            self.releases.push(Release { key: key.clone(), created, session });
        }
    }

    /// Queues the deletion of this proxy's leasing key for `key` that has the create revision `created`, even if no
    /// cache entry refers to it. Also removes any cache entry for `key`.
    pub fn queue_release(&mut self, key: &Bytes, created: Revision) {
        // If the entry refers to this leasing key, `remove` queues the deletion.
        if let Some(session) = self.session()
            && self.create_revision(key) != Some(created)
        {
            self.releases.push(Release { key: key.clone(), created, session });
        }
        self.remove(key);
    }

    /// Handles a writer's request to revoke this proxy's leasing key for `key`: releases the leasing key, and blocks
    /// acquiring it again for `backoff_ms`.
    pub fn handle_revocation(&mut self, key: &Bytes, created: Revision, now: Instant) {
        self.queue_release(key, created);
        if self.backoff.len() >= self.limits.held_keys_max {
            self.backoff.clear();
        }
        self.backoff.insert(key.clone(), now.after(self.limits.backoff_ms));
    }

    /// Handles the deletion of the leasing key for `key` at `revision`: removes the cache entry, unless the entry
    /// belongs to a newer leasing key.
    pub fn handle_deletion(&mut self, key: &Bytes, revision: Revision) {
        if self.create_revision(key).is_none_or(|created| created < revision) {
            self.remove(key);
        }
    }

    fn keys_in(&self, ranges: &[KeyRange]) -> Vec<Bytes> {
        let mut keys = Vec::new();
        for range in ranges {
            for (key, _) in self.entries.range(range.start.clone()..) {
                if !range.contains(key) {
                    break;
                }
                keys.push(key.clone());
            }
        }
        keys
    }

    /// Registers a write to `ranges`, and clears the cached values that it may change.
    pub fn begin_write(&mut self, ranges: Vec<KeyRange>) -> BegunWrite {
        let write = self.tick();
        let mut tickets = Vec::new();
        for key in self.keys_in(&ranges) {
            let Some(entry) = self.entries.get_mut(&key) else { continue };
            // A key that is in several of the ranges appears several times.
            if entry.written_at == write {
                continue;
            }
            entry.written_at = write;
            self.value_bytes -= entry.take_value();

            // Another write in flight may be applied after this one, so the value read back could be stale.
            if entry.created.is_some()
                && !self.is_written(&key)
                && let Some(session) = self.session()
            {
                tickets.push(Ticket { key, session, issued_at: write });
            }
        }
        self.writes.insert(write, ranges);
        BegunWrite { id: write, tickets }
    }

    /// Unregisters the in-flight write with the id `write`. If `keep` is false, the proxy also releases all keys that
    /// it holds in the write's ranges.
    pub fn end_write(&mut self, write: u64, keep: bool) {
        let Some(ranges) = self.writes.remove(&write) else { return };
        if keep {
            return;
        }
        for key in self.keys_in(&ranges) {
            self.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SESSION: LeaseId = LeaseId(7);
    static KEY: Bytes = Bytes::from_static(b"k");

    fn with_session() -> (Held, Instant) {
        let mut held = Held::default();
        let now = Instant(0);
        held.record_renewal(SESSION, now.after(60_000));
        (held, now)
    }

    fn kv(value: impl Into<Bytes>) -> Option<KeyValue> {
        Some(KeyValue { value: value.into(), ..KeyValue::default() })
    }

    fn at(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..ResponseHeader::default() })
    }

    fn ticket(next: Next) -> Ticket {
        let (Next::Acquire(ticket) | Next::Reload(ticket)) = next else { panic!("the read is forwarded") };
        ticket
    }

    fn acquire(held: &mut Held, key: &[u8], value: Option<KeyValue>, now: Instant) {
        let ticket = ticket(held.next_step(key, now));
        held.record_acquired(&ticket, value, at(5));
        held.abandon(&ticket);
    }

    fn write(held: &mut Held) -> (u64, Vec<Ticket>) {
        let begun = held.begin_write(vec![KeyRange::from_wire("a".into(), "z".into())]);
        (begun.id, begun.tickets)
    }

    fn release(key: &Bytes) -> [Release; 1] {
        [Release { key: key.clone(), created: Revision(5), session: SESSION }]
    }

    #[test]
    fn a_value_lasts_until_the_deadline_or_the_end_of_the_session() {
        let (mut held, now) = with_session();
        acquire(&mut held, &KEY, kv("1"), now);
        assert_eq!(held.value(&KEY, now.after(59_000)), Some(kv("1").into()));
        assert_eq!(held.value(&KEY, now.after(60_000)), None);
        held.end_session();
        held.record_renewal(LeaseId(8), now.after(60_000));
        assert_eq!(held.value(&KEY, now), None);
    }

    #[test]
    fn a_revoked_key_is_released_and_left_alone_for_a_while() {
        let (mut held, now) = with_session();
        acquire(&mut held, &KEY, None, now);
        held.handle_revocation(&KEY, Revision(5), now);
        assert_eq!((held.value(&KEY, now), held.take_releases()), (None, release(&KEY).into()));
        assert!(matches!(held.next_step(&KEY, now), Next::Forward));
        // The revocation arrives before the response to the acquisition.
        let late = ticket(held.next_step(&KEY, now.after(held.limits.backoff_ms)));
        held.handle_revocation(&KEY, Revision(9), now);
        held.record_acquired(&late, kv("old"), at(9));
        assert_eq!(held.value(&KEY, now), None);
    }

    #[test]
    fn a_read_that_overlaps_a_write_is_not_stored() {
        let (mut held, now) = with_session();
        let before = ticket(held.next_step(&KEY, now));
        let (first, tickets) = write(&mut held);
        assert!(tickets.is_empty());
        held.end_write(first, true);
        held.record_acquired(&before, kv("old"), at(5));
        assert_eq!(held.value(&KEY, now), None);

        let (second, tickets) = write(&mut held);
        let (third, none) = write(&mut held);
        assert!(none.is_empty() && matches!(held.next_step(&KEY, now), Next::Forward));
        held.end_write(third, true);
        held.store(&tickets[0], kv("second"), at(6));
        held.end_write(second, true);
        assert_eq!(held.value(&KEY, now), None);

        let after = ticket(held.next_step(&KEY, now));
        held.store(&after, kv("third"), at(7));
        assert_eq!((held.value(&KEY, now), held.header().revision), (Some(kv("third").into()), 7));
    }

    #[test]
    fn a_key_is_released_after_a_write_that_fails_or_attaches_a_lease() {
        for fails in [true, false] {
            let (mut held, now) = with_session();
            acquire(&mut held, &KEY, kv("1"), now);
            let (number, tickets) = write(&mut held);
            if !fails {
                held.store(&tickets[0], Some(KeyValue { lease: LeaseId(1), ..KeyValue::default() }), at(6));
            }
            held.end_write(number, !fails);
            assert_eq!((held.value(&KEY, now), held.take_releases()), (None, release(&KEY).into()));
        }
    }

    #[test]
    fn least_recently_read_key_is_evicted_first() {
        let limits = Limits::default();
        let large = Bytes::from(vec![0; limits.held_bytes_max / 4]);
        for (count, value) in [(limits.held_keys_max, None), (4, kv(large))] {
            let (mut held, now) = with_session();
            for number in 0..count {
                acquire(&mut held, number.to_string().as_bytes(), value.clone(), now);
            }
            assert!(held.value(&"0".into(), now).is_some() && held.take_releases().is_empty());
            acquire(&mut held, &KEY, value, now);
            assert_eq!(held.take_releases(), release(&"1".into()));
        }
    }
}
