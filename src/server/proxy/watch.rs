//! Watches through a proxy: clients that watch the same share one watch of the cluster.
//!
//! ```text
//!   client ── Watch ──▶ stream ──▶ Hub: Broadcasts by range and token ──▶ task ── Watch ──▶ cluster
//!          ◀────────── queue ◀─────────── publish ◀──────────────────────────
//! ```

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{
        Arc,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, future::abortable, stream::BoxStream};
use tokio::sync::{mpsc, oneshot};
use tonic::{Request, Response, Status, Streaming};

use super::{
    broadcast::{Broadcasts, Client, News, Watcher},
    caller::Caller,
    namespace::Namespace,
    runtime::{Answers, Metric, Runtime},
};
use crate::{
    error::Refusal,
    sync::{Mutex, MutexGuard, lock},
    watch::{DUPLICATE_ID, EMPTY_RANGE},
    wire::{
        etcdserverpb::{
            RangeRequest, ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchRequest,
            WatchResponse, watch_create_request::FilterType, watch_request::RequestUnion,
            watch_server::Watch,
        },
        mvccpb::event::EventType,
    },
};

/// The pause before a broken watch of the cluster is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// The watch id of an answer to a watch that there never was.
const NO_WATCH: i64 = -1;

/// What is watched, and in whose name: only clients with the same token share.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Topic {
    caller: Caller,
    key: Bytes,
    range_end: Bytes,
}

/// What a client sends on its stream.
pub trait Requests: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static {}

impl<S: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static> Requests for S {}

/// All watches.
#[derive(Clone)]
pub struct WatchProxy {
    hub: Arc<Hub>,
}

struct Hub {
    runtime: Runtime,
    namespace: Namespace,
    topics: Mutex<BTreeMap<Topic, Broadcasts>>,
    /// How many watches share another one's broadcast. It changes under the lock of `topics`.
    shared: AtomicUsize,
    /// No two broadcasts or clients have the same id: the task of one that has ended may still run on another thread.
    next_id: AtomicU64,
}

impl WatchProxy {
    pub(super) fn new(runtime: Runtime, namespace: Namespace) -> Self {
        Self {
            hub: Arc::new(Hub {
                runtime,
                namespace,
                topics: Mutex::default(),
                shared: AtomicUsize::new(0),
                next_id: AtomicU64::new(0),
            }),
        }
    }

    /// [`Watch::watch`] for any stream of requests.
    pub fn watch_over(
        &self,
        request: Request<impl Requests>,
    ) -> BoxStream<'static, Result<WatchResponse, Status>> {
        let (out, mut answers) = mpsc::channel(self.hub.runtime.limits.unread_max);
        let (end, mut ended) = oneshot::channel();
        let session = Session {
            hub: self.hub.clone(),
            caller: Caller::of(request.metadata()),
            client: Client::new(self.hub.next_id.fetch_add(1, Ordering::Relaxed), out, end),
            next_id: 0,
            watches: BTreeMap::new(),
        };
        self.hub.runtime.spawn(session.run(request.into_inner()));
        let answers = async_stream::stream! {
            loop {
                let answer = tokio::select! {
                    biased;
                    // Without a status, the client has ended it.
                    status = &mut ended => status.ok().map(Err),
                    answer = answers.recv() => answer.map(Ok),
                };
                let goes_on = matches!(answer, Some(Ok(_)));
                if let Some(answer) = answer {
                    yield answer;
                }
                if !goes_on {
                    return;
                }
            }
        };
        answers.boxed()
    }

    /// Returns when the cluster has begun to watch a key.
    pub async fn is_served(&self, key: Bytes) -> Result<(), Status> {
        let topic = Topic { caller: Caller::default(), key, range_end: Bytes::new() };
        self.hub.open(&topic, 0).await?.next().await.transpose().map(drop)
    }
}

impl Hub {
    fn topics(&self) -> MutexGuard<'_, BTreeMap<Topic, Broadcasts>> {
        // Each method of `Broadcasts` leaves it whole.
        lock(&self.topics)
    }

    /// Calls `change` on a topic's broadcasts, and forgets the topic if nobody watches it any more.
    fn with<R>(&self, topic: &Topic, change: impl FnOnce(&mut Broadcasts) -> R) -> Option<R> {
        let mut topics = self.topics();
        let broadcasts = topics.get_mut(topic)?;
        let before = broadcasts.shared();
        let result = change(broadcasts);
        self.count(before, broadcasts.shared());
        if broadcasts.is_empty() {
            topics.remove(topic);
        }
        Some(result)
    }

    fn count(&self, before: usize, after: usize) {
        let shared = self.shared.load(Ordering::Relaxed) - before + after;
        self.shared.store(shared, Ordering::Relaxed);
        self.runtime.measure(Metric::WatchersCoalescing(shared));
    }

    fn add(self: &Arc<Self>, topic: &Topic, watcher: Watcher, now: i64) {
        let (mut topics, id) = (self.topics(), self.next_id.fetch_add(1, Ordering::Relaxed));
        let broadcasts = topics.entry(topic.clone()).or_default();
        let before = broadcasts.shared();
        if let Some(new) = broadcasts.add(watcher, now, id) {
            let (task, handle) = abortable(Arc::clone(self).run(topic.clone(), id));
            new.task = Some(handle);
            self.runtime.spawn(task.map(drop));
        }
        self.count(before, broadcasts.shared());
    }

    /// Keeps up a broadcast's watch of the cluster until nobody needs it.
    async fn run(self: Arc<Self>, topic: Topic, id: u64) {
        while let Some(Some(next)) = self.with(&topic, |broadcasts| broadcasts.next(id)) {
            match self.watch(&topic, id, next).await {
                Ok(()) => {}
                Err(status) if status.message() == Refusal::NoLeader.to_string() => {
                    self.with(&topic, |broadcasts| broadcasts.cut(id, &status));
                }
                Err(status) => tracing::debug!(%status, "upstream watch failed; reopening it"),
            }
            self.runtime.sleep(REOPEN_PAUSE).await;
        }
    }

    /// Opens a watch of the cluster from the revision `next`.
    async fn open(&self, topic: &Topic, next: i64) -> Result<Answers<WatchResponse>, Status> {
        let create = WatchCreateRequest {
            key: topic.key.clone(),
            range_end: topic.range_end.clone(),
            start_revision: next,
            progress_notify: true,
            prev_kv: true,
            ..WatchCreateRequest::default()
        };
        self.runtime.cluster.watch(&topic.caller, create).await
    }

    /// Watches the cluster from the revision `next` until the watch breaks.
    async fn watch(&self, topic: &Topic, id: u64, next: i64) -> Result<(), Status> {
        let mut answers = self.open(topic, next).await?;
        while let Some(answer) = answers.next().await {
            let answer = answer?;
            let is_for = |refusal: Refusal| answer.cancel_reason.contains(&refusal.to_string());
            if answer.canceled
                && (is_for(Refusal::InvalidAuthToken)
                    || is_for(Refusal::UserEmpty)
                    || is_for(Refusal::AuthOldRevision))
            {
                // The member wants a new token. When the stream breaks, clients log in again and go on.
                let status = Status::unavailable(answer.cancel_reason);
                self.with(topic, |broadcasts| broadcasts.cut(id, &status));
                return Ok(());
            }
            if answer.canceled {
                self.with(topic, |broadcasts| {
                    broadcasts.end(id, &WatchResponse { created: false, ..answer })
                });
                return Ok(());
            }
            if answer.created {
                continue;
            }
            let mut events = Vec::with_capacity(answer.events.len());
            for mut event in answer.events {
                self.namespace.leave_event(&mut event);
                let kv = event.kv.as_ref().and_then(|kv| kv.decode_kv().ok());
                let kv = kv.ok_or_else(|| Status::internal("watch event has no key-value"))?;
                events.push((kv.modified.0, event));
            }
            let news = News { header: answer.header.unwrap_or_default(), events };
            let copies = self.with(topic, |broadcasts| broadcasts.publish(id, &news)).unwrap_or_default();
            self.runtime.measure(Metric::EventsCoalescing(copies));
        }
        Ok(())
    }
}

/// A client's stream of watches.
struct Session {
    hub: Arc<Hub>,
    caller: Caller,
    client: Arc<Client>,
    /// Where the search for a free id goes on.
    next_id: i64,
    /// Its watches, with their topics and the last header that each was sent.
    watches: BTreeMap<i64, (Topic, ResponseHeader)>,
}

impl Drop for Session {
    fn drop(&mut self) {
        let topics: BTreeSet<&Topic> = self.watches.values().map(|(topic, _)| topic).collect();
        for topic in topics {
            self.hub.with(topic, |broadcasts| broadcasts.remove(&self.client, i64::MIN..=i64::MAX));
        }
    }
}

impl Session {
    /// Answers requests until the client has gone, whatever the cluster does meanwhile.
    async fn run(mut self, requests: impl Requests) {
        let client = Arc::clone(&self.client);
        tokio::select! { biased; () = client.out.closed() => {}, () = self.answer(requests) => {} }
    }

    async fn answer(&mut self, mut requests: impl Requests) {
        while let Some(Ok(WatchRequest { request_union: Some(request) })) = requests.next().await {
            let answer = match request {
                RequestUnion::CreateRequest(create) => self.create(create).await,
                RequestUnion::CancelRequest(WatchCancelRequest { watch_id }) => self.cancel(watch_id),
                // As with etcd: the proxy knows no revision up to which all of a stream's watches have heard.
                RequestUnion::ProgressRequest(_) => None,
            };
            if let Some(answer) = answer
                && self.client.out.send(answer).await.is_err()
            {
                return;
            }
        }
    }

    /// Adds a watch. Returns an answer if it can't be.
    async fn create(&mut self, create: WatchCreateRequest) -> Option<WatchResponse> {
        match self.try_create(create).await {
            Ok(()) => None,
            Err(cancel_reason) => Some(WatchResponse {
                header: Some(ResponseHeader::default()),
                watch_id: NO_WATCH,
                created: true,
                canceled: true,
                cancel_reason,
                ..WatchResponse::default()
            }),
        }
    }

    async fn try_create(&mut self, create: WatchCreateRequest) -> Result<(), String> {
        let WatchCreateRequest { mut key, mut range_end, start_revision, watch_id, .. } = create;
        if start_revision < 0 {
            return Err(Refusal::Compacted.to_string());
        }
        if key.is_empty() {
            key = Bytes::from_static(&[0]);
        }
        if !range_end.is_empty() && range_end != [0][..] && range_end <= key {
            return Err(EMPTY_RANGE.into());
        }
        let id = match watch_id {
            0 => (self.next_id..).find(|id| !self.watches.contains_key(id)).unwrap_or_default(),
            id if self.watches.contains_key(&id) => return Err(DUPLICATE_ID.into()),
            id => id,
        };
        self.hub.namespace.enter(&mut key, &mut range_end).map_err(|refusal| refusal.to_string())?;
        let header = self.look(&key, &range_end).await?;
        let next = if start_revision == 0 { header.revision + 1 } else { start_revision };
        let without = create.filters.iter().filter_map(|filter| match FilterType::try_from(*filter) {
            Ok(FilterType::Noput) => Some(EventType::Put),
            Ok(FilterType::Nodelete) => Some(EventType::Delete),
            Err(_) => None,
        });
        let watcher = Watcher {
            client: self.client.clone(),
            id,
            next,
            progress: create.progress_notify,
            prev_kv: create.prev_kv,
            without: without.collect(),
        };
        let created =
            WatchResponse { header: Some(header), watch_id: id, created: true, ..WatchResponse::default() };
        // Before its first event.
        self.client.out.send(created).await.map_err(|_| "client disconnected".to_owned())?;
        let topic = Topic { caller: self.caller.clone(), key, range_end };
        let now = header.revision;
        if watch_id == 0 {
            self.next_id = id + 1;
        }
        self.watches.insert(id, (topic.clone(), header));
        self.hub.add(&topic, watcher, now);
        Ok(())
    }

    /// Checks that the client may read the range, and returns the header of the answer. Its revision is the present.
    async fn look(&self, key: &Bytes, range_end: &Bytes) -> Result<ResponseHeader, String> {
        let request = RangeRequest {
            key: key.clone(),
            range_end: range_end.clone(),
            serializable: true,
            count_only: true,
            limit: 1,
            ..RangeRequest::default()
        };
        let answer = self.hub.runtime.cluster.range(&self.caller, request);
        let answer = answer.await.map_err(|status| status.message().to_owned())?;
        Ok(answer.into_inner().header.unwrap_or_default())
    }

    fn cancel(&mut self, id: i64) -> Option<WatchResponse> {
        let (topic, header) = self.watches.remove(&id)?;
        self.hub.with(&topic, |broadcasts| broadcasts.remove(&self.client, id..=id));
        Some(WatchResponse { header: Some(header), watch_id: id, canceled: true, ..WatchResponse::default() })
    }
}

#[tonic::async_trait]
impl Watch for WatchProxy {
    type WatchStream = BoxStream<'static, Result<WatchResponse, Status>>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Ok(Response::new(self.watch_over(request)))
    }
}
