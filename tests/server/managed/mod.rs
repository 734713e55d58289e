//! Managed membership: its decisions as tables, real processes started through `deploy/member`, and the chart.
#![allow(clippy::unwrap_used, reason = "a test fails at its line")]

mod chart;
mod decisions;
mod pods;
mod set;
