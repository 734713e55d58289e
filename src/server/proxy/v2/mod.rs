//! Implements `--proxy`, a reverse proxy for the HTTP requests of a cluster's clients. It matches the proxy that etcd
//! 3.5 has for its v2 API.
//!
//! ```text
//!   client ──► forward ──► director (available endpoints) ──► endpoint ──► a member's client URL
//!                             ▲
//!              cluster (peer URLs, in <data-dir>/proxy/cluster) ──► GET /members at a peer URL
//! ```
//!
//! `process` decides whether the process runs as a member or as a proxy, and starts the one or the other.

mod cluster;
mod director;
mod endpoint;
mod forward;
mod process;

pub(crate) use process::serve;
