//! What etcd commits, keeps or expects, in clusters with members of both kinds and on the way back to etcd.
//!
//! Tests that need etcd are ignored unless asked for: `ETCD_BIN=/path/to/etcd cargo test --test mixed -- --include-ignored`,
//! with etcd 3.7, and its `etcdctl` and `etcdutl` beside it.
#![cfg(not(madsim))]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the processes under test have real files and real time"
)]

mod cluster;
mod downgrade;
mod entries;
#[path = "../free_port/mod.rs"]
mod free_port;
mod leases;
mod removal;
