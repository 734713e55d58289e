//! A degraded member relays its clients' calls to a healthy one, its *relay target*.
//!
//! ```text
//!   client ──▶ degraded member ── HTTP/2, with the client's token or name ──▶ peer port of the target ──▶ its gRPC router
//! ```
//!
//! `monitor` decides whether to relay, `routing` decides what becomes of each call, and `target` sends it over a `link`. A GOAWAY
//! would not do: etcd's client dials again at once, and to refuse it would also shut out the operator and all clients that know no
//! other member.
//!
//! To its clients the endpoint is still one server: `floor` keeps what it serves from going back, and `order` keeps its writes in order.

mod condition;
#[cfg(not(fuzzing))]
pub(crate) mod connections;
mod floor;
pub(crate) mod headers;
pub(crate) mod link;
mod mirror;
mod monitor;
mod order;
mod renewals;
mod routing;
mod target;
mod withdraw;
mod writes;

#[cfg(feature = "internals")]
pub(crate) use self::{target::PROBE_PATH, withdraw::WITHDRAW_PATH};
pub(crate) use monitor::Relay;
