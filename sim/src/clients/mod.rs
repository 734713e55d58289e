//! What clients do: calls, streams of watches, sessions with leases, locks and elections.

pub(crate) mod api;
pub mod client;
pub mod names;
pub mod rush;
pub mod sessions;
pub mod stream;
pub(crate) mod v2;
mod visit;
pub mod worker;
