//! Tests of compatibility with etcd: Kontiki must give the same responses over gRPC and JSON, and must work in one
//! cluster with etcd members.
//!
//! Tests that need a real etcd are ignored unless asked for: `make test-ignored`.
#![cfg(not(madsim))]
#![allow(clippy::disallowed_types, clippy::disallowed_methods, reason = "real processes, files and time")]

mod behaviour;
mod contract;
mod dice;
mod gateway;
mod generated;
mod interface;
mod mixed;
mod own;
mod v2;
