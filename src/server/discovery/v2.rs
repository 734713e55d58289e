//! The client for a discovery service that speaks etcd's v2 API (`--discovery URL`). It implements [`Service`] over
//! HTTP. The registry is a v2 directory whose path ends with the discovery token.

use std::{io, sync::Arc, time::Duration};

use axum::body::Body;
use bytes::Bytes;
use http_body_util::{BodyExt, Limited};
use hyper::{Method, Request, StatusCode, Uri, header};
use serde::Deserialize;
use tokio::time::timeout;

use super::{
    registry::{Entry, Registry},
    service::{Failure, JoinError, Service},
};
use crate::{
    membership::urls::Scheme,
    server::net::{HttpConnection, Malformed, Proxy, Route},
};

/// The timeout for a request to the v2 discovery service, as in etcd. It does not apply to watches.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for connecting to the v2 discovery service, as in etcd.
const DIAL_TIMEOUT: Duration = Duration::from_secs(30);
const RESPONSE_BYTES_MAX: usize = 1 << 20;

/// The v2 API's error codes for a missing key (`NO_KEY`) and for a key that already exists (`KEY_EXISTS`).
const NO_KEY: u64 = 100;
const KEY_EXISTS: u64 = 105;

/// A client for the directory on a v2 discovery service in which the members of a new cluster register.
pub(super) struct Directory {
    route: Route,
    /// The `host:port` of the discovery service.
    address: String,
    path: String,
    me: String,
    /// Whether this member may already have registered. If not, an existing entry with its id is an error: the member
    /// has lost its disk, or another member uses its URLs.
    registered: bool,
}

/// The JSON body of a v2 API response: a node on success, or an error if `error_code` is not 0.
#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct V2Response {
    node: Node,
    error_code: u64,
    message: String,
    cause: String,
    index: u64,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Node {
    key: String,
    value: String,
    nodes: Vec<Node>,
    created_index: i64,
}

/// Parses an HTTP or HTTPS URL into its scheme, its `host:port` and the full URI. Returns `None` for any other URL.
fn parse_url(url: &str) -> Option<(Scheme, String, Uri)> {
    let uri: Uri = url.parse().ok()?;
    let (scheme, port) = match uri.scheme_str()? {
        "http" => (Scheme::Http, 80),
        "https" => (Scheme::Https, 443),
        _ => return None,
    };
    let address = format!("{}:{}", uri.host()?, uri.port_u16().unwrap_or(port));
    Some((scheme, address, uri))
}

impl Directory {
    /// Creates a client for the discovery directory at `url`, reached through `proxy` unless that is empty.
    /// `registered` says whether the member `me` may already have an entry there.
    pub(super) fn new(url: &str, proxy: &str, me: &str, registered: bool) -> Result<Self, String> {
        let (scheme, address, uri) = parse_url(url)
            .ok_or_else(|| format!("invalid --discovery={url}: expected a URL such as https://HOST/TOKEN"))?;
        let proxy = match proxy {
            "" => None,
            proxy => Some(Proxy::parse(proxy).map_err(|_| Malformed::describe("--discovery-proxy"))?),
        };
        let path = uri.path().trim_end_matches('/').to_owned();
        // As in etcd, the proxies of the environment are not used.
        let route = Route::through(proxy, &Arc::default(), scheme, &address);
        Ok(Self { route, address, path, me: me.into(), registered })
    }

    /// Sends one request to the discovery service, for `path` relative to the registry's directory. Returns the
    /// response and its `X-Etcd-Index`.
    async fn send_request(&self, method: Method, path: &str, form: String) -> io::Result<(V2Response, i64)> {
        let mut connection = timeout(DIAL_TIMEOUT, HttpConnection::open(self.route.clone(), None)).await??;
        let request = Request::builder()
            .method(method)
            .uri(format!("{}{path}", self.path))
            .header(header::CONTENT_TYPE, "application/x-www-form-urlencoded")
            .body(Body::from(form))
            .map_err(io::Error::other)?;
        let (head, body) = connection.send(request).await?.into_parts();
        let body = Limited::new(body, RESPONSE_BYTES_MAX).collect().await.map_err(io::Error::other)?;
        let index = head.headers.get("x-etcd-index").and_then(|index| index.to_str().ok()?.parse().ok());
        let response = read(head.status, &body.to_bytes())?;
        Ok((response, index.unwrap_or_default()))
    }

    async fn send_with_timeout(
        &self,
        method: Method,
        path: &str,
        form: String,
    ) -> Result<(V2Response, i64), Failure> {
        let result = match timeout(REQUEST_TIMEOUT, self.send_request(method, path, form)).await {
            Ok(result) => result,
            Err(elapsed) => Err(io::Error::from(elapsed)),
        };
        result.map_err(|error| match error.kind() {
            io::ErrorKind::InvalidData => {
                Failure::Permanent(JoinError::Other("discovery: bad discovery endpoint".into()))
            }
            _ => Failure::Transient(format!("{}: {error}", self.address)),
        })
    }
}

/// Parses a response of the v2 API. An `InvalidData` error means that the server is not a discovery service.
fn read(status: StatusCode, body: &Bytes) -> io::Result<V2Response> {
    if status.is_server_error() {
        return Err(io::Error::other(status.to_string()));
    }
    Ok(serde_json::from_slice(body)?)
}

impl V2Response {
    /// Converts this error response into a permanent failure, with the message that etcd's v2 client would print.
    fn to_failure(&self) -> Failure {
        let Self { error_code, message, cause, index, .. } = self;
        Failure::Permanent(format!("{error_code}: {message} ({cause}) [{index}]").into())
    }
}

impl Service for Directory {
    async fn read(&mut self) -> Result<(Registry, i64), Failure> {
        let (size, _) = self.send_with_timeout(Method::GET, "/_config/size", String::new()).await?;
        let size = match size.error_code {
            0 => Some(size.node.value),
            NO_KEY => None,
            _ => return Err(size.to_failure()),
        };
        let (directory, index) = self.send_with_timeout(Method::GET, "", String::new()).await?;
        if directory.error_code != 0 && size.is_some() {
            return Err(directory.to_failure());
        }

        let mut entries = Vec::new();
        for node in directory.node.nodes {
            let member = node.key.rsplit('/').next().unwrap_or_default().to_owned();
            if member != "_config" {
                entries.push(Entry { member, created: node.created_index, urls: node.value });
            }
        }
        if !self.registered && entries.iter().any(|entry| entry.member == self.me) {
            return Err(Failure::Permanent(JoinError::SameId));
        }
        Ok((Registry { size, entries }, index))
    }

    async fn register(&mut self, member: &str, urls: &str) -> Result<(), Failure> {
        let escaped: String = urls.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let path = format!("/{member}?prevExist=false");
        let (response, _) = self.send_with_timeout(Method::PUT, &path, format!("value={escaped}")).await?;
        // `KEY_EXISTS` may come from an earlier attempt by this member whose response was lost.
        self.registered = true;
        match response.error_code {
            0 | KEY_EXISTS => Ok(()),
            _ => Err(response.to_failure()),
        }
    }

    async fn wait_for_change(&mut self, since: i64) -> Result<(), Failure> {
        let path = format!("?recursive=true&wait=true&waitIndex={}", since + 1);
        match self.send_request(Method::GET, &path, String::new()).await {
            // Any response will do: the registry is read again.
            Ok(_) => Ok(()),
            Err(error) => Err(Failure::Transient(format!("{}: {error}", self.address))),
        }
    }
}
