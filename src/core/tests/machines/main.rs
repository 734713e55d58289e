//! Tests Raft, the node, MVCC, leases, watches and membership through their public interfaces, with golden scripts and
//! with random inputs that are checked against models.
#![allow(clippy::disallowed_methods, reason = "the tests read their scripts and seeds")]

mod lease;
mod managed;
mod mvcc;
mod mvcc_model;
mod node;
mod raft;
mod roster;
mod roster_state;
mod roster_storm;
mod store;
mod watch;
