//! Shows the state of the continuous backup in the metrics.

use std::sync::Arc;

use super::{
    Production,
    feed::{catch_up, gauge},
};
use crate::{
    runtime::{Clock as _, Runtime as _},
    server::member::Handle,
};

impl Handle<Production> {
    /// Does nothing for a member without an archive.
    pub(crate) fn feed_backup_metrics(&self) {
        let Some(feed) = &self.shared.archive else { return };
        let (feed, clock) = (Arc::downgrade(feed), self.shared.runtime.clock());
        let shown = self.metrics().add_backup();
        self.metrics().on_scrape(move || {
            let Some(feed) = feed.upgrade() else { return };
            let known = *feed.known();
            shown.age.set(gauge(feed.age(clock.now()) / 1000));
            shown.last_success.set(gauge(known.complete_at.0 / 1000));
            shown.last_snapshot.set(gauge(known.snapshot_at.0 / 1000));
            shown.revision.set(known.revision.0);
            shown.uploader.set(known.uploads.into());
            shown.backlog.set(gauge(feed.backlog_bytes() as u64));
            catch_up(&shown.uploaded, &feed.uploaded_bytes);
            catch_up(&shown.failures, &feed.failures);
            catch_up(&shown.gaps, &feed.gaps);
        });
    }
}
