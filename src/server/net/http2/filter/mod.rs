//! The filter between a client's socket and h2. It rewrites frames that h2 would reject but grpc-go serves, and counts
//! pings.
//!
//! `repaired` wraps the connection, and `inbound` has the rewriting rules. The other files parse frames and header
//! blocks.

mod authority;
pub(in crate::server::net) mod frames;
mod header_block;
mod hpack;
pub(in crate::server::net) mod inbound;
mod output;
pub(in crate::server::net) mod pings;
pub(in crate::server::net) mod repaired;
