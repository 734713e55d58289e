//! Reference models of the pure modules, and drivers that check the modules against them. `tests/core`, `tests/storage`
//! and the fuzz targets feed them. They need no crate but `kontiki` and `bytes`: `fuzz/mutants` builds them alone.
#![allow(clippy::unwrap_used, reason = "a panic is how a model fails a test")]
#![allow(missing_docs, reason = "fields are public so that scripts can inspect them")]

pub mod lease;
pub mod mvcc;
pub mod mvcc_tables;
pub mod node;
pub mod raft_cluster;
pub mod raft_storm;
pub mod replica;
pub mod show;
pub mod wal;
pub mod watch;
pub mod watch_books;
