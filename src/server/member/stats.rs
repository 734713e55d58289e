//! The measurements that a member's workers record for its metrics: plain atomic counters, and listeners for durations.
//!
//! The workers record them under every runtime. In production, `process::feed` reads the counters on demand and listens
//! to the durations. Without a listener, a duration costs one atomic load.

use std::{
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use crate::{
    error::Refusal,
    lease::LeaseChange,
    mvcc::{Event, OpResponse, TxnResponse},
    runtime::Clock,
    server::api::Logged,
    state::{Replied, Reply},
};

/// An atomic metric value, used as a counter or as a gauge.
#[derive(Debug, Default)]
pub(crate) struct Count(AtomicU64);

impl Count {
    pub fn add(&self, n: u64) {
        self.0.fetch_add(n, Relaxed);
    }

    pub fn subtract(&self, n: u64) {
        self.0.fetch_sub(n, Relaxed);
    }

    pub fn set(&self, n: u64) {
        self.0.store(n, Relaxed);
    }

    /// Raises the value to `n`, unless it is higher.
    pub fn raise(&self, n: u64) {
        self.0.fetch_max(n, Relaxed);
    }

    /// Returns the value, and resets it to 0.
    #[allow(dead_code, reason = "the simulator has no problem list")]
    pub fn take(&self) -> u64 {
        self.0.swap(0, Relaxed)
    }

    pub fn get(&self) -> u64 {
        self.0.load(Relaxed)
    }
}

/// The Unix time, in seconds, at which each kind of integrity check of the stored data last succeeded.
#[derive(Debug, Default)]
pub(crate) struct Checked {
    pub tables: Count,
    pub log: Count,
    pub contents: Count,
    pub state_hash: Count,
    pub hash_kv: Count,
    pub compaction: Count,
}

/// A guard that increments a gauge, and decrements it again when dropped.
pub(crate) struct GaugeGuard<'a>(&'a Count);

impl<'a> GaugeGuard<'a> {
    pub fn of(count: &'a Count) -> Self {
        count.add(1);
        Self(count)
    }
}

impl Drop for GaugeGuard<'_> {
    fn drop(&mut self) {
        self.0.subtract(1);
    }
}

/// A callback that receives each observed value of a metric.
type Listener<T> = Box<dyn Fn(T) + Send + Sync>;

/// A metric whose observed values are passed to a listener, such as a histogram, if one is set. Durations are in
/// microseconds.
#[derive(Default)]
pub(crate) struct Observed<T = f64>(OnceLock<Listener<T>>);

impl<T> Observed<T> {
    /// Sets the callback that receives each observed value. Only the first call has an effect.
    pub fn listen(&self, listener: impl Fn(T) + Send + Sync + 'static) {
        drop(self.0.set(Box::new(listener)));
    }

    pub fn observe(&self, value: T) {
        if let Some(listener) = self.0.get() {
            listener(value);
        }
    }
}

impl Observed {
    /// Runs `work`, and records how long it took in microseconds.
    pub fn time<T>(&self, clock: &impl Clock, work: impl FnOnce() -> T) -> T {
        let start = clock.micros();
        let done = work();
        self.observe(clock.micros().saturating_sub(start) as f64);
        done
    }
}

impl Observed<(&'static str, bool, f64, usize)> {
    /// Records the apply time of each command in a batch. The commands are applied together, so each is assigned an
    /// equal share of `took`.
    pub fn observe_batch(&self, replies: &[Replied], took: Duration) {
        let share = took.as_micros() as f64 / replies.len().max(1) as f64;
        for alike in
            replies.chunk_by(|a, b| a.command == b.command && counts_as_success(a) == counts_as_success(b))
        {
            let first = &alike[0];
            self.observe((first.command, counts_as_success(first), share, alike.len()));
        }
    }
}

fn counts_as_success(replied: &Replied) -> bool {
    matches!(replied.reply, Ok(_) | Err(Refusal::Compacted))
}

/// The totals of a transaction, including those of its nested transactions.
#[derive(Default)]
struct TxnTotals {
    /// The number of ranges, puts and deletes.
    ops: u64,
    deleted_keys: u64,
}

/// All metrics that a member's workers record. Fields with `_time` in their names are in microseconds.
#[derive(Default)]
pub(crate) struct Stats {
    /// The traced requests that are waiting in the Raft log, so that the apply worker can record the timing of their
    /// stages.
    pub logged: Logged,
    pub leader_changes: Count,
    pub heartbeat_failures: Count,
    /// The total milliseconds by which the driver's ticks were late, counting only delays of a tick or more.
    pub paused_millis: Count,
    /// The longest such delay since the problem list last took this value.
    pub longest_pause_millis: Count,
    /// When the log worker began its current batch, in milliseconds on the monotonic clock, or 0 while it is idle.
    pub log_busy_since: Count,
    /// The bytes of committed Raft entries in memory. `watch_bytes` is the bytes of events that are buffered for
    /// watchers.
    pub log_bytes: Count,
    pub watch_bytes: Count,
    /// The number of writes that were rejected for exceeding a prefix quota.
    pub quota_refusals: Count,
    pub proposals_pending: Count,
    pub proposals_failed: Count,
    pub slow_reads: Count,
    pub slow_applies: Count,
    pub failed_reads: Count,
    pub promotions: Count,
    /// Receives the error message of each failed learner promotion.
    pub failed_promotions: Observed<String>,
    pub snapshot_applies: Count,
    pub wal_bytes: Count,
    pub wal_write_time: Observed,
    pub wal_fsync_time: Observed,
    pub commit_time: Observed,
    /// Apply times. Each observation is a command's name, whether it succeeded, the microseconds per command, and the
    /// number of such commands.
    pub apply_time: Observed<(&'static str, bool, f64, usize)>,
    /// Request durations. Each observation is a request's kind, whether it succeeded, and its duration in microseconds.
    pub request_time: Observed<(&'static str, bool, f64)>,
    pub range_time: Observed,
    pub failed_range_time: Observed,
    pub backend_snapshot_time: Observed,
    pub defrag_time: Observed,
    pub defrags: Count,
    pub snap_encode_time: Observed,
    pub snap_save_time: Observed,
    pub ranges: Count,
    pub puts: Count,
    pub deletes: Count,
    pub txns: Count,
    pub put_bytes: Count,
    pub keys: Count,
    /// The bytes in use that are exempt from the backend quota after an upgrade.
    pub quota_allowance: Count,
    pub hash_time: Observed,
    pub hash_kv_time: Observed,
    pub compaction_keys: Count,
    pub compaction_last: Count,
    pub index_compaction_time: Observed,
    pub compaction_pause_time: Observed,
    pub compaction_total_time: Observed,
    pub events_sent: Count,
    pub events_pending: Count,
    pub watch_created_time: Observed,
    pub watch_sent_time: Observed,
    pub watch_event_time: Observed,
    pub watch_progress_time: Observed,
    pub watch_streams: Count,
    pub watchers: Count,
    pub slow_watchers: Count,
    /// The number of watches that were canceled because they needed compacted revisions.
    pub watches_compacted: Count,
    pub leases_granted: Count,
    pub leases_renewed: Count,
    pub leases_revoked: Count,
    pub leases_expired: Count,
    pub scrubbed_bytes: Count,
    pub checked: Checked,
    /// Receives the TTL of each granted lease, in seconds.
    pub lease_ttl: Observed,
}

impl Stats {
    /// Updates the operation and key metrics from the replies and events of an apply batch. Keys that are deleted
    /// because their lease was revoked count as deletes.
    pub fn note_batch<'r>(&self, replies: impl Iterator<Item = &'r Reply>, events: &[Event]) {
        let deleted_by_requests: u64 = replies.map(|reply| self.note_reply(reply)).sum();
        let deleted = self.note_events(events);
        self.deletes.add(deleted.saturating_sub(deleted_by_requests));
    }

    /// Updates the operation counters for one applied command. Returns the number of keys that its delete operations
    /// removed.
    fn note_reply(&self, reply: &Reply) -> u64 {
        match reply {
            Reply::Range(_) => self.ranges.add(1),
            Reply::Put(_) => self.puts.add(1),
            Reply::Delete(done) => {
                self.deletes.add(1);
                return done.deleted as u64;
            }
            Reply::Txn(done) => return self.note_txn(done),
            Reply::Compact
            | Reply::LeaseGrant { .. }
            | Reply::LeaseRevoke
            | Reply::LeaseCheckpoint
            | Reply::Alarms(_)
            | Reply::Members(_)
            | Reply::Auth(_)
            | Reply::Done => {}
        }
        0
    }

    /// Updates the operation counters for each operation of a transaction, and counts the transaction itself if it has
    /// more than one. Returns the number of keys that it deleted.
    pub fn note_txn(&self, done: &TxnResponse) -> u64 {
        let mut totals = TxnTotals::default();
        self.note_ops(done, &mut totals);
        self.txns.add(u64::from(totals.ops > 1));
        totals.deleted_keys
    }

    fn note_ops(&self, txn: &TxnResponse, totals: &mut TxnTotals) {
        for response in &txn.responses {
            match response {
                OpResponse::Range(_) => self.ranges.add(1),
                OpResponse::Put(_) => self.puts.add(1),
                OpResponse::Delete(delete) => {
                    self.deletes.add(1);
                    totals.deleted_keys += delete.deleted as u64;
                }
                OpResponse::Txn(nested) => {
                    self.note_ops(nested, totals);
                    continue;
                }
            }
            totals.ops += 1;
        }
    }

    /// Updates the metrics for the key count and the bytes put from watch events. Returns the number of deleted keys.
    fn note_events(&self, events: &[Event]) -> u64 {
        let mut deleted = 0;
        for event in events {
            if event.deleted {
                deleted += 1;
                self.keys.subtract(1);
            } else if let Ok(kv) = event.kv.decode() {
                self.put_bytes.add((kv.key.len() + kv.value.len()) as u64);
                self.keys.add(u64::from(kv.version == 1));
            }
        }
        deleted
    }

    /// Updates the metrics for granted and revoked leases.
    pub fn note_leases(&self, changes: &[LeaseChange]) {
        for change in changes {
            match change {
                LeaseChange::Granted(_, seconds) => {
                    self.leases_granted.add(1);
                    self.lease_ttl.observe(*seconds as f64);
                }
                LeaseChange::Revoked(_) => self.leases_revoked.add(1),
                LeaseChange::Checkpointed(..) => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::{Arc, Mutex};

    use super::*;
    use crate::{
        mvcc::{DeleteResponse, KvBytes, PutResponse, RangeResponse},
        types::{KeyValue, LeaseId, Revision, SubRevision},
    };

    fn event(version: i64, deleted: bool) -> Event {
        let kv = KeyValue { key: "key".into(), value: "value".into(), version, ..KeyValue::default() };
        Event { key: "key".into(), deleted, at: SubRevision::default(), kv: KvBytes::encode(&kv) }
    }

    #[test]
    fn txn_counts_each_operation_and_itself_only_if_it_has_several() {
        let stats = Stats::default();
        let counted = || (stats.ranges.get(), stats.puts.get(), stats.deletes.get(), stats.txns.get());
        let put = || OpResponse::Put(PutResponse::default());
        let txn = |responses| TxnResponse { responses, ..TxnResponse::default() };
        stats.note_reply(&Reply::Txn(txn(vec![put()])));
        assert_eq!(counted(), (0, 1, 0, 0));
        let nested = OpResponse::Txn(txn(vec![OpResponse::Range(RangeResponse::default())]));
        stats.note_reply(&Reply::Txn(txn(vec![put(), nested])));
        assert_eq!(counted(), (1, 2, 0, 1));
        stats.note_reply(&Reply::Txn(txn(vec![])));
        assert_eq!(counted(), (1, 2, 0, 1));
    }

    #[test]
    fn key_metrics_follow_puts_deletes_and_lease_revocations() {
        let stats = Stats::default();
        let events = [event(1, false), event(2, false), event(0, true), event(1, false), event(0, true)];
        let asked = Reply::Delete(DeleteResponse { deleted: 1, ..DeleteResponse::default() });
        stats.note_batch([asked, Reply::LeaseRevoke].iter(), &events);
        assert_eq!((stats.keys.get(), stats.put_bytes.get()), (0, 24));
        assert_eq!(stats.deletes.get(), 2, "the one that was asked for, and the one by a lease's end");
    }

    #[test]
    fn apply_time_is_split_equally_among_the_commands_of_a_batch() {
        let replied = |command, reply| Replied { id: 1, command, revision: Revision(2), reply };
        let run = [
            replied("Put", Err(Refusal::PermissionDenied)),
            replied("LeaseRevoke", Ok(Reply::LeaseRevoke)),
            replied("LeaseRevoke", Ok(Reply::LeaseRevoke)),
            replied("Compaction", Err(Refusal::Compacted)),
        ];
        let times = Observed::default();
        let heard = Arc::new(Mutex::new(Vec::new()));
        let sink = heard.clone();
        times.listen(move |run| sink.lock().expect("nobody panics").push(run));
        times.observe_batch(&run, Duration::from_micros(10));
        let wanted = [("Put", false, 2.5, 1), ("LeaseRevoke", true, 2.5, 2), ("Compaction", true, 2.5, 1)];
        assert_eq!(*heard.lock().expect("nobody panics"), wanted);
    }

    #[test]
    fn gauge_guard_counts_until_it_is_dropped() {
        let stats = Stats::default();
        let pending = GaugeGuard::of(&stats.proposals_pending);
        assert_eq!(stats.proposals_pending.get(), 1);
        drop(pending);
        assert_eq!(stats.proposals_pending.get(), 0);
    }

    #[test]
    fn only_the_first_listener_receives_observations() {
        let stats = Stats::default();
        let heard = std::sync::Arc::new(Count::default());
        stats.note_leases(&[LeaseChange::Granted(LeaseId(1), 5)]);
        for _ in 0..2 {
            let heard = heard.clone();
            stats.lease_ttl.listen(move |seconds| heard.add(seconds as u64));
        }
        stats.note_leases(&[LeaseChange::Granted(LeaseId(2), 7), LeaseChange::Revoked(LeaseId(1))]);
        assert_eq!((heard.get(), stats.leases_granted.get(), stats.leases_revoked.get()), (7, 2, 1));
    }
}
