//! HTTP answers in the form of Go's library, because scripts depend on it. The client port and the peer port share
//! them.

use axum::body::Body;
use bytes::Bytes;
use hyper::{
    Response, StatusCode,
    header::{self, HeaderValue},
};
use serde_json::json;

/// The content type of plain text, as Go's library writes it.
pub const TEXT: &str = "text/plain; charset=utf-8";

/// The versions that a member reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Versions {
    /// Its own, such as `3.5.21`.
    pub server: String,
    /// The cluster's, such as `3.5.0`; None until the leader has set it.
    pub cluster: Option<String>,
    /// The storage's, which etcd 3.6 reports. None leaves it out, as etcd 3.5 does.
    pub storage: Option<String>,
}

impl Versions {
    /// The body of `/version`, on the client port and the peer port.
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

/// An answer with a body.
pub(crate) fn answer(status: StatusCode, kind: &'static str, body: impl Into<Bytes>) -> Response<Body> {
    let mut response = Response::new(Body::from(body.into()));
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(kind));
    response
}

/// Marks a response as a stream. Otherwise nginx holds the end of a message back until more data follow.
pub(crate) fn unbuffered(mut response: Response<Body>) -> Response<Body> {
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    response
}

/// An error in the form of Go's library: the text and a newline, and the header `nosniff`.
pub(crate) fn go_error(status: StatusCode, text: &str) -> Response<Body> {
    let mut response = answer(status, TEXT, format!("{text}\n"));
    response.headers_mut().insert(header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}

/// 404, with the text of Go's library.
pub(crate) fn not_found() -> Response<Body> {
    go_error(StatusCode::NOT_FOUND, "404 page not found")
}

/// 405, with the method that is allowed.
pub(crate) fn not_allowed(allowed: &'static str) -> Response<Body> {
    let mut response = go_error(StatusCode::METHOD_NOT_ALLOWED, "Method Not Allowed");
    response.headers_mut().insert(header::ALLOW, HeaderValue::from_static(allowed));
    response
}
