//! Reference models of Kontiki's deterministic modules, and drivers that check the modules against them. `tests/core`,
//! `tests/storage` and the fuzz targets supply the inputs. They may depend only on `kontiki` and `bytes`, because
//! `fuzz/mutants` builds them without the rest of this crate.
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
