//! Watches through a proxy. All clients with the same token share one upstream stream, and those that watch the same
//! range share one watch on it.
//!
//! ```text
//!   client ──▶ Session ──▶ Feed of its caller ── requests ──▶ member
//!          ◀── queue ◀──── Broadcasts by range ◀── Hub::run ◀──
//! ```
//!
//! This file has the tasks. `feed` decides what to send, `broadcast` to whom, and `split` in which pieces.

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

/// The pause before a broken upstream stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(100);
/// The pause before a progress request is repeated. The upstream response may not have covered all of the client's
/// watches, and etcd drops a request that it can't respond to at once.
const PROGRESS_PAUSE: Duration = Duration::from_millis(250);
/// How many queries of a caller may be in flight, including those of clients that have left. Others wait.
const QUERIES_MAX: usize = 1_024;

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
    links: Mutex<BTreeMap<Caller, Weak<Link>>>,
    /// How many watches share another one's broadcast, in all feeds.
    shared: Mutex<usize>,
    next_client: AtomicU64,
}

impl WatchProxy {
    pub(super) fn new(runtime: Runtime, namespace: Namespace) -> Self {
        let (links, shared, next_client) = Default::default();
        Self { hub: Arc::new(Hub { runtime, namespace, links, shared, next_client }) }
    }

    /// [`Watch::watch`] for any stream of requests.
    pub fn watch_over(
        &self,
        request: Request<impl Requests>,
    ) -> BoxStream<'static, Result<WatchResponse, Status>> {
        let (out, mut answers) = mpsc::channel(self.hub.runtime.limits.unread_max);
        let (end, mut ended) = oneshot::channel();
        let client = Client::new(self.hub.next_client.fetch_add(1, Ordering::Relaxed), out, end);
        let session = Session { link: self.hub.link(Caller::of(request.metadata())), client };
        session.with(|feed| feed.join(session.client.clone()));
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
        let create = WatchCreateRequest { key, ..WatchCreateRequest::default() };
        self.hub.runtime.cluster.watch(&Caller::default(), create).await?.next().await.transpose().map(drop)
    }
}

impl Hub {
    /// Returns the caller's link, which its first client starts.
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

    /// Calls `change` on a feed, and updates the metric of shared watches.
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

    /// Keeps a feed's upstream stream open.
    async fn run(self: Arc<Self>, caller: Caller, feed: Arc<Mutex<Feed>>) {
        loop {
            if let Err(status) = self.follow(&caller, &feed).await {
                tracing::debug!(%status, "upstream watch stream failed; reopening it");
                lock(&feed).failed(&status);
            }
            self.runtime.sleep(REOPEN_PAUSE).await;
        }
    }

    /// Opens an upstream stream, and passes its responses to the feed until it breaks.
    async fn follow(&self, caller: &Caller, feed: &Mutex<Feed>) -> Result<(), Status> {
        let requests = lock(feed).reopen();
        let mut responses = match self.runtime.cluster.watches(caller, requests).await {
            Err(status) if status.code() == tonic::Code::Unimplemented => {
                separate::watches(self.runtime.clone(), caller.clone(), lock(feed).reopen())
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

/// A caller's feed and the task that reads its upstream stream. Both end with the caller's last session.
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
        // A new link may have taken the place already.
        if links.get(&self.caller).is_some_and(|link| link.strong_count() == 0) {
            links.remove(&self.caller);
        }
    }
}

/// The receiving side of a client's stream.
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

    /// Serves requests until the client has gone, whatever the cluster does meanwhile.
    async fn run(self, requests: impl Requests) {
        tokio::select! {
            biased;
            () = self.client.out.closed() => {}
            status = self.serve(requests) => self.client.cut(status),
        }
    }

    /// Serves one request after the other, until one can't be read.
    async fn serve(&self, requests: impl Requests) -> Status {
        // A client that has closed its side of the stream still receives events, as at a member.
        let mut requests = requests.chain(futures_util::stream::pending());
        let (client, runtime) = (self.client.number, &self.link.hub.runtime);
        let owes_progress = || self.with(|feed| feed.owes_progress(client));
        let mut retry = None;
        loop {
            // Other requests do not restart the pause.
            retry = owes_progress().then(|| retry.unwrap_or_else(|| runtime.process.sleep(PROGRESS_PAUSE)));
            let request = tokio::select! {
                biased;
                Some(()) = OptionFuture::from(retry.as_mut()) => None,
                request = requests.next() => request,
            };
            // A client that sends faster than it reads has to wait.
            drop(self.client.out.reserve().await);
            match request {
                Some(Ok(WatchRequest { request_union })) => match request_union {
                    Some(RequestUnion::CreateRequest(create)) => self.query(Query::Create(create)).await,
                    Some(RequestUnion::CancelRequest(cancel)) => {
                        self.with(|feed| feed.cancel(client, cancel.watch_id))
                    }
                    Some(RequestUnion::ProgressRequest(_)) => {
                        retry = None;
                        self.query(Query::Progress).await;
                    }
                    None => {}
                },
                Some(Err(status)) => return status,
                None => {
                    retry = None;
                    if owes_progress() {
                        self.query(Query::ProgressAgain).await;
                    }
                }
            }
        }
    }

    /// Returns when a member has responded to `query`.
    async fn query(&self, query: Query) {
        // The semaphore is never closed.
        let Ok(permit) = self.link.queries.clone().acquire_owned().await else { return };
        let (done, finished) = oneshot::channel();
        self.with(|feed| feed.query(self.client.number, query, (done, permit)));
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
