//! The simulated clients and their workloads: unary calls, watch streams, leases, locks and elections. They send
//! requests to the simulated members and record each call in the history, which the oracles check.

pub(crate) mod api;
pub(crate) mod bank;
pub mod client;
mod envelope;
mod manners;
pub mod names;
pub(crate) mod planned;
pub(crate) mod queues;
pub(crate) mod quotas;
pub(crate) mod revisits;
mod rude;
pub mod rush;
pub mod sessions;
pub mod stream;
pub(crate) mod v2;
mod visit;
pub mod worker;
pub(crate) mod workload;
