//! Tests with real processes of clusters that have both etcd and Kontiki members, and of moving back to etcd. Kontiki
//! must accept what etcd commits and stores, and give etcd only what it expects.
//!
//! The tests that need etcd are ignored by default:
//! `ETCD_BIN=/path/to/etcd cargo test --test compat mixed:: -- --include-ignored`. That binary must be etcd 3.7, with
//! its `etcdctl` and `etcdutl` beside it.

mod cluster;
mod downgrade;
mod entries;
mod leases;
mod removal;
mod v2;
