//! Tests of `kontiki utl` as a process: its output matches recordings of etcdutl, restored members serve clients, and
//! snapshots move between Kontiki and etcd in both directions.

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
