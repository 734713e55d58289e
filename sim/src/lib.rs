//! Kontiki's simulator: the shipped server under seeded time, network, disks and crashes.
//!
//! ```text
//!   seed ─▶ plan ─▶ run ─▶ history, trace ─▶ check ─▶ Verdict
//!                    │
//!             nemesis, clients ─▶ cluster: members, disks, clocks, network
//!                                     │
//!                                  drivers: storm (an event loop of our own) or whole (madsim)
//! ```
//!
//! Each folder uses those before it in this list:
//!
//! | folder | what it holds |
//! | --- | --- |
//! | [`base`] | moments, places, randomness, locks |
//! | [`history`], [`check`] | what was seen, and the oracles that judge it: a crate of their own, `judge` |
//! | [`plan`] | what may happen in a run, and how it is drawn from the seed |
//! | [`drivers`] | what runs the tasks of a simulated cluster |
//! | [`cluster`] | members with their disks, backends and clocks, and the network between them |
//! | [`clients`] | what clients do |
//! | `proxy` | the gRPC proxy in front of the members, with its clients |
//! | [`nemesis`] | what goes wrong, and what operators do |
//! | [`run`] | one run, from the first start to the verdict |
//! | [`managed`] | runs of another kind: pods with managed membership |
//! | [`tools`] | the command line, reports, shrinking, the zoo |
//!
//! Invariant: a run is a function of its plan. What could leak into it from outside is listed in [`drivers::leaks`].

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
