//! A stub that replaces `spans` under madsim and in builds without the `distributed-tracing` feature. Its types are
//! uninhabited, so the router compiles unchanged and never traces a request.

use std::sync::Arc;

use hyper::{HeaderMap, Uri};

use crate::server::settings::Tracing;

/// An uninhabited stub for the trace exporter, which this build does not include.
#[derive(Debug)]
pub enum Spans {}

impl Spans {
    /// Always returns an error, because this build does not support distributed tracing.
    pub fn start(_: &Tracing) -> Result<Arc<Self>, &'static str> {
        Err("this build lacks the Cargo feature \"distributed-tracing\"")
    }

    /// Unreachable in this build, because no `Spans` value can exist.
    pub fn stop(&self) {
        match *self {}
    }

    pub(in crate::server::api) fn begin(&self, _: &Uri, _: &HeaderMap) -> Option<Request> {
        match *self {}
    }
}

pub(in crate::server::api) enum Request {}

impl Request {
    pub fn trace(&self) -> Arc<super::stage::Trace> {
        match *self {}
    }

    pub fn end_with<T>(self, _: T) -> T {
        match self {}
    }
}
