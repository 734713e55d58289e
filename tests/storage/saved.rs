//! Provides a backup file written by etcd, and a helper to list backend rows, for the tests that read and convert
//! etcd's databases.

use kontiki::table::{Scan, Table, Tables};

/// A backup made with `etcdctl snapshot save` on etcd 3.5.1. It has the keys k1 to k5 (k5 deleted), a lease and the
/// user root, and is compacted at revision 3.
pub const SAVED: &[u8] = include_bytes!("../fixtures/snapshot-3.5.1.db");

/// Returns all key-value pairs of a backend table, in key order.
pub fn rows(tables: &impl Tables, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut row = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        Ok(Scan::Continue)
    };
    tables.scan(table, b"", None, &mut row).expect("it can be read");
    rows
}
