//! What the server records of its clients' requests.
//!
//! ```text
//!   handlers ── stages, notes ──▶ the request's notes ─┬─▶ accounts: load by caller and by prefix, slow requests
//!                                                      └─▶ spans: traces for a collector
//!   edge ── request_log: slow requests, with etcd's fields
//! ```

#[cfg(not(madsim))]
pub(crate) mod accounts;
pub(crate) mod notes;
#[cfg(not(madsim))]
pub(super) mod request_log;
#[cfg(not(madsim))]
pub(super) mod request_summary;
#[cfg(not(madsim))]
#[cfg_attr(not(feature = "distributed-tracing"), path = "no_spans.rs")]
pub(super) mod spans;
pub(super) mod stage;
pub(super) mod stages;
pub(super) mod tally;
#[cfg(not(madsim))]
pub(super) mod tap;
pub(super) mod timer;
