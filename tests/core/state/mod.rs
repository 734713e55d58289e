//! Tests the replicated state machine, which applies committed log entries, through its public interface. The tests use
//! golden scripts, a log recorded from etcd, and random logs applied to several replicas.
#![allow(clippy::unwrap_used)]

mod auth;
mod checks;
mod etcd_log;
mod golden;
mod replicas;
mod rows;
mod v2;
mod watched;
