//! Shared code for Kontiki's integration tests and fuzz targets. It has launchers for servers and clusters, helpers for
//! ports, certificates and waiting, the reference models, and the bodies of the fuzz targets.
//!
//! The crate is empty under `cfg(madsim)`. Under `cfg(fuzzing)` it has only [`models`] and [`fuzz`].
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "tests use real files and clocks")]

#[cfg(not(any(madsim, fuzzing)))]
pub mod certs;
#[cfg(not(any(madsim, fuzzing)))]
pub mod cluster;
#[cfg(not(any(madsim, fuzzing)))]
pub mod dns;
#[cfg(not(any(madsim, fuzzing)))]
pub mod fake_member;
pub mod fuzz;
#[cfg(not(any(madsim, fuzzing)))]
pub mod http;
pub mod models;
#[cfg(not(any(madsim, fuzzing)))]
pub mod ports;
#[cfg(not(any(madsim, fuzzing)))]
pub mod process;
#[cfg(not(any(madsim, fuzzing)))]
pub mod s3;
#[cfg(not(any(madsim, fuzzing)))]
pub mod server;
#[cfg(not(any(madsim, fuzzing)))]
pub mod terminal;
#[cfg(not(any(madsim, fuzzing)))]
pub mod wait;

/// Asserts that `output` contains `advice`, a remedy from one of Kontiki's messages, which the calling test then
/// follows. `tests/tidy/advice.rs` searches for these calls to check that every such remedy is tested.
#[track_caller]
pub fn advised(output: &str, advice: &str) {
    assert!(output.contains(advice), "{advice:?} is not in {output}");
}
