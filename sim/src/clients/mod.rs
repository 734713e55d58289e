//! The simulated clients and their workloads: unary calls, watch streams, leases, locks and elections. They send
//! requests to the simulated members and record each call in the history, which the oracles check.

pub(crate) mod api;
pub(crate) mod bank;
pub mod burst;
pub mod client;
pub(crate) mod closed_watch;
pub(crate) mod endpoint;
mod envelope;
pub(crate) mod lifetimes;
pub(crate) mod lock_waiter;
mod manners;
mod misbehavior;
pub mod names;
mod passwords;
pub(crate) mod planned;
pub(crate) mod queues;
pub(crate) mod quotas;
mod redirects;
pub mod sessions;
pub(crate) mod slow_readers;
pub mod stream;
pub(crate) mod sweeps;
mod task_client;
pub(crate) mod v2;
mod visit;
mod wanted;
pub mod worker;
pub(crate) mod workload;

pub use crate::deprecated::renamed::clients::*;
