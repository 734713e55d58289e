//! Lets a degraded member forward its clients' calls to a healthy member, its *relay target*. A member is degraded if
//! its linearizable reads are overdue while a peer's are not.
//!
//! ```text
//!   client ──▶ degraded member ── HTTP/2, with the client's token or name ──▶ peer port of the target ──▶ its gRPC router
//! ```
//!
//! `monitor` decides whether to relay, `routing` decides where each call goes, and `target` sends it over a `link`.
//! Sending clients an HTTP/2 GOAWAY would not work: etcd's client redials immediately, and refusing connections would
//! also lock out the operator and any client that knows no other member.
//!
//! To its clients, the member must still look like a single server: `floor` ensures that responses never go back in
//! time, and `order` keeps writes in order.

mod condition;
#[cfg(not(fuzzing))]
pub(crate) mod connections;
mod drop_proposals;
mod floor;
pub(crate) mod headers;
pub(crate) mod link;
mod mirror;
mod monitor;
mod order;
mod relayed_in_doubt;
mod renewals;
mod routing;
mod target;
mod writes;

#[cfg(feature = "internals")]
pub(crate) use self::{drop_proposals::DROP_PROPOSALS_PATH, target::PROBE_PATH};
pub(crate) use monitor::Relay;
