//! The proxies that can run between clients and a cluster: the TCP gateway, the gRPC proxy and the v2 HTTP proxy. Each
//! is a separate process that has no log and takes no part in Raft.
//!
//! | module | purpose |
//! |---|---|
//! | `tcp` | the `gateway` command, which forwards TCP connections |
//! | `grpc` | the `grpc-proxy` command, built from the modules below (except `v2`) |
//! | `services`, `runtime` | the KV, watch and lease services, which the simulator also runs; the traits for their I/O |
//! | `production`, `upstream`, `caller` | the real I/O; the connections to the cluster; the client's credentials |
//! | `kv`, `cache`, `remote`, `namespace` | key-value requests |
//! | `leasing`, `ordering` | linearizable reads from a local cache; serializable reads whose revisions never decrease |
//! | `concurrency` | locks and elections in a namespace |
//! | `watch` | upstream watches that clients share |
//! | `lease` | lease renewals that share a stream |
//! | `register` | the registry of running proxies |
//! | `payloads` | the log of all gRPC messages |
//! | `pages` | the HTTP endpoints for health and metrics |
//! | `v2` | the `--proxy` mode, which forwards HTTP requests |

mod cache;
mod caller;
#[cfg(not(madsim))]
mod concurrency;
#[cfg(not(madsim))]
pub mod grpc;
mod kv;
mod lease;
mod leasing;
mod namespace;
mod ordering;
#[cfg(not(madsim))]
mod pages;
#[cfg(not(madsim))]
mod payloads;
#[cfg(not(madsim))]
mod production;
#[cfg(not(madsim))]
mod register;
mod remote;
#[doc(hidden)]
pub mod runtime;
#[doc(hidden)]
pub mod services;
#[cfg(not(madsim))]
pub mod tcp;
#[cfg(not(madsim))]
mod upstream;
#[cfg(not(madsim))]
pub(crate) mod v2;
mod watch;
