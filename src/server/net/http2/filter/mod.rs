//! The filter between a client and h2: it changes the frames that h2 would refuse and grpc-go serves, and counts pings.
//!
//! `repaired` is the connection, and `inbound` has the rules. The other files parse frames and header blocks.

mod authority;
pub(in crate::server::net) mod frames;
mod header_block;
mod hpack;
pub(in crate::server::net) mod inbound;
mod output;
pub(in crate::server::net) mod pings;
pub(in crate::server::net) mod repaired;
