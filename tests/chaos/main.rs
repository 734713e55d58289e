//! Fault tests with real member processes. In `storm`, three members on one machine are killed with `SIGKILL` at random
//! moments while clients write through all of them. `chaos` adds pauses and network faults, and `members` tests
//! membership changes.
//!
//! The invariants of `storm`: each acknowledged write is present at its revision; the members agree; a watch from the
//! first revision, resumed after each crash, sees each event once and in order; leases that are kept alive stay, and
//! the others expire. The simulator's oracles also check what the clients saw.
//!
//! Runs are short by default. `KONTIKI_KILL9_SECONDS` sets the length of the fault phase, `KONTIKI_KILL9_SEED` repeats
//! a run's random choices, and `KONTIKI_KILL9_HISTORY=PREFIX` saves the clients' history to files for `sim check`. If
//! `KONTIKI_BIN_BEFORE` names the binary of an older release, both releases run in one cluster: each restart upgrades
//! or downgrades its member.
#![cfg(not(madsim))]
// These tests use real processes, clocks and files.
#![allow(clippy::disallowed_types, clippy::disallowed_methods, missing_docs)]

mod chaos;
mod clients;
mod cluster;
mod doctor;
mod faults;
mod look;
mod members;
mod net;
mod record;
mod seen;
mod storm;
mod verify;
mod work;
