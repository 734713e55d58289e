//! The record of one slow request. `stopwatch` creates it, and `UsageStats` keeps the most recent ones for `inspect` to
//! report.
#![allow(clippy::disallowed_types, reason = "wall-clock time, for display only")]

use std::{
    sync::Arc,
    time::{Duration, SystemTime},
};

use tonic::Code;

use super::caller::{Caller, truncate_name};
use crate::server::api::Stage;

/// The record of a request that exceeded the slow-request threshold: what it was, who sent it, and how long each stage
/// took.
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
        let method = truncate_name(method);
        let summary = truncate_name(summary.trim_end());
        let caller = Arc::default();
        let at = SystemTime::now();
        Self { method, summary, code, caller, at, stages: Vec::new() }
    }
}
