//! Exports the status of the continuous backup as Prometheus metrics. The values are read from the archiver's `Feed` at
//! each scrape.

use std::sync::Arc;

use super::archiver::feed::Feed;
use crate::{
    runtime::Clock,
    server::metrics::{Metrics, catch_up, gauge},
};

impl Feed {
    pub fn show_in(self: &Arc<Self>, metrics: &Metrics, clock: impl Clock) {
        let feed = Arc::downgrade(self);
        let shown = metrics.add_backup();
        metrics.on_scrape(move || {
            let Some(feed) = feed.upgrade() else { return };
            let summary = *feed.summary();
            shown.age.set(gauge(feed.age(clock.now()) / 1000));
            shown.last_success.set(gauge(summary.complete_at.0 / 1000));
            shown.last_snapshot.set(gauge(summary.snapshot_at().0 / 1000));
            shown.revision.set(summary.revision.0);
            shown.uploader.set(summary.uploads.into());
            shown.backlog.set(gauge(feed.backlog_bytes() as u64));
            catch_up(&shown.uploaded, feed.uploaded_bytes.get());
            catch_up(&shown.failures, feed.failures.get());
            catch_up(&shown.gaps, feed.gaps.get());
        });
    }
}
