//! The gRPC proxy's HTTP endpoints. `/health` and `/metrics` report on the cluster through one of its members, and
//! `/proxy/health` and `/proxy/metrics` report on the proxy itself.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{Method, Request, Response, StatusCode, Uri, header};
use serde_json::json;
use tokio::time::timeout;
use tonic::{Code, Status};

use super::{caller::Caller, remote::Remote, upstream::Upstream, watch::WatchProxy};
use crate::{
    server::{
        metrics::{self, ProxyPage},
        net::{
            responses::{TEXT, go_error, not_allowed, not_found, response_with},
            send_once,
        },
        ports::profiles,
    },
    wire::etcdserverpb::RangeRequest,
};

/// The timeout for the test read of a health check, as in etcd.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout for creating the test watch of `/proxy/health`, as in etcd.
const WATCH_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for fetching a member's `/metrics` page.
const METRICS_TIMEOUT: Duration = Duration::from_secs(10);
const PAGE_BYTES_MAX: usize = 64 << 20;

/// The key that the proxy's health checks read and watch, as in etcd.
const KEY: Bytes = Bytes::from_static(b"a");

pub(super) struct Pages {
    pub(super) upstream: Upstream,
    pub(super) remote: Remote,
    pub(super) watch: WatchProxy,
    pub(super) page: Arc<ProxyPage>,
    /// Whether profiles are served under `/debug/pprof/` (`--enable-pprof`).
    pub(super) profiles: bool,
    /// Whether the proxy requires client certificates. If so, it removes the series that name key prefixes from a
    /// member's metrics, because the member itself may be unprotected and export them.
    pub(super) protected: bool,
}

impl Pages {
    pub(super) async fn respond(&self, method: Method, uri: &Uri) -> Response<Body> {
        let path = uri.path();
        if let Some(name) = path.strip_prefix(profiles::PATH)
            && self.profiles
        {
            return profiles::serve(name, uri.query()).await;
        }
        self.serve_monitoring(method, path).await
    }

    /// Handles a request for the metrics and health endpoints. Any other `path` gets a 404.
    pub(super) async fn serve_monitoring(&self, method: Method, path: &str) -> Response<Body> {
        match path {
            "/metrics" => self.serve_member_metrics().await,
            "/proxy/metrics" => response_with(StatusCode::OK, metrics::CONTENT_TYPE, self.page.render()),
            "/health" | "/proxy/health" if method != Method::GET => not_allowed("GET"),
            "/health" => health_response(self.read().await),
            "/proxy/health" => health_response(self.read_and_watch().await),
            _ => not_found(),
        }
    }

    /// Checks the cluster's health by reading a key. A permission error also counts as healthy, because it shows that
    /// the cluster responds.
    async fn read(&self) -> Result<(), String> {
        let caller = Caller::default();
        let read = self.remote.range(&caller, RangeRequest { key: KEY, ..RangeRequest::default() });
        let result = match timeout(READ_TIMEOUT, read).await {
            Ok(result) => result,
            Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
        };
        match result {
            Ok(_) => Ok(()),
            Err(status) if status.code() == Code::PermissionDenied => Ok(()),
            Err(status) => Err(format!("GET ERROR:{}", status.message())),
        }
    }

    /// Checks the proxy's health by reading a key, and then creating a watch on it.
    async fn read_and_watch(&self) -> Result<(), String> {
        self.read().await?;
        match timeout(WATCH_TIMEOUT, self.watch.is_served(KEY)).await {
            Ok(Ok(())) => Ok(()),
            Ok(Err(status)) => Err(status.message().to_owned()),
            Err(_) => Err("WATCH TIMEOUT".to_owned()),
        }
    }

    /// Handles `/metrics` by fetching and returning the metrics page of one of the cluster's members.
    async fn serve_member_metrics(&self) -> Response<Body> {
        let fetched = match timeout(METRICS_TIMEOUT, self.fetch("/metrics")).await {
            Ok(fetched) => fetched,
            Err(elapsed) => Err(elapsed.into()),
        };
        match fetched {
            Ok(page) if self.protected => {
                response_with(StatusCode::OK, metrics::CONTENT_TYPE, without_prefixes(&page))
            }
            Ok(page) => response_with(StatusCode::OK, metrics::CONTENT_TYPE, page),
            Err(error) => {
                tracing::debug!(%error, "failed to fetch metrics from the cluster");
                go_error(StatusCode::INTERNAL_SERVER_ERROR, "Internal server error")
            }
        }
    }

    async fn fetch(&self, path: &str) -> io::Result<Bytes> {
        let (stream, host) = self.upstream.open_http().await?;
        let request =
            Request::get(path).header(header::HOST, host).body(Body::empty()).map_err(io::Error::other)?;
        let response = send_once(stream, request).await.map_err(io::Error::other)?;
        let (head, body) = response.into_parts();
        let body = Limited::new(body, PAGE_BYTES_MAX).collect().await;
        if head.status != StatusCode::OK {
            return Err(io::Error::other(format!("the member responded with {}", head.status)));
        }
        Ok(body.map_err(io::Error::other)?.to_bytes())
    }
}

/// Returns a Prometheus metrics page without the `kontiki_prefix_*` series, whose labels reveal key prefixes.
fn without_prefixes(page: &[u8]) -> Vec<u8> {
    let lines = page.split_inclusive(|byte| *byte == b'\n');
    lines.filter(|line| !line.starts_with(b"kontiki_prefix_")).flatten().copied().collect()
}

fn health_response(checked: Result<(), String>) -> Response<Body> {
    match checked {
        Ok(()) => response_with(StatusCode::OK, TEXT, &b"{\"health\":\"true\",\"reason\":\"\"}"[..]),
        Err(reason) => {
            let body = format!("{{\"health\":\"false\",\"reason\":{}}}", json!(reason));
            go_error(StatusCode::SERVICE_UNAVAILABLE, &body)
        }
    }
}
