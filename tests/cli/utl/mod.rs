//! `kontiki utl` as a process: what etcdutl was recorded to print, restored members that serve, and snapshots that go
//! to etcd and come from there.

mod archive;
mod cluster;
mod damage;
mod etcd;
mod log;
mod moving;
mod paths;
mod recorded;
mod releases;
mod server;
mod snap_db;
mod space;
mod takeover;
mod vanished;
