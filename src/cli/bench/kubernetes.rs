//! The `kubernetes` workload of `kontiki bench`: the requests of an API server, on keys under `bench/`.
//!
//! Each connection watches all kinds of objects on one stream. The clients write by compare-and-swap, read, and list.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, transport::Channel};

use super::{clients::Shared, keys::Random, raw, report::Tally};
use crate::wire::etcdserverpb::{
    self as pb,
    compare::{CompareResult, CompareTarget, TargetUnion},
    kv_client::KvClient,
    lease_client::LeaseClient,
    request_op::Request,
    response_op::Response,
    watch_client::WatchClient,
    watch_request::RequestUnion,
};

/// The number of kinds of objects. Each kind has a key prefix, and a watch on each connection.
const KINDS: u64 = 12;

/// The kind whose objects are attached to a lease, as Kubernetes' Events are.
const LEASED_KIND: u64 = 0;

/// The TTL of those leases, in seconds.
const LEASE_TTL: i64 = 20;

/// How long a client attaches objects to one lease before it grants the next.
const LEASE_REUSE: Duration = Duration::from_secs(5);

/// The largest number of objects in the response to a list.
const PAGE_SIZE: i64 = 300;

/// How often a connection requests the progress of its watches, as an API server does for its consistent reads.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// Returns the start and the end of the key range of `kind`.
fn range_of(kind: u64) -> (Bytes, Bytes) {
    // '0' is the character after '/'.
    (format!("bench/kind-{kind:02}/").into(), format!("bench/kind-{kind:02}0").into())
}

fn stream_closed() -> Status {
    Status::unavailable("watch stream closed")
}

/// Watches each kind with previous values, and discards the events. Returns only if the stream fails.
pub async fn watch_all_kinds(channel: Channel) -> Result<Infallible, Status> {
    let (requests, queued) = mpsc::channel(KINDS as usize);
    for kind in 0..KINDS {
        let (key, range_end) = range_of(kind);
        let create = pb::WatchCreateRequest {
            key,
            range_end,
            prev_kv: true,
            progress_notify: true,
            ..Default::default()
        };
        let request = pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        requests.send(request).await.map_err(|_| stream_closed())?;
    }

    let mut client = WatchClient::new(channel).max_decoding_message_size(usize::MAX);
    let mut responses = client.watch(ReceiverStream::new(queued)).await?.into_inner();
    let mut progress_timer = tokio::time::interval(PROGRESS_INTERVAL);
    loop {
        tokio::select! {
            biased;
            _ = progress_timer.tick() => {
                let progress = RequestUnion::ProgressRequest(pb::WatchProgressRequest {});
                // If the queue is full, an earlier request is still waiting.
                let _ = requests.try_send(pb::WatchRequest { request_union: Some(progress) });
            }
            response = responses.message() => {
                let response = response?.ok_or_else(stream_closed)?;
                if response.canceled {
                    return Err(Status::aborted("the server has canceled a watch"));
                }
            }
        }
    }
}

/// Runs the client with the index `number`, and returns its statistics. Unless `compact_every` is 0, the first client
/// compacts the history whenever the store has advanced by that many revisions.
pub async fn run_client(shared: Arc<Shared>, channel: Channel, number: u64, compact_every: u32) -> Tally {
    let mut client = Client {
        kv: KvClient::new(channel.clone()),
        shared: shared.clone(),
        channel,
        number,
        random: Random::new(number + 1),
        mod_revisions: BTreeMap::new(),
        revision: 0,
        next_compaction: None,
        lease: None,
    };
    let compacts = number == 0 && compact_every > 0;
    let mut tally = Tally::new();
    while let Some(due) = shared.claim_operation().await {
        let (operation, outcome) = match client.random.below(200) {
            _ if compacts && client.is_compaction_due(compact_every) => ("compact", client.compact().await),
            0 => ("list", client.list().await),
            1 => ("count", client.count().await),
            2..10 => ("delete", client.delete().await),
            10..110 => ("write", client.write().await),
            _ => ("get", client.get().await),
        };
        shared.record_outcome(&mut tally, operation, due, outcome).await;
    }
    tally
}

struct Client {
    shared: Arc<Shared>,
    channel: Channel,
    kv: KvClient<Channel>,
    number: u64,
    random: Random,
    /// The mod revision of each object that this client knows to exist, by the object's index.
    mod_revisions: BTreeMap<u64, i64>,
    /// The revision in the latest response to a write, or 0 before the first.
    revision: i64,
    /// The revision to which this client compacts next.
    next_compaction: Option<i64>,
    lease: Option<Lease>,
}

/// The lease to which a client attaches objects.
struct Lease {
    id: i64,
    granted_at: Instant,
}

impl Client {
    /// Returns the index of a random object. Clients have different objects, unless there are too few.
    fn choose_object(&mut self) -> u64 {
        let objects = self.shared.keys.count();
        let clients = self.shared.options.common.clients as u64;
        let row = self.random.below((objects / clients).max(1));
        (row * clients + self.number) % objects
    }

    fn key_of(&self, object: u64) -> Bytes {
        let (prefix, _) = range_of(object % KINDS);
        [prefix, self.shared.keys.get(object)].concat().into()
    }

    async fn get(&mut self) -> Result<(), Status> {
        let object = self.choose_object();
        self.read(pb::RangeRequest { key: self.key_of(object), ..Default::default() }).await
    }

    async fn list(&mut self) -> Result<(), Status> {
        let (key, range_end) = range_of(self.random.below(KINDS));
        self.read(pb::RangeRequest { key, range_end, limit: PAGE_SIZE, ..Default::default() }).await
    }

    async fn count(&mut self) -> Result<(), Status> {
        let (key, range_end) = range_of(self.random.below(KINDS));
        self.read(pb::RangeRequest { key, range_end, count_only: true, ..Default::default() }).await
    }

    async fn read(&self, request: pb::RangeRequest) -> Result<(), Status> {
        raw::range(self.channel.clone(), request).await?;
        Ok(())
    }

    /// Creates or updates an object. Its size is between a quarter of `--val-size` and all of it.
    async fn write(&mut self) -> Result<(), Status> {
        let object = self.choose_object();
        let skipped_bytes = self.random.below(self.shared.value.len() as u64 * 3 / 4 + 1);
        let value = self.shared.value.slice(skipped_bytes as usize..);
        let lease = if object % KINDS == LEASED_KIND { self.fresh_lease().await? } else { 0 };
        let put = pb::PutRequest { key: self.key_of(object), value, lease, ..Default::default() };
        if self.compare_and_swap(object, Request::RequestPut(put)).await? {
            self.mod_revisions.insert(object, self.revision);
        }
        Ok(())
    }

    async fn delete(&mut self) -> Result<(), Status> {
        let object = self.choose_object();
        let delete = pb::DeleteRangeRequest { key: self.key_of(object), ..Default::default() };
        self.compare_and_swap(object, Request::RequestDeleteRange(delete)).await?;
        Ok(())
    }

    /// Applies `write` if `object` is at the revision that this client knows, and returns whether it was. After a
    /// conflict, the client knows the current revision.
    async fn compare_and_swap(&mut self, object: u64, write: Request) -> Result<bool, Status> {
        let key = self.key_of(object);
        let known_revision = self.mod_revisions.remove(&object).unwrap_or(0);
        let is_unchanged = pb::Compare {
            key: key.clone(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Mod.into(),
            target_union: Some(TargetUnion::ModRevision(known_revision)),
            ..Default::default()
        };
        let get = Request::RequestRange(pb::RangeRequest { key, ..Default::default() });
        let txn = pb::TxnRequest {
            compare: vec![is_unchanged],
            success: vec![pb::RequestOp { request: Some(write) }],
            failure: vec![pb::RequestOp { request: Some(get) }],
        };
        let response = self.kv.txn(txn).await?.into_inner();
        self.revision = response.header.unwrap_or_default().revision;
        if let [pb::ResponseOp { response: Some(Response::ResponseRange(found)) }] = &response.responses[..]
            && let Some(current) = found.kvs.first()
        {
            let current = current.decode_kv().map_err(|error| Status::internal(error.to_string()))?;
            self.mod_revisions.insert(object, current.modified.0);
        }
        Ok(response.succeeded)
    }

    /// Returns a lease that is not about to expire. The leases are never renewed.
    async fn fresh_lease(&mut self) -> Result<i64, Status> {
        if let Some(lease) = &self.lease
            && lease.granted_at.elapsed() <= LEASE_REUSE
        {
            return Ok(lease.id);
        }
        let grant = pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 };
        let granted = LeaseClient::new(self.channel.clone()).lease_grant(grant).await?;
        let id = granted.into_inner().id;
        self.lease = Some(Lease { id, granted_at: Instant::now() });
        Ok(id)
    }

    /// Returns whether the store has advanced by `revisions` since the revision of the next compaction.
    fn is_compaction_due(&mut self, revisions: u32) -> bool {
        if self.revision == 0 {
            return false;
        }
        let target = *self.next_compaction.get_or_insert(self.revision);
        self.revision >= target + i64::from(revisions)
    }

    /// Compacts to the revision at which the previous compaction was made, as an API server does.
    async fn compact(&mut self) -> Result<(), Status> {
        let revision = self.next_compaction.replace(self.revision).unwrap_or_default();
        self.kv.compact(pb::CompactionRequest { revision, physical: false }).await?;
        Ok(())
    }
}
