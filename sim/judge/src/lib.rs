//! What a cluster showed, and whether it may have.
//!
//! The simulator and `tests/chaos` (real processes) fill the same [`history::History`], and the same oracles judge it.

pub mod check;
mod deprecated;
pub mod history;
