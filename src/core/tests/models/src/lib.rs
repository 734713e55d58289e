//! Reference models of the state machines, and drivers that check the machines against them. The crate's tests and the
//! fuzz targets supply the inputs.
#![allow(clippy::unwrap_used, reason = "a panic is how a model fails a test")]
#![allow(missing_docs, reason = "fields are public so that scripts can inspect them")]

pub mod lease;
pub mod mvcc;
pub mod mvcc_tables;
pub mod node;
pub mod raft_cluster;
pub mod raft_storm;
pub mod show;
pub mod watch;
pub mod watch_books;
