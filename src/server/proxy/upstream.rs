//! The gRPC proxy's connections to the cluster. `Upstream` spreads calls over the members' endpoints, retries those
//! that are safe to repeat, and can keep the endpoints in sync with the member list.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use hyper::{Version, header};
use tokio::{
    sync::watch,
    time::{sleep, timeout},
};
use tonic::{
    Request, Response, Status,
    body::Body,
    codegen::{Body as HttpBody, StdError, http},
    transport::Channel,
};
use tower::{Service, ServiceExt};

use super::caller::Caller;
use crate::{
    error::Refusal,
    server::net::{Picked, Pool, Reach, Stream, is_transport, is_unsent, without_scheme},
    wire::etcdserverpb::{MemberListRequest, cluster_client::ClusterClient},
};

/// How long a request waits for a connection to any member before it fails with `Unavailable`, as in etcd.
const PICK_TIMEOUT: Duration = Duration::from_secs(5);

/// The maximum number of attempts for a request that keeps being rejected by learners. `ROUND_PAUSE` is the pause after
/// each round over all endpoints. Both are etcd's values.
const ATTEMPTS_MAX: usize = 100;
const ROUND_PAUSE: Duration = Duration::from_millis(25);

/// Waits until `pool` has a connection to some member, and returns the pool with that connection. Fails with
/// `Unavailable` after `PICK_TIMEOUT`.
pub(super) async fn pick(pool: Arc<Pool>) -> Result<(Arc<Pool>, Picked), Status> {
    match timeout(PICK_TIMEOUT, pool.pick()).await {
        Ok(picked) => Ok((pool, picked)),
        Err(_) => {
            let error = pool.last_error();
            let text = format!("last connection error: connection error: desc = {error:?}");
            Err(Status::unavailable(text))
        }
    }
}

/// The connection pools for one list of endpoints: one pool for watches, and one for all other requests.
struct Pools {
    requests: Arc<Pool>,
    /// The connections for clients' watches, opened on first use. They are separate because watches are long-lived, and
    /// must not use up the streams that a member allows on a connection.
    watches: OnceLock<Arc<Pool>>,
}

impl Pools {
    fn open(reach: Reach) -> Self {
        Self { requests: Pool::open(reach), watches: OnceLock::new() }
    }
}

/// The gRPC proxy's client for the cluster. Clones share the connections.
#[derive(Clone)]
pub(super) struct Upstream {
    /// The current connection pools, which are replaced when the members' client URLs change.
    pools: watch::Sender<Pools>,
    response_bytes_max: usize,
}

impl Upstream {
    /// Creates the client, and starts connecting to the endpoints in `reach` in the background.
    pub(super) fn open(reach: Reach, response_bytes_max: usize) -> Self {
        Self { pools: watch::Sender::new(Pools::open(reach)), response_bytes_max }
    }

    pub(super) fn pool(&self) -> Arc<Pool> {
        self.pools.borrow().requests.clone()
    }

    /// Returns the connection pool reserved for clients' watches, opening it on first use.
    pub(super) fn watch_pool(&self) -> Arc<Pool> {
        let pools = self.pools.borrow();
        pools.watches.get_or_init(|| Pool::open(pools.requests.reach().clone())).clone()
    }

    /// Returns the maximum size of a response that the proxy accepts from the cluster, in bytes.
    pub(super) fn response_bytes_max(&self) -> usize {
        self.response_bytes_max
    }

    /// Fetches the member list every `period`, and replaces the proxy's endpoints with the voters' client URLs if they
    /// differ. Never returns.
    pub(super) async fn follow_members(self, period: Duration) {
        let caller = Caller::default();
        loop {
            sleep(period).await;
            let request = MemberListRequest { linearizable: true };
            let list = self.call(&caller, request, |channel, request| async move {
                ClusterClient::new(channel).member_list(request).await
            });
            let members = match list.await {
                Ok(response) => response.into_inner().members,
                Err(status) => {
                    tracing::warn!(%status, "failed to sync endpoints; keeping the current ones");
                    continue;
                }
            };

            let voters = members.into_iter().filter(|member| !member.is_learner);
            let endpoints: Vec<String> = voters.flat_map(|member| member.client_ur_ls).collect();
            let reach = self.pool().reach().clone();
            if !endpoints.is_empty() && endpoints != reach.endpoints {
                tracing::info!(endpoints = endpoints.join(","), "updated cluster endpoints");
                self.pools.send_replace(Pools::open(Reach { endpoints, ..reach }));
            }
        }
    }

    /// Opens a connection for HTTP/1.1 to the first reachable endpoint. Returns the connection and the value for the
    /// `Host` header.
    pub(super) async fn open_http(&self) -> io::Result<(Stream, String)> {
        let pool = self.pool();
        let mut last_error = io::Error::other("no endpoints available");
        for endpoint in &pool.reach().endpoints {
            match pool.reach().security.open(endpoint).await {
                Ok(stream) => return Ok((stream, without_scheme(endpoint).to_owned())),
                Err(error) => last_error = error,
            }
        }
        Err(last_error)
    }

    /// Calls the gRPC `method` on the cluster with the credentials of `caller`. If a learner rejects the request, it is
    /// retried on the next endpoint.
    pub(super) async fn call<M: Clone, R, F>(
        &self,
        caller: &Caller,
        message: M,
        method: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<Response<R>, Status>
    where
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        let mut attempts = 0_usize;
        loop {
            let status = match self.call_once(caller, &message, &method).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            attempts += 1;
            let endpoints = self.pool().reach().endpoints.len();
            let is_learner = Refusal::of_text(status.message()) == Some(Refusal::NotSupportedForLearner);
            if !is_learner || endpoints == 1 || attempts == ATTEMPTS_MAX {
                return Err(status);
            }
            if attempts.is_multiple_of(endpoints) {
                sleep(ROUND_PAUSE).await;
            }
        }
    }

    /// Calls the gRPC `method` so that it is applied at most once: the request is retried on another member only if it
    /// certainly was not sent.
    pub(super) async fn call_once<M: Clone, R, F>(
        &self,
        caller: &Caller,
        message: &M,
        method: impl Fn(Channel, Request<M>) -> F,
    ) -> Result<Response<R>, Status>
    where
        F: Future<Output = Result<Response<R>, Status>> + Send,
    {
        loop {
            let (pool, picked) = pick(self.pool()).await?;
            let status = match method(picked.channel.clone(), caller.request(message.clone())).await {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            if !is_transport(&status) {
                return Err(status);
            }
            pool.broken(&picked);
            if !is_unsent(&status) {
                return Err(Status::unavailable(status.message()));
            }
        }
    }

    /// Forwards a gRPC request to a member without decoding it, and returns that member's response unchanged.
    pub(super) async fn forward<B>(&self, request: http::Request<B>) -> http::Response<Body>
    where
        B: HttpBody<Data = Bytes> + Send + 'static,
        B::Error: Into<StdError>,
    {
        let (pool, mut picked) = match pick(self.pool()).await {
            Ok(picked) => picked,
            Err(status) => return status.into_http(),
        };

        let (head, body) = request.into_parts();
        let mut request = http::Request::new(Body::new(body));
        *request.method_mut() = head.method;
        *request.uri_mut() = head.uri;
        *request.version_mut() = Version::HTTP_2;
        *request.headers_mut() = head.headers;
        request.headers_mut().remove(header::HOST);

        let result = match picked.channel.ready().await {
            Ok(channel) => channel.call(request).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(response) => response,
            Err(error) => {
                pool.broken(&picked);
                Status::unavailable(error.to_string()).into_http()
            }
        }
    }
}
