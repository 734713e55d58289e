//! Proxies between clients and a cluster: processes of their own, without a log or a vote.
//!
//! | | |
//! |---|---|
//! | `tcp` | `gateway`: passes on connections |
//! | `grpc` | `grpc-proxy`: speaks gRPC with both sides, with the files below |
//! | `services`, `runtime` | keys, watches and leases, which the simulator runs, too; what they take from their surroundings |
//! | `production`, `upstream`, `caller` | the real surroundings; the connections to the cluster; in whose name it is asked |
//! | `kv`, `cache`, `remote`, `namespace` | keys |
//! | `leasing`, `ordering` | linearizable reads without the cluster; serializable reads that never go back |
//! | `concurrency` | locks and elections in a namespace |
//! | `watch` | watches that clients share |
//! | `lease` | renewals that share a stream |
//! | `register` | the list of proxies |
//! | `payloads` | the log of all messages |
//! | `pages` | health and metrics |
//! | `v2` | `--proxy`: forwards HTTP requests |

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
