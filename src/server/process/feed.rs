//! Exports a production member's statistics as etcd's Prometheus metrics. Histograms are updated with each observation;
//! gauges and counters are refreshed at each scrape.

use std::sync::{Arc, OnceLock, Weak};

use prometheus::Histogram;

use super::production::Production;
use crate::{
    runtime::Part,
    server::{
        api::{Budget, LocalMember as _},
        member::{Handle, WeakHandle, stats::Observed},
        metrics::{Metrics, catch_up, gauge},
    },
    state::AlarmKind,
    storage::Backend,
};

impl Handle<Production> {
    /// Connects the member's statistics to its Prometheus metrics, which reflect them from then on.
    pub(crate) fn feed_metrics(&self) {
        let metrics = self.metrics();
        self.listen(&metrics);
        let quota = self.settings().limits.quota_bytes_max;
        metrics.server.quota_bytes.set(if quota == u64::MAX { 0 } else { gauge(quota) });
        // Both references are weak to avoid a cycle: the member owns its metrics, and the metrics own this callback.
        let member = self.downgrade();
        let weak_metrics = Arc::downgrade(&metrics);
        metrics.on_scrape(move || refresh(&member, &weak_metrics));
    }

    /// Registers the metrics that show the shares of the memory budget and their current use. `requests` is the share
    /// for API requests.
    pub(crate) fn feed_memory_metrics(&self, requests: &Arc<Budget>) {
        let budget = self.settings().memory;
        let gauges = self.metrics().add_memory();
        gauges.budget.set(gauge(budget.bytes()));
        for part in Part::ALL {
            gauges.shares.with_label_values(&[part.name()]).set(gauge(budget.share(part) as u64));
        }

        let member = self.downgrade();
        let requests = Arc::clone(requests);
        self.metrics().on_scrape(move || {
            let Some(handle) = member.upgrade() else { return };
            let state = handle.state();
            let Some(backend) = handle.or_stop(state.tables().memory()) else { return };
            for part in Part::ALL {
                let used_bytes = match part {
                    Part::Requests => requests.used() as u64,
                    Part::Watches => handle.stats().watch_bytes.get(),
                    Part::Log => handle.stats().log_bytes.get(),
                    Part::Values => state.store().cached_bytes() as u64,
                    Part::BlockCache => backend.block_cache,
                    Part::Memtables => backend.memtables,
                };
                gauges.used.with_label_values(&[part.name()]).set(gauge(used_bytes));
            }
            gauges.used.with_label_values(&["table_indexes"]).set(gauge(backend.table_indexes));
        });
    }

    fn listen(&self, metrics: &Metrics) {
        let stats = self.stats();
        listen_in_seconds(&stats.wal_write_time, &metrics.disk.wal_write);
        listen_in_seconds(&stats.wal_fsync_time, &metrics.disk.wal_fsync);
        listen_in_seconds(&stats.commit_time, &metrics.disk.backend_commit);
        listen_in_seconds(&stats.backend_snapshot_time, &metrics.disk.backend_snapshot);
        listen_in_seconds(&stats.defrag_time, &metrics.disk.backend_defrag);
        listen_in_seconds(&stats.snap_encode_time, &metrics.disk.snap_marshal);
        // The file is small, so nearly all of the time goes into its sync.
        let save = metrics.disk.snap_save.clone();
        let fsync = metrics.disk.snap_fsync.clone();
        stats.snap_save_time.listen(move |micros| {
            save.observe(micros / 1e6);
            fsync.observe(micros / 1e6);
        });

        let applies = metrics.server.apply_seconds.clone();
        stats.apply_time.listen(move |(command, done, micros, count)| {
            let histogram = applies.with_label_values(&["v3", command, as_label(done)]);
            for _ in 0..count {
                histogram.observe(micros / 1e6);
            }
        });

        let requests = metrics.server.request_seconds.clone();
        // To look a histogram up by its labels takes longer than to count in it.
        let frequent = ["Range", "Put", "Txn"].map(|kind| (kind, OnceLock::new()));
        stats.request_time.listen(move |(kind, success, micros)| {
            let labels = [kind, as_label(success)];
            if success && let Some((_, cached)) = frequent.iter().find(|(known, _)| *known == kind) {
                cached.get_or_init(|| requests.with_label_values(&labels)).observe(micros / 1e6);
            } else {
                requests.with_label_values(&labels).observe(micros / 1e6);
            }
        });

        listen_in_seconds(&stats.watch_created_time, &metrics.server.watch_control_seconds);
        listen_in_seconds(&stats.watch_sent_time, &metrics.server.watch_stream_seconds);
        listen_in_seconds(&stats.watch_event_time, &metrics.server.watch_event_seconds);
        listen_in_seconds(&stats.watch_progress_time, &metrics.server.watch_progress_seconds);
        let ranges = &metrics.server.range_seconds;
        listen_in_seconds(&stats.range_time, &ranges.with_label_values(&[as_label(true)]));
        listen_in_seconds(&stats.failed_range_time, &ranges.with_label_values(&[as_label(false)]));
        listen_in_seconds(&stats.hash_time, &metrics.mvcc.hash_seconds);
        listen_in_seconds(&stats.hash_kv_time, &metrics.mvcc.hash_rev_seconds);
        listen(&stats.index_compaction_time, &metrics.mvcc.index_compaction_pause_ms, 1e3);
        listen(&stats.compaction_pause_time, &metrics.mvcc.compaction_pause_ms, 1e3);
        listen(&stats.compaction_total_time, &metrics.mvcc.compaction_total_ms, 1e3);
        listen(&stats.lease_ttl, &metrics.lease.ttl, 1.0);
        let failures = metrics.raft.learner_promote_failures.clone();
        stats.failed_promotions.listen(move |reason| failures.with_label_values(&[reason.as_str()]).inc());
    }
}

fn as_label(success: bool) -> &'static str {
    if success { "true" } else { "false" }
}

/// Forwards each duration of `observed`, which is in microseconds, to a histogram in seconds.
fn listen_in_seconds(observed: &Observed, histogram: &Histogram) {
    listen(observed, histogram, 1e6);
}

/// Forwards each value of `observed` to `histogram`, divided by `unit` (such as 1e3, from microseconds to
/// milliseconds).
fn listen(observed: &Observed, histogram: &Histogram, unit: f64) {
    let histogram = histogram.clone();
    observed.listen(move |value| histogram.observe(value / unit));
}

/// Updates the gauges and counters that are computed only at a scrape. Does nothing if the member is gone.
fn refresh(member: &WeakHandle<Production>, metrics: &Weak<Metrics>) {
    let Some(handle) = member.upgrade() else { return };
    let Some(metrics) = metrics.upgrade() else { return };
    refresh_raft(&handle, &metrics);
    refresh_server(&handle, &metrics);
    refresh_mvcc(&handle, &metrics);
    let stats = handle.stats();
    let lease = &metrics.lease;
    catch_up(&lease.granted, stats.leases_granted.get());
    catch_up(&lease.renewed, stats.leases_renewed.get());
    catch_up(&lease.revoked, stats.leases_revoked.get());
    catch_up(&lease.expired, stats.leases_expired.get());
}

fn refresh_raft(handle: &Handle<Production>, metrics: &Metrics) {
    let stats = handle.stats();
    let raft = &metrics.raft;
    let leader = handle.known_leader();
    raft.has_leader.set(leader.is_some().into());
    raft.is_leader.set((leader == Some(handle.id())).into());
    raft.is_learner.set(handle.is_learner().into());
    catch_up(&raft.leader_changes, stats.leader_changes.get());
    catch_up(&raft.heartbeat_failures, stats.heartbeat_failures.get());
    raft.proposals_committed.set(gauge(handle.committed().0));
    raft.proposals_applied.set(gauge(handle.applied().0));
    raft.proposals_pending.set(gauge(stats.proposals_pending.get()));
    catch_up(&raft.proposals_failed, stats.proposals_failed.get());
    catch_up(&raft.slow_read_indexes, stats.slow_reads.get());
    catch_up(&raft.read_indexes_failed, stats.failed_reads.get());
    catch_up(&raft.learner_promote_successes, stats.promotions.get());
}

fn refresh_server(handle: &Handle<Production>, metrics: &Metrics) {
    let stats = handle.stats();
    let server = &metrics.server;
    let view = handle.view();
    if let Some(version) = view.roster.version() {
        metrics.set_cluster_version(version);
    }
    server.alarms.reset();
    for alarm in &view.alarms {
        let kind = match alarm.kind {
            AlarmKind::None => "NONE",
            AlarmKind::NoSpace => "NOSPACE",
            AlarmKind::Corrupt => "CORRUPT",
        };
        server.alarms.with_label_values(&[alarm.member.to_string().as_str(), kind]).set(1);
    }
    server.auth_revision.set(gauge(handle.state().users().revision()));
    catch_up(&server.slow_applies, stats.slow_applies.get());
    server.snapshot_apply_in_progress.set(gauge(stats.snapshot_applies.get()));
    metrics.disk.wal_write_bytes.set(gauge(stats.wal_bytes.get()));
    metrics.disk.defrag_inflight.set(gauge(stats.defrags.get()));
}

fn refresh_mvcc(handle: &Handle<Production>, metrics: &Metrics) {
    let stats = handle.stats();
    let mvcc = &metrics.mvcc;
    catch_up(&mvcc.range, stats.ranges.get());
    catch_up(&mvcc.range_debugging, stats.ranges.get());
    catch_up(&mvcc.put, stats.puts.get());
    catch_up(&mvcc.delete, stats.deletes.get());
    catch_up(&mvcc.txn, stats.txns.get());
    mvcc.put_bytes.set(gauge(stats.put_bytes.get()));
    mvcc.keys.set(gauge(stats.keys.get()));
    // If the size can't be read, the member stops, and the metric stays as it is.
    let state = handle.state();
    let sizes = state.tables().size().and_then(|size| Ok((size, state.tables().size_in_use()?)));
    if let Some((size, used)) = handle.or_stop(sizes) {
        mvcc.db_size.set(gauge(size));
        mvcc.db_size_in_use.set(gauge(used));
    }
    mvcc.open_reads.set(gauge(state.store().open_reads() as u64));
    mvcc.current_revision.set(state.store().revision().0);
    mvcc.compact_revision.set(state.store().compacted().0);
    catch_up(&mvcc.compaction_keys, stats.compaction_keys.get());
    mvcc.compaction_last.set(gauge(stats.compaction_last.get()));
    catch_up(&mvcc.events, stats.events_sent.get());
    mvcc.pending_events.set(gauge(stats.events_pending.get()));
    mvcc.watch_streams.set(gauge(stats.watch_streams.get()));
    mvcc.watchers.set(gauge(stats.watchers.get()));
    mvcc.slow_watchers.set(gauge(stats.slow_watchers.get()));
}
