//! Observability for client requests. Handlers record each request's keys, bytes and stage timings in its context, and
//! those records feed the usage statistics, distributed traces and the request log.
//!
//! ```text
//!   handlers ──▶ the usage in a request's context ─┬─▶ accounts: load by caller and by prefix, slow requests
//!                                                  ├─▶ spans: traces for a collector
//!                                                  └─▶ request_log: slow requests, with etcd's fields
//! ```

pub(crate) mod accounts;
pub(super) mod request_log;
pub(super) mod request_summary;
#[cfg_attr(any(madsim, not(feature = "distributed-tracing")), path = "no_spans.rs")]
pub(super) mod spans;
pub(super) mod stage;
pub(super) mod stages;
pub(super) mod stopwatch;
pub(super) mod tally;
pub(super) mod tap;
pub(super) mod timer;
pub(crate) mod usage;
