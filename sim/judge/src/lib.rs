//! Recorded histories of a Kontiki cluster, and the oracles that check them for violations of etcd's and Raft's
//! guarantees.
//!
//! The simulator and `tests/chaos` (real processes) both record a [`history::History`], so the same oracles check both.

pub mod check;
mod deprecated;
pub mod history;
