//! Takes over the data directory of a stopped etcd, so that Kontiki can run as the same member. The file operations are
//! in `interchange::takeover`.
//!
//! `preflight` checks that a takeover can succeed, without changing anything, and `leftovers` that it opens no access.
//! `convert` locks etcd out, runs those
//! checks, and converts the directory.

pub(crate) mod convert;
mod leftovers;
pub(crate) mod preflight;

pub use convert::{check_others, take_over};
