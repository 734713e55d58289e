//! The gRPC proxy's Watch service. All clients with the same token share one upstream stream to a member, and those
//! that watch the same range share one watch on that stream.
//!
//! ```text
//!   client ──▶ Session ──▶ Feed of its caller ── requests ──▶ member
//!          ◀── queue ◀──── Broadcasts by range ◀── Hub::run ◀──
//! ```
//!
//! This file contains the async tasks. `feed` decides which requests and responses to send, `broadcast` decides which
//! clients receive an event, and `split` divides events among responses.

mod broadcast;
mod feed;
mod separate;
mod split;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use futures_util::{
    FutureExt, Stream, StreamExt,
    future::{AbortHandle, OptionFuture, abortable},
    stream::BoxStream,
};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tonic::{Request, Response, Status, Streaming};

use self::{
    broadcast::Client,
    feed::{Feed, Query},
};
use super::{
    caller::Caller,
    namespace::Namespace,
    runtime::{Metric, Runtime},
};
use crate::{
    sync::{Mutex, lock},
    wire::etcdserverpb::{
        WatchCreateRequest, WatchRequest, WatchResponse, watch_request::RequestUnion, watch_server::Watch,
    },
};

/// How long the proxy waits before it reopens a broken watch stream to the cluster.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// How long the proxy waits before it repeats a client's unanswered progress request upstream. Repeats are needed
/// because a response may not cover all of the client's watches, and etcd drops a request that it can't respond to at
/// once.
const PROGRESS_PAUSE: Duration = Duration::from_millis(250);
/// The maximum number of watch create and progress requests in flight to the cluster for one set of credentials,
/// including those of clients that have disconnected. Further requests wait.
const QUERIES_MAX: usize = 1_024;

/// The stream of requests that a client sends on a `Watch` call.
pub trait Requests: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static {}

impl<S: Stream<Item = Result<WatchRequest, Status>> + Send + Unpin + 'static> Requests for S {}

/// The gRPC proxy's implementation of etcd's Watch service, which merges its clients' watches into shared upstream
/// watches.
#[derive(Clone)]
pub struct WatchProxy {
    hub: Arc<Hub>,
}

struct Hub {
    runtime: Runtime,
    namespace: Namespace,
    links: Mutex<BTreeMap<Caller, Weak<Link>>>,
    /// The number of client watches that share an upstream watch with an earlier one, summed over all upstream streams
    /// for the coalescing metric.
    shared: Mutex<usize>,
    next_client: AtomicU64,
}

impl WatchProxy {
    pub(super) fn new(runtime: Runtime, namespace: Namespace) -> Self {
        let hub = Hub {
            runtime,
            namespace,
            links: Mutex::default(),
            shared: Mutex::default(),
            next_client: AtomicU64::new(0),
        };
        Self { hub: Arc::new(hub) }
    }

    /// Serves [`Watch::watch`] from any stream of requests, so that it can be called without a gRPC transport.
    pub fn watch_over(
        &self,
        request: Request<impl Requests>,
    ) -> BoxStream<'static, Result<WatchResponse, Status>> {
        let (out, mut responses) = mpsc::channel(self.hub.runtime.limits.unread_max);
        let (end, mut ended) = oneshot::channel();
        let number = self.hub.next_client.fetch_add(1, Ordering::Relaxed);
        let client = Client::new(number, out, end);
        let link = self.hub.link(Caller::of(request.metadata()));
        let session = Session { link, client };
        session.with(|feed| feed.join(session.client.clone()));
        self.hub.runtime.spawn(session.run(request.into_inner()));

        let responses = async_stream::stream! {
            loop {
                let response = tokio::select! {
                    biased;
                    // If the sender was dropped without a status, the client has closed the stream.
                    status = &mut ended => status.ok().map(Err),
                    response = responses.recv() => response.map(Ok),
                };
                let Some(response) = response else { return };
                let is_error = response.is_err();
                yield response;
                if is_error {
                    return;
                }
            }
        };
        responses.boxed()
    }

    /// Checks that the cluster serves watches, by creating a watch on `key` and waiting for the first response.
    pub async fn is_served(&self, key: Bytes) -> Result<(), Status> {
        let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
        let mut responses = self.hub.runtime.cluster.watch(&Caller::default(), create).await?;
        match responses.next().await {
            Some(Err(status)) => Err(status),
            Some(Ok(_)) | None => Ok(()),
        }
    }
}

impl Hub {
    /// Returns the upstream watch stream that all clients with the credentials `caller` share, and starts it if this is
    /// the first such client.
    fn link(self: &Arc<Self>, caller: Caller) -> Arc<Link> {
        let mut links = lock(&self.links);
        if let Some(link) = links.get(&caller).and_then(Weak::upgrade) {
            return link;
        }

        let feed = Arc::new(Mutex::new(Feed::new(self.namespace.clone())));
        let (run, task) = abortable(self.clone().run(caller.clone(), feed.clone()));
        self.runtime.spawn(run.map(drop));
        let queries = Arc::new(Semaphore::new(QUERIES_MAX));
        let link = Arc::new(Link { hub: self.clone(), caller: caller.clone(), feed, queries, task });
        links.insert(caller, Arc::downgrade(&link));
        link
    }

    /// Runs `change` on `feed` under its lock, and updates the metric of coalesced watches if their number changed.
    fn with<R>(&self, feed: &Mutex<Feed>, change: impl FnOnce(&mut Feed) -> R) -> R {
        let mut feed = lock(feed);
        let before = feed.shared;
        let result = change(&mut feed);
        if feed.shared != before {
            let mut shared = lock(&self.shared);
            *shared = *shared - before + feed.shared;
            self.runtime.measure(Metric::WatchersCoalescing(*shared));
        }
        result
    }

    /// Runs the upstream watch stream for `feed`, and reopens it whenever it closes or fails. Runs until the task is
    /// aborted.
    async fn run(self: Arc<Self>, caller: Caller, feed: Arc<Mutex<Feed>>) {
        loop {
            if let Err(status) = self.follow(&caller, &feed).await {
                tracing::debug!(%status, "upstream watch stream failed; reopening it");
                lock(&feed).handle_failure(&status);
            }
            self.runtime.sleep(REOPEN_PAUSE).await;
        }
    }

    /// Opens one watch stream to the cluster, and passes its responses to `feed` until the stream closes or fails.
    async fn follow(&self, caller: &Caller, feed: &Mutex<Feed>) -> Result<(), Status> {
        let requests = lock(feed).reopen();
        let mut responses = match self.runtime.cluster.watches(caller, requests).await {
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                // The failed call has consumed the first receiver, with the requests in it.
                let requests = lock(feed).reopen();
                separate::watches(self.runtime.clone(), caller.clone(), requests)
            }
            opened => opened?,
        };
        while let Some(response) = responses.next().await.transpose()? {
            let copies = self.with(feed, |feed| feed.receive(response))?;
            self.runtime.measure(Metric::EventsCoalescing(copies));
        }
        Ok(())
    }
}

/// The upstream watch stream that all clients with the same credentials share: its state (`feed`) and the task that
/// reads it. Both are dropped with the last of those clients' sessions.
struct Link {
    hub: Arc<Hub>,
    caller: Caller,
    feed: Arc<Mutex<Feed>>,
    queries: Arc<Semaphore>,
    task: AbortHandle,
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
        let mut links = lock(&self.hub.links);
        // A newer link for this caller may already have replaced this one.
        if links.get(&self.caller).is_some_and(|link| link.strong_count() == 0) {
            links.remove(&self.caller);
        }
    }
}

/// The handler for the requests on one client's watch stream. Dropping it removes all of that client's watches.
struct Session {
    link: Arc<Link>,
    client: Arc<Client>,
}

impl Drop for Session {
    fn drop(&mut self) {
        self.with(|feed| feed.leave(self.client.number));
    }
}

impl Session {
    fn with<R>(&self, change: impl FnOnce(&mut Feed) -> R) -> R {
        self.link.hub.with(&self.link.feed, change)
    }

    /// Serves the client's watch requests until the client disconnects or its request stream fails. An outage of the
    /// cluster does not end the session.
    async fn run(self, requests: impl Requests) {
        tokio::select! {
            biased;
            () = self.client.out.closed() => {}
            status = self.serve(requests) => self.client.close_with(status),
        }
    }

    /// Handles the client's watch requests one at a time. Returns only when reading a request fails, with that error.
    async fn serve(&self, requests: impl Requests) -> Status {
        // A client that has closed its side of the stream still receives events, as at a member.
        let mut requests = requests.chain(futures_util::stream::pending());
        let client = self.client.number;
        let runtime = &self.link.hub.runtime;

        let mut retry = None;
        loop {
            if !self.owes_progress() {
                retry = None;
            } else if retry.is_none() {
                // Other requests do not restart the pause.
                retry = Some(runtime.process.sleep(PROGRESS_PAUSE));
            }
            let request = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(retry.as_mut()) => None,
                request = requests.next() => request,
            };
            // A client that sends faster than it reads has to wait.
            drop(self.client.out.reserve().await);

            match request {
                Some(Ok(WatchRequest { request_union })) => match request_union {
                    Some(RequestUnion::CreateRequest(create)) => self.send_query(Query::Create(create)).await,
                    Some(RequestUnion::CancelRequest(cancel)) => {
                        self.with(|feed| feed.cancel(client, cancel.watch_id))
                    }
                    Some(RequestUnion::ProgressRequest(_)) => {
                        retry = None;
                        self.send_query(Query::Progress).await;
                    }
                    None => {}
                },
                Some(Err(status)) => return status,
                // The pause has ended. The stream of requests never does.
                None => {
                    retry = None;
                    if self.owes_progress() {
                        self.send_query(Query::ProgressAgain).await;
                    }
                }
            }
        }
    }

    fn owes_progress(&self) -> bool {
        self.with(|feed| feed.owes_progress(self.client.number))
    }

    /// Sends a client's create or progress request upstream, and waits until a member has responded to it.
    async fn send_query(&self, query: Query) {
        // The semaphore is never closed.
        let Ok(permit) = self.link.queries.clone().acquire_owned().await else { return };
        let (done, finished) = oneshot::channel();
        self.with(|feed| feed.send_query(self.client.number, query, (done, permit)));
        // Nothing is ever sent: the feed drops the sender when the query completes.
        let _ = finished.await;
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
