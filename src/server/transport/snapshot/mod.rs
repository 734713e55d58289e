//! Sends and receives snapshots with their bodies.
//!
//! | part | the body | between |
//! |---|---|---|
//! | `file` | one file, with rows or a database of etcd | any two members |
//! | `table_files` | the backend's own files | members of Kontiki that have RocksDB |

mod file;
#[cfg(not(madsim))]
pub(in crate::server) mod table_files;
