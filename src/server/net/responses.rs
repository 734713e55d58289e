//! Builds HTTP responses in the format of Go's `net/http`, because scripts written for etcd depend on it. The handlers
//! of the client port and the peer port share these helpers.

use axum::body::Body;
use bytes::Bytes;
use hyper::{
    Response, StatusCode,
    header::{self, HeaderValue},
};
use serde_json::json;

/// The `Content-Type` of plain-text responses, spelled as in Go's `net/http`.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// The versions that a member reports at `/version`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    /// The member's etcd version, such as `3.5.21`.
    pub server: String,
    /// The cluster version, such as `3.5.0`. `None` until the leader has set it.
    pub cluster: Option<String>,
    /// The storage version, which etcd 3.6 reports. `None` omits the field, as etcd 3.5 does.
    pub storage: Option<String>,
}

impl Versions {
    /// Returns the JSON body of `/version`, for the client port and the peer port.
    pub fn to_json(&self) -> String {
        // Written by hand, to keep etcd's order of the fields.
        let cluster = self.cluster.as_deref().unwrap_or("not_decided");
        let mut text = format!("{{\"etcdserver\":{},\"etcdcluster\":{}", json!(self.server), json!(cluster));
        if let Some(storage) = &self.storage {
            text.push_str(&format!(",\"storage\":{}", json!(storage)));
        }
        text.push('}');
        text
    }
}

/// Builds an HTTP response with the given status and body. `kind` is the content type.
pub(crate) fn response_with(
    status: StatusCode,
    kind: &'static str,
    body: impl Into<Bytes>,
) -> Response<Body> {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Adds `X-Accel-Buffering: no` to a streaming response. Without it, nginx holds back the end of a message until more
/// data follows.
pub(crate) fn unbuffered(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// Builds an error response like Go's `http.Error`: `text` and a newline, with `X-Content-Type-Options: nosniff`.
pub(crate) fn go_error(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = response_with(status, TEXT, format!("{text}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// Builds a 404 response with the text that Go's `net/http` uses.
pub(crate) fn not_found() -> Response<Body> {
    go_error(StatusCode::NOT_FOUND, "404 page not found")
}

/// Builds a 405 response whose `Allow` header is `allowed`.
pub(crate) fn not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}
