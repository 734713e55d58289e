//! Kontiki is a distributed key-value store with etcd's v3 API, designed to be tested by deterministic simulation.
//!
//! # The API for users
//!
//! Library users need only [`embed`]. `examples/` has a whole program for each of the two uses.
//!
//! ## Embed a member
//!
//! Start a member from a [`Config`](embed::Config), wait until it is ready, and call it through a
//! [`Client`](embed::Client):
//!
//! ```
//! use kontiki::embed::{self, Config};
//!
//! # #[tokio::main]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! # let dir = tempfile::tempdir()?;
//! # let data_dir = dir.path().join("data");
//! let member = embed::start(Config::loopback(data_dir)).await?;
//! member.ready().await?;
//! member.client().put("greeting", "hello").await?;
//! member.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! ## Test an application in the simulator
//!
//! With `RUSTFLAGS="--cfg madsim"`, `embed::sim::Cluster` runs the real server on a simulated network and disks. Your
//! application uses the same `Client`, and the same seed gives the same run. This is the outline of
//! `examples/simulate.rs`:
//!
//! ```text
//! let cluster = Cluster::start(3);
//! let old_leader = cluster.leader().await;
//! // Start your application on madsim's nodes, with `cluster.client(0)` and so on.
//! cluster.partition(&[old_leader]);
//! sleep(Duration::from_secs(5)).await;
//! assert_ne!(cluster.leader().await, old_leader);
//! cluster.heal();
//! // Check what your application has promised.
//! ```
//!
//! # The other modules
//!
//! The state machines, from [`types`] to [`node`], are re-exported from the crate `kontiki-core`, which does no I/O.
//! All other modules are the server's internals, which are public for the simulator, the fuzzer and the tests. Items
//! that have been released keep working, but they were not designed to be used alone. `ARCHITECTURE.md` describes the
//! modules.
//!
//! # Features
//!
//! All are on by default.
//!
//! | feature | what it adds |
//! |---|---|
//! | `cli` | the `kontiki` binary and its command lines (module `cli`) |
//! | `distributed-tracing` | traces of requests for an OpenTelemetry collector (`--enable-distributed-tracing`) |
//! | `jemalloc` | jemalloc as the binary's allocator, in place of the C library's |
//! | `object-store` | continuous backup (`--backup-url`), and the commands that read its archive |
//! | `profiling` | CPU profiles under `/debug/pprof/` (`--enable-pprof`) |
//!
//! The feature `internals` is off by default. It is only for this repository's simulator and tests, and what it adds is
//! not public API.
// These builds omit the offline commands, which are the only users of some storage code.
#![cfg_attr(any(madsim, fuzzing, not(feature = "cli")), allow(dead_code, unused_imports))]

mod api_adapters;
pub mod archive;
mod deprecated;
pub mod embed;
pub mod interchange;
#[cfg(feature = "internals")]
#[doc(hidden)]
pub mod internals;
pub mod runtime;
pub mod server;
pub mod storage;
pub mod wire;

#[cfg(all(feature = "cli", not(madsim)))]
pub mod cli;

#[doc(hidden)]
pub use kontiki_core::sync;
#[doc(inline)]
pub use kontiki_core::{
    auth, error, framed, go, lease, membership, mvcc, node, raft, state, table, types, v2, watch,
};
use kontiki_core::{knob, protobuf, varint};
