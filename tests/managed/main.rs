//! Managed membership: its decisions as tables, real processes started through `deploy/member`, and the chart.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "the operator's files and clock")]
#![allow(clippy::unwrap_used, reason = "a test fails at its line")]

mod chart;
mod decisions;
mod pods;
mod set;
#[path = "../tls/support.rs"]
mod support;
