//! Usage accounting: statistics on this member's client requests by key prefix, user and client, kept in bounded
//! memory. The router feeds it, and Kontiki's own services in `inspect` report from it.
//!
//! ```text
//!   handler ─▶ UsageRecorder (a request) ─▶ ConnectionUsage ─▶ UsageStats: two windows of load, slow requests,
//!                                                                          who holds leases and watch streams
//! ```
//!
//! Totals, users and clients are counted exactly. Under heavy load, the counts by prefix are estimated from a sample of
//! the requests.
//!
//! Requests to the v2 API are not counted. Neither is the size of the store, which `inspect` computes from the key
//! index.

mod book;
mod busiest;
mod caller;
mod counts;
mod holders;
mod prefixes;
mod recorder;
mod refusals;
mod slow;
mod window;

pub(crate) use book::{SLOW_MAX, UsageStats};
pub(crate) use caller::Caller;
pub(crate) use counts::{Counts, REQUEST_BYTES};
pub(in crate::server::api) use recorder::{ConnectionUsage, UsageRecorder};
pub(crate) use slow::Slow;
