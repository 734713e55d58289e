//! The oracle for the gRPC proxy. It checks that every response of the proxy to its clients follows from what the
//! cluster sent to the proxy.
//!
//! ```text
//!   clients ── calls, watches ──▶ proxy ── calls, watches ──▶ cluster
//!                   └───────▶ Observer ◀───────┘└─▶ History, for all other oracles
//! ```
//!
//! A proxy's upstream calls are recorded in the history like any client's, so the other oracles check them. An
//! [`Observer`] sees both sides of one proxy process, and checks each response as it is sent:
//!
//! | rule | guarantee |
//! |---|---|
//! | `proxy/relay` | a response is the cluster's response to the same request with the same token, sent during the call; a write is forwarded once |
//! | `proxy/cache` | only a serializable range is served from the cache, with a response that the same token received, and that no write, compaction or linearizable read through this proxy has outdated |
//! | `proxy/namespace` | no upstream request names a key outside the namespace |
//! | `proxy/ordering` | no read has a lower revision than an earlier response |
//! | `proxy/watch` | a watch is created, served, rejected and canceled only as the cluster did for the same token |
//! | `proxy/limit` | the proxy buffers no more responses than its limits allow |
//!
//! After the run, [`Observer::check`] does the checks that need the store's contents: the events of shared watches, by
//! the rules of [`watch`](super::kv::watch), and the reads that a leasing proxy served locally (`proxy/leasing`).

mod calls;
mod leasing;
mod namespace;
mod observer;
mod watches;

pub use self::{
    calls::Served,
    observer::{Observer, Setup, Who},
};
