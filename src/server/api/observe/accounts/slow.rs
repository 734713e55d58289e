//! A slow request, as it is kept.
#![allow(clippy::disallowed_types, reason = "wall-clock time, for display only")]

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use tonic::Code;

use super::caller::{Caller, cut};
use crate::server::api::Stage;

/// A request that took longer than expected.
#[derive(Clone, Debug)]
pub(crate) struct Slow {
    pub method: String,
    pub summary: String,
    pub code: Code,
    pub caller: Arc<Caller>,
    pub at: SystemTime,
    pub stages: Vec<(Stage, Duration)>,
}

impl Slow {
    pub(in crate::server::api) fn new(method: &str, summary: &str, code: Code) -> Self {
        let (method, summary) = (cut(method), cut(summary.trim_end()));
        let (caller, at) = (Arc::default(), SystemTime::now());
        Self { method, summary, code, caller, at, stages: Vec::new() }
    }
}
