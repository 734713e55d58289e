//! The pure modules through their public interfaces: golden scripts, random inputs against models, and the fuzz corpus.
//!
//! `fuzz/mutants` builds each module but `fuzz_corpus` as a crate of its own, so none of them imports from another.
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
