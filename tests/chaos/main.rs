//! Three members on one machine, killed with `SIGKILL` at any moment, under clients that write through all of them.
//!
//! What must hold: each acknowledged write is there, at its revision; the members agree; a watch from the first
//! revision on, resumed after each crash, sees each event once and in order; leases that are kept alive stay, others
//! end. Short by default; `KONTIKI_KILL9_SECONDS` makes each storm longer, and `KONTIKI_KILL9_SEED` repeats its draws.
//! The simulator's oracles judge what clients saw, too;
//! `KONTIKI_KILL9_HISTORY=PREFIX` keeps it in files for `sim check`. With `KONTIKI_BIN_BEFORE`, the binary of an older
//! release, both releases run in one cluster: each start upgrades its member, or takes it back.
#![cfg(not(madsim))]
// These are processes, clocks and files in earnest.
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
