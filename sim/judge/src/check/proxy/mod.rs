//! The gRPC proxy: what it tells its clients follows from what the cluster has told it.
//!
//! ```text
//!   clients ── calls, watches ──▶ proxy ── calls, watches ──▶ cluster
//!                   └───────▶ Observer ◀───────┘└─▶ History, for all other oracles
//! ```
//!
//! A proxy's own calls are in the history like any client's, so the other oracles judge them. An [`Observer`] sees both
//! sides of one proxy process, and objects at the moment of a response:
//!
//! | rule | promise |
//! |---|---|
//! | `proxy/relay` | a response is the cluster's, to the same request with the same token, made during the call; a write is made once |
//! | `proxy/cache` | only a serializable range is served from the cache, with a response that the same token was given, and that no write, compaction or linearizable read through this proxy has outdated |
//! | `proxy/namespace` | no request leaves the namespace |
//! | `proxy/ordering` | no read has a lower revision than a response before it |
//! | `proxy/watch` | a watch is made, served, refused and ended only as the cluster has said to its token |
//! | `proxy/limit` | no more is kept than the limits allow |
//!
//! After the run, [`Observer::check`] compares with the store what only the store can tell: the events of shared
//! watches, by the rules of [`watch`](super::kv::watch), and the reads of held keys (`proxy/leasing`).

mod calls;
mod leasing;
mod namespace;
mod observer;
mod watches;

pub use self::{
    calls::Served,
    observer::{Observer, Setup, Who},
};
