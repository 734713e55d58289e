//! Tests managed membership, in which the members of a StatefulSet add and remove themselves. It covers the decision
//! logic with table-driven tests, real processes started through `deploy/member`, and the Helm chart.
#![allow(clippy::unwrap_used, reason = "a test fails at its line")]

mod chart;
mod decisions;
mod pods;
mod set;
