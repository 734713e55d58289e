//! `kontiki utl` as a process: what etcdutl was recorded to print, restored members that serve, and snapshots that go
//! to etcd and come from there.
#![cfg(not(madsim))]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "the processes under test have real files and real time"
)]

mod cluster;
mod damage;
mod etcd;
#[path = "../free_port/mod.rs"]
mod free_port;
mod moving;
mod recorded;
mod releases;
mod server;
mod space;
mod takeover;
mod vanished;
