//! Takes over the data directory of a stopped etcd.
//!
//! `preflight` checks, and changes nothing. `convert` locks etcd out, runs those checks, and converts the directory.

pub(crate) mod convert;
pub(crate) mod preflight;

pub use convert::{check_others, take_over};
