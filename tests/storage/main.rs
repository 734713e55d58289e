//! What is on disk: the backend, the file system seam, the WAL, and etcd's database files.
#![cfg(not(madsim))]

mod backend;
mod backend_crash;
mod disk;
mod interchange;
mod interchange_adopt;
mod saved;
mod wal;
mod wal_etcd;
