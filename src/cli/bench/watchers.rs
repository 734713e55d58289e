//! The `watch` workload of `kontiki bench`: many watches of one key, and one client that writes to it. Each value
//! starts with the scheduled time of its write, so a watcher can compute the latency of each event.

use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tokio::{sync::oneshot, time::Instant};
use tonic::{Status, transport::Channel};

use super::{clients::Shared, report::Tally};
use crate::{
    server::net::requests::held_open,
    wire::etcdserverpb::{
        self as pb, kv_client::KvClient, watch_client::WatchClient, watch_request::RequestUnion,
    },
};

/// How long the watches wait for outstanding events after the last write.
const LAST_EVENT_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the one key that the `watch` workload writes and watches.
fn watched_key(shared: &Shared) -> Bytes {
    shared.keys.get(0)
}

/// Writes to the watched key until the run is over; each value starts with the scheduled time of its write. Returns the
/// number of successful writes, and a tally of the errors.
pub async fn write_watched(shared: Arc<Shared>, channel: Channel) -> (u64, Tally) {
    let mut client = KvClient::new(channel);
    let mut tally = Tally::new();
    let mut written = 0;
    while let Some(due) = shared.claim_operation().await {
        let mut value = BytesMut::with_capacity(shared.value.len().max(8));
        value.put_u64(due.duration_since(shared.start).as_nanos() as u64);
        value.put_slice(shared.value.get(8..).unwrap_or_default());
        let request =
            pb::PutRequest { key: watched_key(&shared), value: value.freeze(), ..Default::default() };
        match client.put(request).await {
            Ok(_) => written += 1,
            Err(status) => tally.record_failure(status.message().to_string()),
        }
        shared.finished_operations.fetch_add(1, Ordering::Relaxed);
    }
    (written, tally)
}

/// An established watch: its response stream, and a guard that keeps its request stream open until dropped.
pub type OpenWatch = (tonic::Streaming<pb::WatchResponse>, oneshot::Sender<()>);

/// Opens a watch on the benchmark's watched key, and waits until the server confirms its creation.
pub async fn open_watch(shared: &Shared, channel: Channel) -> Result<OpenWatch, Status> {
    let create = pb::WatchCreateRequest { key: watched_key(shared), ..Default::default() };
    let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let (requests, guard) = held_open(request);
    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut stream = client.watch(requests).await?.into_inner();
    match stream.message().await? {
        Some(response) if response.created && !response.canceled => Ok((stream, guard)),
        _ => Err(Status::unavailable("the watch was not created")),
    }
}

/// Records the latency of each event of one watch until the expected number has arrived, or the watch fails or times
/// out. `expected_count` delivers that number once the writer has finished.
pub async fn count_events(
    shared: Arc<Shared>,
    (mut stream, _guard): OpenWatch,
    mut expected_count: tokio::sync::watch::Receiver<Option<u64>>,
) -> Tally {
    let mut tally = Tally::new();
    let mut seen = 0;
    let mut deadline = None;
    loop {
        let expected = *expected_count.borrow_and_update();
        if let Some(expected) = expected {
            if seen >= expected {
                return tally;
            }
            if deadline.is_none() {
                deadline = Some(Instant::now() + LAST_EVENT_TIMEOUT);
            }
        }

        let timeout = async {
            match deadline {
                Some(deadline) => tokio::time::sleep_until(deadline).await,
                None => std::future::pending().await,
            }
        };
        let message = tokio::select! {
            biased;
            message = stream.message() => message,
            Ok(()) = expected_count.changed() => continue,
            () = timeout => {
                tally.record_failure("some events did not arrive".into());
                return tally;
            }
        };
        let response = match message {
            Ok(Some(response)) => response,
            Ok(None) => {
                tally.record_failure("watch stream closed".into());
                return tally;
            }
            Err(status) => {
                tally.record_failure(status.message().to_string());
                return tally;
            }
        };

        for event in &response.events {
            seen += 1;
            let kv = event.kv.as_ref().and_then(|raw| raw.decode_kv().ok()).unwrap_or_default();
            let due_nanos = (&kv.value[..]).try_get_u64().unwrap_or(0);
            let due = shared.start + Duration::from_nanos(due_nanos);
            tally.record_success("event", due.elapsed());
        }
    }
}
