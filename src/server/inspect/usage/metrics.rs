//! Exports the sizes of the largest key prefixes, and the limits and usage of the prefix quotas, as Prometheus metrics.
//! The sizes come from a periodic background scan of the key index.

use std::{cmp::Reverse, sync::Weak, time::Duration};

use bytes::Bytes;
use tokio::sync::watch;

use super::{UsageState, survey};
use crate::{
    mvcc::prefix_ends,
    runtime::Runtime,
    server::{
        api::Connection,
        inspect::quotas,
        member::Handle,
        metrics::{Metrics, PrefixMetrics},
    },
    wire::kontikipb::PrefixSize,
};

/// The default number of key prefixes whose sizes are exported as metrics. With auth enabled the default is 0 instead,
/// because anybody may read the metrics.
const PREFIXES: usize = 20;

/// The maximum number of separators in a key prefix that is exported as a metric label. The limit keeps one large tree
/// of keys from taking all labels.
const DEPTH_MAX: usize = 4;

/// The minimum interval between two scans of the key index for the prefix size metrics.
const EVERY: Duration = Duration::from_secs(5);

/// Registers the metrics of prefix sizes and quotas, and returns the background task that recomputes the sizes.
/// `prefixes` is how many prefixes to export, or `None` for the default.
pub(super) fn feed<R: Runtime>(
    handle: &Handle<R>,
    state: Weak<UsageState>,
    metrics: &Metrics,
    prefixes: Option<usize>,
) -> impl Future<Output = ()> + use<R> {
    let gauges = metrics.add_prefixes();
    let (sizes_sender, newest_sizes) = watch::channel(Vec::<PrefixSize>::new());
    let scraped = handle.downgrade();
    let member = handle.downgrade();
    metrics.on_scrape(move || {
        let is_open = scraped.upgrade().is_some_and(|handle| !handle.state().users().enabled());
        let default_prefixes = if is_open { PREFIXES } else { 0 };
        let prefixes = prefixes.unwrap_or(default_prefixes);
        if let Some(handle) = scraped.upgrade() {
            export_quotas(&handle, &gauges, prefixes > 0);
        }
        gauges.keys.reset();
        gauges.bytes.reset();
        for row in newest_sizes.borrow().iter().take(prefixes) {
            let label = label(&row.prefix);
            gauges.keys.with_label_values(&[&label]).set(row.keys as i64);
            gauges.bytes.with_label_values(&[&label, "live"]).set(row.bytes as i64);
            gauges.bytes.with_label_values(&[&label, "history"]).set(row.history_bytes as i64);
        }
    });

    async move {
        if prefixes == Some(0) {
            return;
        }
        loop {
            let Some(handle) = member.upgrade() else { return };
            let Some(state) = state.upgrade() else { return };
            let all = Bytes::new();
            if let Ok(found) =
                state.sizes.get(&handle, &all, survey::FOR_METRICS, Connection::default()).await
            {
                sizes_sender.send_replace(largest(&found.result));
            }
            // This task must not keep the member or the state alive while it sleeps.
            drop(handle);
            drop(state);
            tokio::time::sleep(EVERY).await;
        }
    }
}

/// Sets the metrics of the prefix quotas. Those that have a prefix as a label are set only if `names_prefixes`.
fn export_quotas<R: Runtime>(handle: &Handle<R>, gauges: &PrefixMetrics, names_prefixes: bool) {
    let quotas = quotas::list(handle);
    let highest_ratio = quotas.iter().map(|quota| quota.ratio()).fold(0.0, f64::max);
    gauges.quota_ratio.set(highest_ratio);
    let new_refusals = handle.stats().quota_refusals.get().saturating_sub(gauges.quota_refusals.get());
    gauges.quota_refusals.inc_by(new_refusals);

    gauges.quota_limits.reset();
    gauges.quota_used.reset();
    if !names_prefixes {
        return;
    }
    for quota in &quotas {
        let resources =
            [("bytes", quota.used_bytes, quota.max_bytes), ("keys", quota.used_keys, quota.max_keys)];
        for (resource, used, limit) in resources {
            let Some(limit) = limit else { continue };
            let labels = [&label(&quota.prefix), resource];
            gauges.quota_limits.with_label_values(&labels).set(limit as i64);
            gauges.quota_used.with_label_values(&labels).set(used as i64);
        }
    }
}

/// Returns the prefixes in `rows` that are shallow enough to be metric labels, largest first. The first is the empty
/// prefix, which covers the whole store.
fn largest(rows: &[PrefixSize]) -> Vec<PrefixSize> {
    let mut shallow: Vec<PrefixSize> = rows
        .iter()
        .filter(|row| !row.is_key && prefix_ends(&row.prefix, 0).count() <= DEPTH_MAX)
        .cloned()
        .collect();
    shallow.sort_by_key(|row| Reverse(row.bytes + row.history_bytes));
    shallow
}

/// Formats a key prefix as a metric label, in Go's quoted form without the surrounding quotes. Distinct prefixes get
/// distinct labels, and a label has no control characters.
fn label(prefix: &[u8]) -> String {
    let quoted = crate::go::quote(prefix);
    quoted[1..quoted.len() - 1].to_owned()
}
