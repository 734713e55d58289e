//! Tests Kontiki's storage through its public interfaces, on real files and on the simulated disk. It covers the
//! backend, the `Disk` trait, the WAL, and etcd's database files.
#![cfg(not(madsim))]

mod backend;
mod backend_crash;
mod disk;
mod interchange;
mod interchange_adopt;
mod saved;
mod wal;
mod wal_etcd;
