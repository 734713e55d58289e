//! Finds the deletions in the cluster's key history, for the listing of `ctl undo`. It opens a watch at a past
//! revision, and stops when a progress notification shows that the watch has caught up.

use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

use super::{
    cluster::{Cluster, decode},
    deletions::Deletions,
};
use crate::{
    cli::ctl::client::CallError,
    types::{KeyRange, Revision},
    wire::etcdserverpb::{
        self as pb, watch_client::WatchClient, watch_create_request::FilterType, watch_request::RequestUnion,
    },
};

/// How often a progress request is sent on the watch stream. It must be repeated, because etcd ignores it while the
/// watch is still catching up.
const PROGRESS_PERIOD: Duration = Duration::from_millis(100);
/// How long the search waits for the next watch response, unless the command timeout is longer. The watch filters out
/// puts, so it can be silent for a long time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait after the last event before trusting a progress notification from an old etcd release, which may
/// send the notification ahead of pending events.
const SETTLE_TIME: Duration = Duration::from_secs(2);

/// The result of searching the cluster's key history for deletions.
pub struct Search {
    pub deletions: Deletions,
    /// The cluster's compaction revision, if the search had to start there because the requested start was compacted.
    pub compacted: Option<Revision>,
    /// Whether the server confirmed that it had sent all events. If `false`, the watch timed out and deletions may be
    /// missing.
    pub complete: bool,
}

/// Searches the cluster's key history for deletions in `range`, in the revisions from `since` to `now`. If `since` is
/// compacted, starts at the compaction revision instead.
pub async fn search(
    cluster: &Cluster,
    range: &KeyRange,
    since: Revision,
    now: Revision,
) -> Result<Search, CallError> {
    let settle = match cluster.call(pb::StatusRequest {}).await {
        Ok(status) if reports_progress_early(&status.version) => SETTLE_TIME,
        Ok(_) | Err(_) => Duration::ZERO,
    };
    let mut search = Search { deletions: Deletions::new(since..=now), compacted: None, complete: false };
    while let Some(compacted) = watch(cluster, range, settle, &mut search).await? {
        search.deletions = Deletions::new(compacted..=now.max(compacted));
        search.compacted = Some(compacted);
    }
    Ok(search)
}

/// Returns whether this etcd version responds to a watch progress request immediately, even if it has not yet sent all
/// events.
fn reports_progress_early(version: &str) -> bool {
    let numbers: Vec<u32> = version.split(['.', '-']).map_while(|number| number.parse().ok()).collect();
    matches!(numbers[..], [3, ..=3, _] | [3, 4, ..=30] | [3, 5, ..=12])
}

/// Watches `range` over the revisions that `search` covers, and adds the deletions to `search`. If the first revision
/// is compacted, returns the compaction revision, from which to try again.
async fn watch(
    cluster: &Cluster,
    range: &KeyRange,
    settle: Duration,
    search: &mut Search,
) -> Result<Option<Revision>, CallError> {
    let (since, now) = search.deletions.searched.clone().into_inner();
    let create = pb::WatchCreateRequest {
        key: range.start.clone(),
        range_end: range.wire_end(),
        start_revision: since.0,
        filters: vec![FilterType::Noput.into()],
        // etcd takes quadratic time to split a response: minutes for a million deleted keys.
        fragment: false,
        ..Default::default()
    };
    let requests = async_stream::stream! {
        yield pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        loop {
            let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest::default());
            yield pb::WatchRequest { request_union: Some(progress) };
            sleep(PROGRESS_PERIOD).await;
        }
    };
    let open = async {
        let picked = cluster.client.pick().await;
        let request = cluster.client.stream_request(&picked, requests).await;
        WatchClient::new(picked.channel).max_decoding_message_size(usize::MAX).watch(request).await
    };
    let idle_timeout = IDLE_TIMEOUT.max(cluster.timeout);
    let opened = timeout(idle_timeout, open).await.map_err(|_| CallError::Deadline)?;
    let mut responses = opened?.into_inner();

    let mut last_event = Instant::now();
    while let Ok(result) = timeout(idle_timeout, responses.message()).await {
        let response = result?.ok_or_else(|| Status::unavailable("the server has ended the watch"))?;
        if response.compact_revision > since.0 {
            return Ok(Some(Revision(response.compact_revision)));
        }
        if response.canceled {
            return Err(Status::aborted(response.cancel_reason).into());
        }
        for raw in response.events.iter().filter_map(|event| event.kv.as_ref()) {
            let kv = decode(raw)?;
            if kv.modified <= now {
                search.deletions.add(kv.modified, &kv.key);
                last_event = Instant::now();
            }
        }

        let is_progress = !response.created && response.events.is_empty();
        let reached = response.header.map_or(0, |header| header.revision);
        if is_progress && reached >= now.0 && last_event.elapsed() >= settle {
            search.complete = true;
            break;
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_etcd_releases_report_progress_early() {
        assert!(["3.3.27", "3.4.30", "3.5.1"].into_iter().all(reports_progress_early));
        assert!(!["3.4.31", "3.5.13", "3.6.0-rc.1", "3.7.4", ""].into_iter().any(reports_progress_early));
    }
}
