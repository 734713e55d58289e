//! The server: the I/O layer that connects the pure state machines to clients, peers and disks.
//!
//! [`start`] boots a member on any [`Runtime`](crate::runtime::Runtime), and provides its [`Handle`]. In production,
//! `process` adds listeners, links to peers and signal handling.
//!
//! | folder | holds | may import |
//! |---|---|---|
//! | `settings` | configuration | |
//! | `limits` | logs and counts each time a limit is reached; all folders below may import it | |
//! | `startup` | the current startup phase, for probes, systemd and the log; all folders below may import it | |
//! | `net` | what both ends of a connection need, TLS included | `settings` |
//! | `discovery` | finding the initial members by DNS or a discovery service | `settings`, `net` |
//! | `api` | the gRPC router, the table of methods, and their handlers | `settings`, `net` |
//! | `metrics` | Prometheus metrics | `api` |
//! | `gateway` | the gRPC API as JSON over HTTP | `api`, `net`, `metrics` |
//! | `console` | the web console: its files, and who may use it | `gateway`, `api`, `net`, `settings` |
//! | `member` | one running member | `api`, `settings`, `net` |
//! | `transport` | streams, queues and snapshots between members, without sockets | |
//! | `peer` | the peer port, and `transport` on real sockets | `transport`, `api`, `net`, `metrics` |
//! | `relay` | forwards a degraded member's requests to a healthy peer | `member`, `peer`, `transport`, `api`, `net`, `metrics` |
//! | `integrity` | the scrubber, and self-repair | `member`, `metrics` |
//! | `backup` | the continuous backup with its stores, and `snap/db` | `integrity`, `member`, `metrics` |
//! | `running` | a member together with `integrity` and `backup` | these three |
//! | `v2` | the v2 API over HTTP | `api`, `gateway`, `member`, `peer`, `net`, `metrics` |
//! | `inspect` | Kontiki's own services: usage, problems, a key's history | `running`, `api`, `peer`, `net`, `metrics` |
//! | `ports` | listeners, their graceful stop, and HTTP routes | `running`, `relay`, `peer`, `api`, `gateway`, `net`, `metrics` |
//! | `progress` | progress reports of long operations, for a takeover and for the commands | |
//! | `takeover` | checks and converts a data directory of etcd | `ports`, `backup`, `peer`, `discovery`, `net` |
//! | `process` | the production runtime, threads, signals, and the wiring of all these | all of these |
//! | `managed` | managed membership | `process`, `ports`, `peer`, `member` |
//! | `proxy` | the gRPC proxy, the TCP gateway and the v2 proxy | `managed`, `process`, `ports`, `peer`, `discovery`, `net` |
//!
//! Under madsim, `net`, `metrics`, `peer` and `ports` are compiled only for the simulator's use. In that build, tokio's
//! `Instant` is std's `Instant` on a simulated clock.
//!
//! These modules make decisions that are local to a member: admission, quota checks, timeouts, how to recover, and what
//! to propose. What an entry does to the replicated state is decided in the pure modules, so that all members apply it
//! alike.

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
mod limits;
pub mod managed;
pub mod member;
#[cfg_attr(madsim, doc(hidden), allow(clippy::disallowed_types))]
pub mod metrics;
#[cfg_attr(madsim, doc(hidden), allow(clippy::disallowed_types))]
pub mod net;
#[cfg_attr(madsim, doc(hidden), allow(clippy::disallowed_types))]
pub mod peer;
#[cfg_attr(madsim, doc(hidden), allow(clippy::disallowed_types))]
pub mod ports;
#[cfg(not(any(madsim, fuzzing)))]
pub mod process;
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) mod progress;
#[cfg(not(fuzzing))]
pub mod proxy;
pub(crate) mod relay;
mod running;
pub mod settings;
#[cfg_attr(
    any(madsim, fuzzing),
    allow(dead_code, reason = "only a process converts data, or reports to systemd")
)]
pub(crate) mod startup;
#[cfg(not(any(madsim, fuzzing)))]
pub mod takeover;
#[doc(hidden)]
pub mod transport;
#[cfg(not(any(madsim, fuzzing)))]
pub(crate) mod v2;

pub use member::{Exit, Handle};
pub use running::Running;

pub use crate::deprecated::server::*;

#[cfg(not(any(madsim, fuzzing)))]
pub(crate) use integrity::repair::is_marked as is_marked_for_repair;
