//! What clients do: calls, streams of watches, sessions with leases, locks and elections.

pub(crate) mod api;
pub(crate) mod bank;
pub mod client;
mod envelope;
mod manners;
pub mod names;
pub(crate) mod planned;
pub(crate) mod queues;
pub(crate) mod quotas;
mod retries;
pub(crate) mod revisits;
mod rude;
pub mod rush;
pub mod sessions;
pub mod stream;
pub(crate) mod v2;
mod visit;
pub mod worker;
pub(crate) mod workload;
