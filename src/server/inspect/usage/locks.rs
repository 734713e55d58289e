//! Finds the locks and elections in the store for the `Usage` service. It scans the key index for keys of the form
//! `<name>/<lease id in hex>` that are attached to that same lease.

use std::{cmp::Reverse, collections::BTreeMap};

use bytes::Bytes;
use tokio::time::Instant;

use super::survey::{ON_REQUEST, Survey};
use crate::{
    error::Refusal,
    mvcc::{self, KEY_BYTES_MAX, KeyFacts, RangeRequest, Store, Walk},
    runtime::Runtime,
    server::{
        api::{Connection, LocalMember as _, convert, key_of},
        inspect::Inspector,
    },
    table::Tables,
    types::{KeyRange, LeaseId, Revision},
    wire::kontikipb::{Contender, LockState, LocksResponse},
};

const LOCKS_MAX: usize = 200;
const QUEUE_MAX: usize = 20;
const VALUE_BYTES_MAX: usize = 256;

#[derive(Default)]
pub(super) struct Queues {
    by_name: BTreeMap<Vec<u8>, Queue>,
    /// The total number of locks and elections found, including those dropped from `by_name` to bound its size.
    count: u64,
}

#[derive(Clone, Default)]
struct Queue {
    /// The leases of the oldest contenders for the lock (at most `QUEUE_MAX`), by the create revision of their keys.
    first: BTreeMap<Revision, LeaseId>,
    length: u64,
}

/// Returns the name of the lock or election that `key` contends for, or `None` unless `key` has the form
/// `<name>/<lease in hex>`.
fn name_of(key: &[u8], lease: LeaseId) -> Option<&[u8]> {
    if lease == LeaseId(0) || key.len() > KEY_BYTES_MAX {
        return None;
    }
    let slash = key.iter().rposition(|byte| *byte == b'/')?;
    let name = &key[..slash];
    let suffix = str::from_utf8(&key[slash + 1..]).ok()?;
    let lease_in_key = i64::from_str_radix(suffix, 16).ok()?;
    if lease_in_key == lease.0 && key_of(name, lease) == key { Some(name) } else { None }
}

impl Queues {
    /// Bounds memory by keeping only the `LOCKS_MAX` longest of the fully scanned lock queues. A queue that keys after
    /// the scan position `key` may still join is always kept.
    fn drop_shortest(&mut self, key: &[u8]) {
        let mut complete: Vec<_> = self
            .by_name
            .iter()
            .filter(|(name, _)| !key.starts_with(name))
            .map(|(name, queue)| (Reverse(queue.length), name.clone()))
            .collect();
        complete.sort_unstable();
        for (_, name) in complete.iter().skip(LOCKS_MAX) {
            self.by_name.remove(name);
        }
    }
}

impl Survey for Queues {
    type Result = Self;

    fn begin(_: &[u8]) -> Self {
        Self::default()
    }

    fn visit(&mut self, KeyFacts { key, created, lease, .. }: KeyFacts<'_>) {
        let Some(name) = name_of(key, lease) else { return };
        let queue = self.by_name.entry(name.to_vec()).or_default();
        if queue.length == 0 {
            self.count += 1;
        }
        queue.length += 1;
        queue.first.insert(created, lease);
        if queue.first.len() > QUEUE_MAX {
            queue.first.pop_last();
        }
        if self.by_name.len() > 2 * LOCKS_MAX + KEY_BYTES_MAX {
            self.drop_shortest(key);
        }
    }

    fn finish(mut self) -> Self {
        self.drop_shortest(b"");
        self
    }
}

/// Reads the current contenders for the lock or election `name`, with their values. `queue` is its state in an earlier
/// scan. Returns `None` if no contender is left.
fn read<T: Tables>(store: &Store<T>, name: Vec<u8>, queue: Queue) -> Result<Option<LockState>, mvcc::Error> {
    // A busy lock has changed hands since the scan, so rescan its keys. They are few, unless unrelated keys share the
    // prefix.
    let mut walk = Walk::under(&[&name[..], b"/"].concat());
    let mut rescanned = Queues::default();
    let more = walk.step(store, |key| {
        if name_of(key.key, key.lease) == Some(&name) {
            rescanned.visit(key)
        }
    });
    if store.is_retired() {
        return Err(Refusal::Compacted.into());
    }
    // If one step did not cover the prefix, the rescan is incomplete, and the earlier state has to do.
    let queue = if more { queue } else { rescanned.by_name.remove(&name).unwrap_or_default() };

    let mut contenders = Vec::new();
    for (created, lease) in &queue.first {
        let key = key_of(&name, *lease);
        let found = store.range(&RangeRequest::of(KeyRange::single(key.clone())))?;
        if let Some(encoded) = found.kvs.first()
            && let Ok(kv) = encoded.decode()
            && kv.created == *created
        {
            let value = Bytes::copy_from_slice(&kv.value[..kv.value.len().min(VALUE_BYTES_MAX)]);
            contenders.push(Contender {
                key,
                lease: lease.0,
                value,
                create_revision: created.0,
                ..Contender::default()
            });
        }
    }
    if contenders.is_empty() {
        return Ok(None);
    }

    let departed = queue.first.len() - contenders.len();
    Ok(Some(LockState {
        name: name.into(),
        is_election: contenders.iter().any(|contender| !contender.value.is_empty()),
        queue_length: queue.length - departed as u64,
        queue: contenders,
    }))
}

impl<R: Runtime> Inspector<R> {
    pub(super) async fn lock_list(&self, connection: Connection) -> Result<LocksResponse, Refusal> {
        let handle = &self.member;
        let found = self.usage.locks.get(handle, &Bytes::new(), ON_REQUEST, connection.clone()).await?;
        let reading = handle.read_state(|state| {
            let store = state.store().clone();
            let mut unread = found.result.by_name.clone().into_iter();
            let mut locks = Vec::new();
            // Each step reads one lock, and returns `None` if the reader should call it again.
            let step = move || {
                let Some((name, queue)) = unread.next() else {
                    return Some(Ok(std::mem::take(&mut locks)));
                };
                match read(&store, name, queue) {
                    Ok(lock) => {
                        locks.extend(lock);
                        None
                    }
                    Err(error) => Some(Err(error)),
                }
            };
            let requester = connection.clone().into();
            async move {
                let result = handle.readers().chunked.run(requester, step).await?;
                handle.convert_read_result(result)
            }
        });
        let mut locks = reading.await?;

        let leases = locks.iter().flat_map(|lock| &lock.queue).map(|contender| contender.lease);
        let (holders, absent) = self.holders(leases.collect()).await;
        let timeline = self.usage.timeline();
        let now = Instant::now();
        for contender in locks.iter_mut().flat_map(|lock| &mut lock.queue) {
            let created = Revision(contender.create_revision);
            contender.caller = holders.get(&contender.lease).and_then(|holder| holder.caller.clone());
            contender.seconds = timeline.age(created, now).as_secs_f64();
            contender.at_least = timeline.is_before_start(created);
        }

        let released = found.result.by_name.len() - locks.len();
        let count = found.result.count - released as u64;
        Ok(LocksResponse {
            header: Some(convert::response_header(self.member.header())),
            absent,
            locks,
            count,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::Sizes;

    #[test]
    fn only_a_key_that_ends_with_its_lease_is_in_a_queue() {
        for (key, lease, name) in [
            ("a/b/1f", 0x1f, Some("a/b")),
            ("/-1f", -0x1f, Some("")),
            ("a/1f", 0x2f, None),
            ("a/01f", 0x1f, None),
            ("a/1F", 0x1f, None),
            ("a/0", 0, None),
            ("1f", 0x1f, None),
        ] {
            assert_eq!(name_of(key.as_bytes(), LeaseId(lease)), name.map(str::as_bytes), "{key}");
        }
    }

    #[test]
    fn a_long_queue_is_kept_among_any_number_of_locks_inside_its_name() {
        let inner = (0..5000).map(|n| (format!("a/1:{n:04}/7"), 7));
        let keys: BTreeMap<String, i64> =
            (1..=50).map(|lease| (format!("a/{lease:x}"), lease)).chain(inner).collect();
        let mut survey = Queues::begin(b"");
        for (key, lease) in keys {
            let created = Revision(100 - lease);
            let lease = LeaseId(lease);
            survey.visit(KeyFacts { key: key.as_bytes(), sizes: Sizes::default(), created, lease });
        }
        let found = survey.finish();
        assert_eq!((found.count, found.by_name.len()), (5001, LOCKS_MAX));
        let queue = &found.by_name[&b"a"[..]];
        assert_eq!((queue.length, queue.first.len()), (50, QUEUE_MAX));
        assert_eq!(queue.first.values().next(), Some(&LeaseId(50)));
    }
}
