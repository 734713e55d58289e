//! Kontiki's deterministic simulator. It runs a cluster of the production server in one thread, with simulated clocks,
//! network, disks and crashes that all derive from one seed, and checks the recorded history.
//!
//! ```text
//!   seed ─▶ plan ─▶ run ─▶ history, trace ─▶ check ─▶ Verdict
//!                    │
//!             nemesis, clients ─▶ cluster: members, disks, clocks, network
//!                                     │
//!                                  drivers: an event loop of our own, or madsim
//! ```
//!
//! Each module uses only those before it in this list:
//!
//! | module | contents |
//! | --- | --- |
//! | [`base`] | units of time, addresses, randomness, locks |
//! | [`history`], [`check`] | the recorded history and the oracles that check it, from the separate crate `judge` |
//! | [`plan`] | the settings, prologue, faults, client steps and final checks of a run, and their generation from the seed |
//! | [`drivers`] | the executors that run the tasks of a simulated cluster |
//! | [`cluster`] | members with their disks, backends and clocks, and the network between them |
//! | [`clients`] | the simulated clients and their workloads |
//! | `proxy` | the gRPC proxy in front of the members, with its clients |
//! | [`nemesis`] | fault injection and operator actions |
//! | [`run`] | one run, from the first start to the verdict |
//! | [`managed`] | a separate simulation of Kubernetes pods with managed membership |
//! | [`tools`] | the command line, reports, shrinking of failing plans, and the zoo of known bugs |
//!
//! Invariant: a run is a pure function of its plan. [`drivers::leaks`] lists the possible sources of nondeterminism.

pub mod base;
pub mod clients;
pub mod cluster;
mod deprecated;
pub mod drivers;
pub mod managed;
pub mod nemesis;
pub mod plan;
mod proxy;
pub mod run;
pub mod tools;

pub use deprecated::*;
pub use judge::{check, history};
