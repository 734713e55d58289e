//! Stands in for `spans` in a build without the feature `distributed-tracing`. Its types have no values.

use std::sync::Arc;

use hyper::{HeaderMap, Uri};

use crate::server::settings::Tracing;

/// The exporter of traces, which this build lacks.
#[derive(Debug)]
pub enum Spans {}

impl Spans {
    /// Fails.
    pub fn start(_: &Tracing) -> Result<Arc<Self>, &'static str> {
        Err("this build lacks the Cargo feature \"distributed-tracing\"")
    }

    /// Can't be called.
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
