//! The listeners: their sockets, and the HTTP routes that they serve.

mod access;
pub(super) mod files;
pub mod http;
pub(super) mod limits;
pub mod listen;
pub(super) mod open;
pub(super) mod peers;
pub(super) mod profiles;
pub(super) mod proxy_ports;
mod query;
mod redirect;

#[cfg(not(fuzzing))]
pub use crate::deprecated::ports::*;
