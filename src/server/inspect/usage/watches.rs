//! Lists a member's watches for the `Usage` service, each with its client and how far it lags behind the store, and
//! merges the lists of several members.

use std::time::Duration;

use tokio::time::Instant;

use super::{Inspector, caller};
use crate::{
    error::Refusal,
    runtime::Runtime,
    watch::Lags,
    wire::kontikipb::{WatchInfo, WatchesResponse},
};

pub(super) const REQUEST_KIND: &str = "watches";

const WATCHES_MAX: usize = 500;

/// A watch counts as lagging if its client has not yet been sent a revision that is at least this old.
const OVERDUE: Duration = Duration::from_secs(1);

impl<R: Runtime> Inspector<R> {
    pub(super) async fn own_watches(&self) -> Result<WatchesResponse, Refusal> {
        let handle = &self.member;
        let now = Instant::now();
        let overdue = self.usage.timeline().older_than(OVERDUE, now);
        let Lags { revision, watches, count, lagging } =
            handle.inspect_hub(move |hub| hub.lags(overdue, WATCHES_MAX)).await?;
        let timeline = self.usage.timeline();
        let watches = watches.into_iter().map(|lag| {
            let stream = self.usage.stats.stream(lag.stream);
            let lag_revisions = revision.next().0 - lag.lacks.0;
            WatchInfo {
                member_id: handle.id().0,
                stream_id: lag.stream.0,
                watch_id: lag.id.0,
                range_end: lag.range.wire_end(),
                key: lag.range.start,
                caller: stream.as_ref().map(|(client, _)| caller(client)),
                lag_revisions,
                lag_seconds: if lag_revisions > 0 { timeline.age(lag.lacks, now).as_secs_f64() } else { 0.0 },
                pending_bytes: lag.stream_bytes as u64,
                age_seconds: stream.map_or(0.0, |(_, opened)| (now - opened).as_secs_f64()),
            }
        });
        Ok(WatchesResponse { watches: watches.collect(), count, lagging, ..WatchesResponse::default() })
    }
}

pub(super) fn merge(parts: Vec<WatchesResponse>) -> WatchesResponse {
    let mut all = WatchesResponse::default();
    for part in parts {
        all.watches.extend(part.watches);
        all.count += part.count;
        all.lagging += part.lagging;
    }
    all.watches.sort_by_key(|watch| (-watch.lag_revisions, watch.member_id, watch.stream_id, watch.watch_id));
    all.watches.truncate(WATCHES_MAX);
    all
}
