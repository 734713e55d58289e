//! Builds a member's `MemberReport`, its own part of the `Overview` response. The Raft status is read for each report.
//! What is costly, or only makes sense over time, is measured once in each sampling period.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use prometheus::{core::Collector, proto::Metric};
use tokio::time::timeout;

use super::{
    certificates::Certificates,
    forecast::Growth,
    history::{Buckets, History, Totals},
    lookups::{self, NameChecks},
    peers::Peers,
    replication::Stalls,
};
use crate::{
    node::{Request, Response, Retention},
    runtime::{Clock as _, Runtime},
    server::{
        api::{LocalMember as _, V2Api, observe::accounts::UsageStats},
        backup::Feed,
        inspect::{
            machine::{Machine, Resources},
            quotas,
        },
        integrity::{CheckedMember, QUIET_PAUSE_MS},
        metrics::{Metrics, ProblemMetrics, gauge},
        settings::config::VERSION,
        v2,
    },
    storage::Backend as _,
    sync::{Mutex, lock},
    types::{Index, NodeId, Revision},
    wire::kontikipb::{
        BackupKey, BackupState, CompactionState, DiskState, LinkState, LogProgress, MemberReport,
        ProcessState, RefusedRequests, ScrubState, V2State,
    },
};

/// The timeout for fetching the followers' replication progress from the Raft node. After it, the member's report omits
/// the progress.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(250);

/// The continuous backup counts as late when its age exceeds this multiple of `--backup-max-lag`. Followers check the
/// archive only once in that time.
const BACKUP_LAGS_MAX: u32 = 12;

/// A scrubber pass is overdue after twice the usual time between passes plus this many seconds.
const SCRUB_GRACE_SECONDS: u64 = 2 * 3600;

/// The parts of a running server that a member's report describes.
pub(crate) struct Sources<R: Runtime> {
    pub member: CheckedMember<R>,
    pub backup: Option<Arc<Feed>>,
    pub metrics: Arc<Metrics>,
    pub usage_stats: Arc<UsageStats>,
    /// The store behind the v2 API, if the member serves that.
    pub v2: Option<Arc<dyn V2Api>>,
    /// Returns how many client connections are open, and how many may be.
    pub connections: Box<dyn Fn() -> (usize, usize) + Send + Sync>,
}

/// What the periodic measurements have found.
#[derive(Default)]
struct Measured {
    machine: Machine,
    resources: Resources,
    data_disk: Growth,
    wal_disk: Growth,
    quota: Growth,
    compact_revision: Revision,
    /// The uptime in seconds at which `compact_revision` was first seen.
    compact_revision_seen_at: u64,
    is_v2_open: bool,
    is_at_registered_url: bool,
    stalls: Stalls,
}

/// Builds a member's reports, and keeps the measurements that they need.
pub(super) struct Reporter<R: Runtime> {
    sources: Sources<R>,
    pub certificates: Certificates,
    pub peers: Peers,
    names: NameChecks,
    history: Mutex<History>,
    measured: Mutex<Measured>,
    gauges: ProblemMetrics,
    /// The time at which the member started, in milliseconds on the monotonic clock.
    started_millis: u64,
}

impl<R: Runtime> Reporter<R> {
    pub fn new(
        sources: Sources<R>,
        certificates: Certificates,
        peers: Peers,
        gauges: ProblemMetrics,
    ) -> Self {
        let first = totals(&sources, Resources::default());
        Self {
            sources,
            certificates,
            peers,
            names: NameChecks::default(),
            started_millis: first.millis,
            history: Mutex::new(History::new(first)),
            measured: Mutex::default(),
            gauges,
        }
    }

    /// Ends a sampling period: measures, and records a reading of the member's counters.
    pub async fn sample(&self) {
        self.measure().await;
        let longest_pause_millis = self.sources.member.stats().longest_pause_millis.take();
        let reading = Totals { longest_pause_millis, ..self.totals() };
        lock(&self.history).push(reading);
    }

    /// Takes the periodic measurements.
    pub async fn measure(&self) {
        let member = &self.sources.member;
        self.certificates.refresh().await;
        self.names.refresh(self.names_to_check());
        let is_v2_open = match &self.sources.v2 {
            Some(store) if member.auth_revision().is_some() => v2::anybody_may_write(&**store).await,
            _ => false,
        };
        let is_at_registered_url = match member.view().roster.member(member.id()) {
            Some(me) if !self.other_peer_urls().is_empty() => self.peers.reaches_itself(me).await,
            _ => false,
        };
        // It is read first, so that a follower which has stored all of it does not seem to lack later entries.
        let last_index = member.last_index();
        let matched = self.matched_indexes().await;
        let uptime = self.uptime_seconds();
        let space = member.disk_vitals().space;
        let used_bytes = member.db_size();
        let compacted = member.state().store().compacted();

        let measured = &mut *lock(&self.measured);
        measured.resources = measured.machine.read();
        measured.is_v2_open = is_v2_open;
        measured.is_at_registered_url = is_at_registered_url;
        measured.stalls.note(uptime, last_index, &matched);
        measured.quota.note(uptime, gauge(used_bytes));
        if measured.compact_revision != compacted {
            measured.compact_revision = compacted;
            measured.compact_revision_seen_at = uptime;
        }
        let Some(space) = space else { return };
        let disks =
            [("data", space.data, &mut measured.data_disk), ("wal", space.wal, &mut measured.wal_disk)];
        for (directory, free, growth) in disks {
            if free != u64::MAX {
                growth.note(uptime, -gauge(free));
                self.gauges.disk_free.with_label_values(&[directory]).set(gauge(free));
            }
        }
    }

    fn names_to_check(&self) -> BTreeSet<String> {
        let member = &self.sources.member;
        let mut names = BTreeSet::new();
        for listed in member.view().roster.members() {
            if listed.id != member.id() {
                names.extend(lookups::dialled_names(listed));
            } else if member.settings().peer_urls_given {
                names.extend(lookups::deciding_names(&member.settings().peer_urls, &listed.peer_urls));
            }
        }
        names
    }

    fn totals(&self) -> Totals {
        let resources = lock(&self.measured).resources;
        totals(&self.sources, resources)
    }

    fn uptime_seconds(&self) -> u64 {
        self.sources.member.runtime().clock().now().0.saturating_sub(self.started_millis) / 1000
    }

    /// Returns the member's report, with the samples of the last `history_seconds`.
    pub async fn report(&self, history_seconds: u32) -> MemberReport {
        let member = &self.sources.member;
        // The commit index is read first, so that what is written meanwhile does not count as lag.
        let status = member.status();
        let progress = self.progress().await;
        let used_bytes = member.db_size();
        let quota_bytes = member.limits().quota_bytes_max;
        let now = self.totals();
        let mut report = MemberReport {
            kontiki_version: VERSION.to_owned(),
            leader_id: status.leader.unwrap_or_default().0,
            term: status.term.0,
            committed_index: status.committed.0,
            applied_index: status.applied.0,
            progress,
            size_bytes: status.db_size,
            used_bytes,
            quota_bytes: if quota_bytes == u64::MAX { 0 } else { quota_bytes },
            quotas_hash: quotas::hash(member),
            keys: member.stats().keys.get(),
            uptime_seconds: self.uptime_seconds(),
            scrub: Some(self.scrub(used_bytes)),
            links: self.links(),
            other_peer_urls: self.other_peer_urls(),
            backup_key: self.backup_key(),
            relay_target_id: member.relay_target().unwrap_or_default().0,
            election_timeout_millis: member.settings().election_timeout().as_millis() as u64,
            ..MemberReport::default()
        };
        self.certificates.add_to(&mut report, (now.unix_millis / 1000) as i64);
        self.add_measured(&mut report);
        self.add_recent(&mut report, &now, history_seconds);
        report
    }

    /// Returns this member's link to each other member.
    pub fn links(&self) -> Vec<LinkState> {
        let mut links = Vec::new();
        for peer in self.sources.member.view().roster.members() {
            if let Some(link) = self.peers.link_state(peer.id) {
                links.push(LinkState { lookups: self.names.of_peer(peer), ..link });
            }
        }
        links
    }

    /// Returns the peer URLs that the operator has given to this member, if the cluster has others for it.
    fn other_peer_urls(&self) -> Vec<String> {
        let member = &self.sources.member;
        let settings = member.settings();
        let view = member.view();
        match view.roster.member(member.id()) {
            Some(me) if settings.peer_urls_given && self.names.differ(&settings.peer_urls, &me.peer_urls) => {
                settings.peer_urls.clone()
            }
            _ => Vec::new(),
        }
    }

    /// Fills in the parts of `report` that rest on the periodic measurements.
    fn add_measured(&self, report: &mut MemberReport) {
        let member = &self.sources.member;
        let state = member.state();
        let vitals = member.disk_vitals();
        let snapshot_bytes = member.or_stop(state.tables().file_bytes()).unwrap_or(0);
        let revision = state.store().revision();
        let compacted = state.store().compacted();
        let v2_bytes = if member.has_v2_keys() { state.v2().read().bytes() } else { 0 };
        let (connections, connections_max) = (self.sources.connections)();

        let measured = lock(&self.measured);
        report.disk = vitals.space.map(|space| DiskState {
            data_free_bytes: space.data,
            wal_free_bytes: space.wal,
            is_low: vitals.is_low,
            is_full: vitals.is_full,
            missing_bytes: space.missing,
            refuses_writes: vitals.refuses_writes,
            snapshot_bytes,
            refused_snapshot_bytes: vitals.refused_snapshot_bytes.unwrap_or(0),
            waiting_millis: vitals.waiting_for.as_millis() as u64,
            data_forecast: measured.data_disk.forecast(space.data),
            wal_forecast: measured.wal_disk.forecast(space.wal),
        });
        if report.quota_bytes > 0 {
            report.quota_forecast =
                measured.quota.forecast(report.quota_bytes.saturating_sub(report.used_bytes));
        }
        let unchanged_seconds = if measured.compact_revision == compacted {
            report.uptime_seconds.saturating_sub(measured.compact_revision_seen_at)
        } else {
            0
        };
        report.compaction = Some(CompactionState {
            is_automatic: member.settings().retention != Retention::All,
            compact_revision: compacted.0.max(0),
            revision: revision.0,
            unchanged_seconds,
        });
        report.is_at_registered_url = measured.is_at_registered_url;
        report.v2 = Some(V2State { bytes: v2_bytes, is_open: measured.is_v2_open });
        report.process = Some(ProcessState {
            open_files: measured.resources.open_files,
            open_files_max: measured.resources.open_files_max,
            connections: connections as u64,
            connections_max: connections_max as u64,
            memory_bytes: measured.resources.memory_bytes,
            memory_bytes_max: measured.resources.memory_bytes_max,
            ..ProcessState::default()
        });
    }

    /// Fills in the parts of `report` that compare the counters in `now` with earlier readings.
    fn add_recent(&self, report: &mut MemberReport, now: &Totals, history_seconds: u32) {
        let refusals = self.sources.usage_stats.refusals();
        let history = lock(&self.history);
        let minute_ago = history.before(now, 60);
        report.fsync = now.fsyncs.latency_since(&minute_ago.fsyncs);
        report.requests = now.requests.latency_since(&minute_ago.requests);
        report.leader_changes =
            now.leader_changes.saturating_sub(history.before(now, 15 * 60).leader_changes);
        report.samples = history.samples(now, history_seconds.into());
        report.too_large = Some(RefusedRequests {
            count: now.too_large.saturating_sub(minute_ago.too_large),
            last_host: refusals.too_large.last_host.map(|host| host.to_string()).unwrap_or_default(),
        });
        report.invalid_tokens = Some(RefusedRequests {
            count: now.invalid_tokens.saturating_sub(minute_ago.invalid_tokens),
            last_host: refusals.invalid_token.last_host.map(|host| host.to_string()).unwrap_or_default(),
        });
        report.watches_compacted = now.watches_compacted.saturating_sub(minute_ago.watches_compacted);
        if let Some(process) = &mut report.process {
            process.paused_millis = now.paused_millis.saturating_sub(minute_ago.paused_millis);
            process.longest_pause_millis = history.longest_pause_millis(now, minute_ago);
            process.throttled_periods = now.throttled_periods.saturating_sub(minute_ago.throttled_periods);
        }
        let backup_failures = now.backup_failures.saturating_sub(history.before(now, 5 * 60).backup_failures);
        drop(history);
        report.backup = self.backup(backup_failures);
    }

    /// Returns the matched log index of each member, as tracked by the leader. The result is empty if this member is
    /// not the leader or its Raft node does not respond in time.
    async fn matched_indexes(&self) -> BTreeMap<NodeId, Index> {
        if !self.sources.member.leads() {
            return BTreeMap::new();
        }
        let request = self.sources.member.request(|waiter| Request::Progress { waiter });
        match timeout(PROGRESS_TIMEOUT, request).await {
            Ok(Ok(Response::Progress(matched))) => matched,
            _ => BTreeMap::new(),
        }
    }

    async fn progress(&self) -> Vec<LogProgress> {
        let matched = self.matched_indexes().await;
        let uptime = self.uptime_seconds();
        let measured = lock(&self.measured);
        matched
            .into_iter()
            .map(|(id, index)| LogProgress {
                member_id: id.0,
                matched_index: index.0,
                stalled_seconds: measured.stalls.seconds(uptime, id, index),
            })
            .collect()
    }

    fn scrub(&self, used_bytes: u64) -> ScrubState {
        let member = &self.sources.member;
        let checked = &member.stats().checked;
        let options = &member.settings().integrity;
        let ledger = member.ledger();
        // By default, the pause after a pass is 19 times as long as the pass, and up to a day on a quiet member.
        let pass_seconds = used_bytes.checked_div(options.scrub_bytes_per_second).unwrap_or(0);
        let round_seconds = pass_seconds.saturating_mul(20).saturating_add(options.check_interval.as_secs());
        let quiet_seconds = if options.check_interval.is_zero() { QUIET_PAUSE_MS.get() / 1000 } else { 0 };
        ScrubState {
            read_at: checked.tables.get().min(checked.log.get()) as i64,
            compared_at: checked.contents.get().max(checked.hash_kv.get()) as i64,
            due_seconds: round_seconds.saturating_mul(2).saturating_add(quiet_seconds + SCRUB_GRACE_SECONDS),
            repairs: ledger.count(),
            repaired_at: ledger.last_time() as i64,
        }
    }

    fn backup_key(&self) -> Option<BackupKey> {
        let summary = *self.sources.backup.as_ref()?.summary();
        let first_key = self.sources.member.settings().archive.as_ref()?.keys.ids().next();
        Some(BackupKey {
            id: summary.key.map(|key| key.to_string()).unwrap_or_default(),
            is_missing: summary.lacks_key,
            first_id: first_key.map(|key| key.to_string()).unwrap_or_default(),
        })
    }

    fn backup(&self, failures: u64) -> Option<BackupState> {
        let member = &self.sources.member;
        let feed = self.sources.backup.as_ref()?;
        let lag_max = member.settings().archive.as_ref()?.options.lag_max;
        let summary = *feed.summary();
        Some(BackupState {
            age_seconds: feed.age(member.runtime().clock().now()) / 1000,
            due_seconds: lag_max.saturating_mul(BACKUP_LAGS_MAX).as_secs().max(1),
            complete_at: (summary.complete_at.0 / 1000) as i64,
            snapshot_at: (summary.snapshot_at().0 / 1000) as i64,
            revision: summary.revision.0,
            failures,
        })
    }
}

/// Takes a reading of the member's counters. For speed, it collects only two metric families: the WAL fsync and request
/// latency histograms.
fn totals<R: Runtime>(sources: &Sources<R>, resources: Resources) -> Totals {
    let Sources { member, backup, metrics, usage_stats, .. } = sources;
    let clock = member.runtime().clock();
    let refusals = usage_stats.refusals();
    let mut totals = Totals {
        unix_millis: clock.unix_millis(),
        millis: clock.now().0,
        errors: usage_stats.errors(),
        // The first leader that the member sees does not count as a change.
        leader_changes: member.stats().leader_changes.get().saturating_sub(1),
        backup_failures: backup.as_ref().map_or(0, |feed| feed.failures.get()),
        paused_millis: member.stats().paused_millis.get(),
        longest_pause_millis: member.stats().longest_pause_millis.get(),
        throttled_periods: resources.throttled_periods,
        too_large: refusals.too_large.count,
        invalid_tokens: refusals.invalid_token.count,
        watches_compacted: member.stats().watches_compacted.get(),
        ..Totals::default()
    };

    for (_, fsyncs) in histograms(&metrics.disk.wal_fsync) {
        totals.fsyncs.add(&fsyncs);
    }
    for (metric, requests) in histograms(&metrics.server.request_seconds) {
        // Skip the member's own startup requests, which are slow because they wait for the first election.
        if has_label(&metric, "ClusterMemberAttrSet") || has_label(&metric, "ClusterVersionSet") {
            continue;
        }
        if has_label(&metric, "Range") || has_label(&metric, "ReadonlyTxn") {
            totals.reads += requests.count;
        } else {
            totals.writes += requests.count;
        }
        // A failed request has the label `success="false"`.
        if has_label(&metric, "false") {
            totals.failures += requests.count;
        }
        totals.requests.add(&requests);
    }
    totals
}

/// Returns whether any label of `metric` has the given `value`.
fn has_label(metric: &Metric, value: &str) -> bool {
    metric.get_label().iter().any(|label| label.value() == value)
}

fn histograms(family: &impl Collector) -> impl Iterator<Item = (Metric, Buckets)> {
    family.collect().into_iter().flat_map(|mut family| family.take_metric()).map(|metric| {
        let histogram = metric.get_histogram();
        let buckets = Buckets {
            at_most: histogram
                .get_bucket()
                .iter()
                .map(|bucket| (bucket.upper_bound(), bucket.cumulative_count()))
                .collect(),
            count: histogram.get_sample_count(),
            sum_seconds: histogram.get_sample_sum(),
        };
        (metric, buckets)
    })
}
