//! Carries out managed membership, in which members change their cluster's membership to match `--initial-cluster`. It
//! probes the peers, and does what [`crate::membership::managed`] decides. Production and the simulator run this same
//! code, each with its own [`Transport`].
//!
//! ```text
//!   prepare ─▶ wait_for_cluster ─▶ start ─▶ attach ─▶ settled ─▶ serve ─┬─ signal ─▶ leave ─▶ stop
//!      ▲       wait_for_restart                                        └─ exit ─▶ finish ─┐
//!      └────────────────────────────────── as a new process ◀─────────────────────────────┘
//! ```
//!
//! [`Manager::report`] answers the peers' probes throughout.

mod files;
mod manager;
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) mod process;
pub(crate) mod request;
#[cfg(not(any(madsim, fuzzing)))]
mod wire;

#[cfg(not(any(madsim, fuzzing)))]
pub(crate) use files::FORCING;
pub use manager::{ClientRequest, Manager, Start, Transport};
