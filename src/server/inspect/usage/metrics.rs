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
    let shown = metrics.add_prefixes();
    let (counted, newest) = watch::channel(Vec::<PrefixSize>::new());
    let scraped = handle.downgrade();
    let member = handle.downgrade();
    metrics.on_scrape(move || {
        let is_open = scraped.upgrade().is_some_and(|handle| !handle.state().users().enabled());
        if let Some(handle) = scraped.upgrade() {
            show_quotas(&handle, &shown, prefixes.map_or(is_open, |prefixes| prefixes > 0));
        }
        shown.keys.reset();
        shown.bytes.reset();
        for row in newest.borrow().iter().take(prefixes.unwrap_or(if is_open { PREFIXES } else { 0 })) {
            let label = label(&row.prefix);
            shown.keys.with_label_values(&[&label]).set(row.keys as i64);
            shown.bytes.with_label_values(&[&label, "live"]).set(row.bytes as i64);
            shown.bytes.with_label_values(&[&label, "history"]).set(row.history_bytes as i64);
        }
    });
    async move {
        while prefixes != Some(0) {
            let (Some(handle), Some(state)) = (member.upgrade(), state.upgrade()) else { return };
            let all = Bytes::new();
            if let Ok(found) =
                state.sizes.get(&handle, &all, survey::FOR_METRICS, Connection::default()).await
            {
                counted.send_replace(largest(&found.result));
            }
            drop((handle, state));
            tokio::time::sleep(EVERY).await;
        }
    }
}

fn show_quotas<R: Runtime>(handle: &Handle<R>, shown: &PrefixMetrics, names_prefixes: bool) {
    let quotas = quotas::of(handle);
    shown.quota_ratio.set(quotas.iter().map(|quota| quota.ratio()).fold(0.0, f64::max));
    shown
        .quota_refusals
        .inc_by(handle.stats().quota_refusals.get().saturating_sub(shown.quota_refusals.get()));
    shown.quota_limits.reset();
    shown.quota_used.reset();
    if names_prefixes {
        for quota in quotas.iter() {
            for (resource, used, limit) in
                [("bytes", quota.used_bytes, quota.max_bytes), ("keys", quota.used_keys, quota.max_keys)]
            {
                let Some(limit) = limit else { continue };
                let labels = [&label(&quota.prefix), resource];
                shown.quota_limits.with_label_values(&labels).set(limit as i64);
                shown.quota_used.with_label_values(&labels).set(used as i64);
            }
        }
    }
}

/// Returns the prefixes in `rows` that are shallow enough to be metric labels, largest first. The first is the empty
/// prefix, which covers the whole store.
fn largest(rows: &[PrefixSize]) -> Vec<PrefixSize> {
    let short = rows.iter().filter(|row| !row.is_key && prefix_ends(&row.prefix, 0).count() <= DEPTH_MAX);
    let mut short: Vec<PrefixSize> = short.cloned().collect();
    short.sort_by_key(|row| Reverse(row.bytes + row.history_bytes));
    short
}

/// Formats a key prefix as a metric label, in Go's quoted form without the surrounding quotes. Distinct prefixes get
/// distinct labels, and a label has no control characters.
fn label(prefix: &[u8]) -> String {
    let quoted = crate::go::quote(prefix);
    quoted[1..quoted.len() - 1].to_owned()
}
