//! Runs Kontiki inside your program, as etcd's `embed` package does.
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
//!
//! let client = member.client();
//! client.put("greeting", "hello").await?;
//! let found = client.get("greeting").await?.expect("it was just written");
//! assert_eq!(found.value, "hello");
//!
//! member.stop().await?;
//! # Ok(())
//! # }
//! ```
//!
//! A member runs on its own threads, and changes no process-wide state: it installs no signal handler, logger or panic
//! hook, and changes neither the umask nor a resource limit. It logs through [`tracing`]. A process may run several
//! members.
//!
//! With `RUSTFLAGS="--cfg madsim"`, this module provides `sim::Cluster` instead of `start`. It runs members on madsim's
//! simulated network, and you reach them with the same [`Client`]. `examples/simulate.rs` shows how.

mod client;
#[cfg(not(any(madsim, fuzzing)))]
mod data_dirs;
#[cfg(not(any(madsim, fuzzing)))]
mod member;
#[cfg(madsim)]
pub mod sim;

pub use client::Client;
#[cfg(not(any(madsim, fuzzing)))]
pub use member::{Error, Member, start, start_with};
/// Re-exported so that you can build the request streams for watches and lease keep-alives.
pub use tokio_stream;
/// The gRPC library whose `Request`, `Status` and `Channel` a [`Client`] uses.
pub use tonic;

pub use crate::{
    membership::urls::Url,
    server::settings::{Config, Extensions, TlsFiles, V2Deprecation, V2Options, config::InitialState},
    types::KeyValue,
    wire::etcdserverpb as pb,
};

#[cfg(all(doctest, not(madsim)))]
#[doc = include_str!("../../docs/guides/embedding.md")]
struct Guide;
