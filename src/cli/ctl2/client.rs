//! A v2 API client that fails over between endpoints, like etcd's Go client. It tries the endpoints in a random order,
//! and keeps using the first one that responds. An endpoint has failed if it can't be reached, is too slow, or responds
//! with a status of 500 or more.

use std::{cell::Cell, time::Duration};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bytes::Bytes;
use hyper::{Method, StatusCode, header};
use rand::seq::SliceRandom as _;
use serde::{Deserialize, de::DeserializeOwned};
use tokio::time::timeout;

use super::http::{self, Body, Endpoint, Form, Transport};
use crate::{cli::words, go, v2};

const REDIRECTS_MAX: usize = 10;

/// The error of a failed v2 request. The messages match those of etcd's Go client.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// All endpoints failed.
    #[error("client: etcd cluster is unavailable or misconfigured{}", format_numbered_errors("; ", .0))]
    Cluster(Vec<http::Error>),
    /// The request failed on one endpoint, and was not retried because it must not be sent twice.
    #[error(transparent)]
    Endpoint(http::Error),
    #[error("context deadline exceeded")]
    Deadline,
    #[error("{}: {} ({}) [{}]", .0.code.0, .0.message, .0.cause, .0.index)]
    Store(v2::Error),
    /// An error response from the v2 API for members, users or roles. Holds the server's message.
    #[error("{0}")]
    Refused(String),
    #[error("unexpected status code {}", .0.as_u16())]
    Status(StatusCode),
    #[error("client: response is invalid json. The endpoint is probably not valid etcd cluster endpoint")]
    InvalidJson,
    #[error("client: response body is empty")]
    EmptyBody,
}

/// Formats the errors of the endpoints as lines of the form `error #N: …`, each preceded by `prefix`.
pub fn format_numbered_errors(prefix: &str, errors: &[http::Error]) -> String {
    errors.iter().enumerate().map(|(at, error)| format!("{prefix}error #{at}: {error}\n")).collect()
}

impl Error {
    /// Returns whether the request failed because no endpoint could be reached, or because the overall deadline passed.
    pub fn is_unreachable(&self) -> bool {
        match self {
            Self::Cluster(errors) => errors.iter().all(|error| matches!(error, http::Error::Connection(_))),
            other => matches!(other, Self::Deadline),
        }
    }
}

/// A v2 API request that is not bound to an endpoint, so that the client can fail over.
#[derive(Clone, Debug)]
pub struct Request {
    pub method: Method,
    pub path: String,
    pub query: Form,
    pub body: Option<Body>,
    /// If true, the request is sent to one endpoint only, because a retry would fail if the first attempt has taken
    /// effect.
    pub once: bool,
}

impl Request {
    pub fn new(method: Method, path: impl Into<String>) -> Self {
        Self { method, path: path.into(), query: Form::new(), body: None, once: false }
    }

    #[must_use]
    pub fn json(self, value: &impl serde::Serialize) -> Self {
        Self { body: Some(Body { content_type: "application/json", text: go::json(value) }), ..self }
    }
}

pub type Response = hyper::Response<Bytes>;

/// Decodes the JSON body of a response.
pub fn decode<T: DeserializeOwned>(response: &Response) -> Result<T, Error> {
    serde_json::from_slice(response.body()).map_err(|_| Error::InvalidJson)
}

/// Converts an error response of the v2 API for members, users or roles into an `Error`. Falls back to the HTTP status
/// if the body has no message.
pub fn decode_error_response(response: &Response) -> Error {
    #[derive(Deserialize)]
    struct Refusal {
        message: String,
    }
    match decode(response) {
        Ok(Refusal { message }) => Error::Refused(message),
        Err(_) => Error::Status(response.status()),
    }
}

#[derive(Debug)]
pub struct Options {
    pub transport: Transport,
    /// The user name and password for HTTP basic authentication.
    pub user: Option<(String, String)>,
    /// How long one endpoint may take to send its response headers; zero for no limit. It does not apply to watch
    /// requests.
    pub header_timeout: Duration,
    /// Whether to print each request to standard error as a curl command.
    pub debug: bool,
}

#[derive(Debug)]
pub struct Client {
    options: Options,
    endpoints: Vec<Endpoint>,
    /// The index in `endpoints` of the endpoint that the next request tries first.
    preferred_endpoint: Cell<usize>,
}

impl Client {
    pub fn new(mut endpoints: Vec<Endpoint>, options: Options) -> Self {
        endpoints.shuffle(&mut rand::rng());
        Self { options, endpoints, preferred_endpoint: Cell::new(0) }
    }

    /// Returns a client with the same options for `endpoints`. If the set of endpoints is unchanged, the client keeps
    /// preferring the endpoint that last responded.
    #[must_use]
    pub fn with_endpoints(self, endpoints: Vec<Endpoint>) -> Self {
        let is_same = endpoints.len() == self.endpoints.len()
            && endpoints.iter().all(|endpoint| self.endpoints.contains(endpoint));
        if is_same { self } else { Self::new(endpoints, self.options) }
    }

    /// Returns the URLs of the client's endpoints, joined with `separator`.
    pub fn endpoints(&self, separator: &str) -> String {
        self.endpoints.iter().map(Endpoint::to_string).collect::<Vec<_>>().join(separator)
    }

    /// Sends a request with failover, and returns `Error::Deadline` if it takes longer than `limit` in total.
    pub async fn send_within(&self, limit: Duration, request: &Request) -> Result<Response, Error> {
        if limit.is_zero() {
            return Err(Error::Deadline);
        }
        timeout(limit, self.send(request)).await.map_err(|_| Error::Deadline)?
    }

    /// Sends a request to each endpoint in turn until one serves it. A request marked `once` is not retried.
    pub async fn send(&self, request: &Request) -> Result<Response, Error> {
        let mut errors = Vec::new();
        for _ in &self.endpoints {
            match self.send_to(&self.endpoints[self.preferred_endpoint.get()], request).await {
                Ok(response) => return Ok(response),
                Err(error) if request.once => return Err(Error::Endpoint(error)),
                Err(error) => errors.push(error),
            }
            self.preferred_endpoint.set((self.preferred_endpoint.get() + 1) % self.endpoints.len());
        }
        Err(Error::Cluster(errors))
    }

    async fn send_to(&self, endpoint: &Endpoint, request: &Request) -> Result<Response, http::Error> {
        let mut url = endpoint.join(&request.path, &request.query);
        for _ in 0..=REDIRECTS_MAX {
            let response = self.exchange(endpoint, &url, request).await?;
            match response.status() {
                StatusCode::INTERNAL_SERVER_ERROR | StatusCode::SERVICE_UNAVAILABLE => {
                    return failed(format!("client: etcd member {endpoint} has no leader"));
                }
                status if status.is_server_error() => {
                    let reason = status.canonical_reason().unwrap_or_default();
                    return failed(format!("client: etcd member {endpoint} returns server error [{reason}]"));
                }
                status if !status.is_redirection() => return Ok(response),
                _ => {}
            }
            let Some(location) = response.headers().get(header::LOCATION) else {
                return failed("location header not set".into());
            };
            let location = String::from_utf8_lossy(location.as_bytes());
            match Endpoint::parse(&location) {
                Ok(next) if location.contains("://") => url = next,
                _ => return failed(format!("location header not valid URL: {location}")),
            }
        }
        failed("client: too many redirects".into())
    }

    async fn exchange(
        &self,
        endpoint: &Endpoint,
        url: &Endpoint,
        request: &Request,
    ) -> Result<Response, http::Error> {
        let Options { transport, user, header_timeout, debug } = &self.options;
        if *debug {
            let data = match &request.body {
                Some(body) => format!(" -d {}", go::quote(body.text.as_bytes())),
                None => String::new(),
            };
            diag!("cURL Command: curl -X {} {url}{data}", request.method);
        }

        let authorization = user.as_ref().map(|(name, password)| basic_authorization(name, password));
        let sent = transport.send(&request.method, url, authorization.as_deref(), request.body.as_ref());
        let is_watch = request.query.contains_key("wait");
        let response = if header_timeout.is_zero() || is_watch {
            sent.await?
        } else {
            match timeout(*header_timeout, sent).await {
                Ok(result) => result?,
                Err(_) => return failed(format!("client: endpoint {endpoint} exceeded header timeout")),
            }
        };
        http::read(response).await
    }
}

/// Fails a request to one endpoint with the message `text`, although the endpoint may be reachable.
fn failed(text: String) -> Result<Response, http::Error> {
    Err(http::Error::Other(text))
}

/// Returns the value of the `Authorization` header for HTTP basic authentication.
fn basic_authorization(name: &str, password: &str) -> String {
    let credentials = words::bytes(&format!("{name}:{password}"));
    format!("Basic {}", STANDARD.encode(credentials))
}
