//! Tests the modules that do no I/O (Raft, the node, the state machine, MVCC, leases, watches, membership) through
//! their public interfaces. The tests are golden scripts, random inputs checked against models, and the fuzz corpus.
//!
//! `fuzz/mutants` builds each module except `fuzz_corpus` as a separate crate, so the modules must not import from each
//! other.
#![cfg(not(madsim))]

mod fuzz_corpus;
mod lease;
mod mvcc;
mod mvcc_model;
mod node;
mod raft;
mod roster;
mod roster_storm;
mod state;
mod watch;
