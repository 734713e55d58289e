//! Everything that listens: sockets, TLS, HTTP endpoints, and the runtime of production.

mod access;
#[cfg(not(fuzzing))]
pub(crate) mod archive_store;
#[cfg(not(fuzzing))]
mod backup_metrics;
#[cfg(not(fuzzing))]
pub(crate) mod embedded;
#[cfg(not(fuzzing))]
mod feed;
#[cfg(not(fuzzing))]
mod files;
pub mod http;
pub mod listen;
#[cfg(not(fuzzing))]
pub(crate) mod managed;
#[cfg(not(fuzzing))]
mod memory_limit;
#[cfg(not(fuzzing))]
mod notify;
#[cfg(not(fuzzing))]
mod open;
#[cfg(not(fuzzing))]
mod options;
#[cfg(not(fuzzing))]
mod peers;
#[cfg(not(fuzzing))]
pub(crate) mod preflight;
#[cfg(not(fuzzing))]
mod production;
pub(super) mod profiles;
#[cfg(not(fuzzing))]
pub(super) mod proxy_ports;
mod query;
#[cfg(not(fuzzing))]
mod quota_grace;
mod redirect;
#[cfg(not(fuzzing))]
mod repairing;
#[cfg(not(fuzzing))]
pub(crate) mod restart;
#[cfg(not(fuzzing))]
mod serve;
#[cfg(not(fuzzing))]
mod server;
#[cfg(not(fuzzing))]
mod services;
#[cfg(not(fuzzing))]
mod snap_db;
#[cfg(not(fuzzing))]
mod startup_log;
#[cfg(not(fuzzing))]
mod storage_watch;
#[cfg(not(fuzzing))]
pub mod takeover;
#[cfg(not(fuzzing))]
mod threads;
#[cfg(not(fuzzing))]
mod v2;
#[cfg(not(fuzzing))]
mod v2_deprecation;

#[cfg(not(fuzzing))]
pub use notify::notify;
#[cfg(not(fuzzing))]
pub use production::Production;
#[cfg(not(fuzzing))]
pub use serve::{Ended, serve, serve_extended, signals};
