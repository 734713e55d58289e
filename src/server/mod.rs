//! The server: I/O around the pure modules, for clients, peers and disks.
//!
//! [`start`] boots a member on any [`Runtime`](crate::runtime::Runtime) and hands out its [`Handle`]. In production,
//! [`ports`] puts listeners, links to peers and signals around it.
//!
//! | folder | holds | may import |
//! |---|---|---|
//! | `settings` | configuration | |
//! | `metrics` | Prometheus metrics | |
//! | `net` | what both ends of a connection need, TLS included | `settings` |
//! | `discovery` | finding the initial members by DNS or a discovery service | `settings`, `net` |
//! | `api` | gRPC handlers over a [`MemberApi`](api::MemberApi) | `settings`, `net` |
//! | `gateway` | the same as JSON | `api`, `net`, `metrics` |
//! | `console` | the web console: its files, and who may use it | `gateway`, `api`, `net`, `settings` |
//! | `member` | one running member | `api`, `settings` |
//! | `transport` | streams, queues and snapshots between members, without sockets | |
//! | `peer` | the peer port, and `transport` on real sockets | `transport`, `api`, `net`, `metrics` |
//! | `v2` | the v2 API over HTTP | `api`, `gateway`, `member`, `peer`, `net`, `metrics` |
//! | `inspect` | Kontiki's own services: usage, problems, a key's history | `api`, `member`, `peer`, `net`, `metrics` |
//! | `ports` | listeners, HTTP endpoints, signals | all of these |
//! | `proxy` | the gRPC proxy, the TCP gateway and the v2 proxy | `ports`, `peer`, `discovery`, `net`, `metrics` |
//!
//! These modules make decisions that are local to a member: admission, quota checks, timeouts, how to recover, and what to
//! propose. What an entry does to the replicated state is decided in the pure modules, so that all members apply it alike.

pub mod api;
pub(crate) mod backup;
#[cfg(not(any(madsim, fuzzing)))]
mod console;
#[cfg(not(madsim))]
pub mod discovery;
#[cfg(not(madsim))]
pub mod gateway;
#[cfg(not(any(madsim, fuzzing)))]
mod inspect;
mod integrity;
pub mod managed;
pub mod member;
#[cfg(not(madsim))]
pub mod metrics;
#[cfg(not(madsim))]
pub mod net;
#[cfg(not(madsim))]
pub mod peer;
#[cfg(not(madsim))]
pub mod ports;
#[cfg(not(any(madsim, fuzzing)))]
pub mod process;
#[cfg(not(fuzzing))]
pub mod proxy;
mod running;
pub mod settings;
#[cfg(not(any(madsim, fuzzing)))]
pub mod takeover;
#[doc(hidden)]
pub mod transport;
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) mod v2;

pub use member::{Exit, Handle};
pub use running::Running;

pub use crate::deprecated::server::*;
