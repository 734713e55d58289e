//! A backup that etcd made, for the tests that read and convert it.

use kontiki::table::{Scan, Table, Tables};

/// `etcdctl snapshot save` of etcd 3.5.1: k1 to k5, k5 deleted, a lease, the user root, compacted at 3.
pub const SAVED: &[u8] = include_bytes!("../fixtures/snapshot-3.5.1.db");

/// All rows of a table, in order.
pub fn rows(tables: &impl Tables, table: Table) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    let mut row = |key: &[u8], value: &[u8]| {
        rows.push((key.to_vec(), value.to_vec()));
        Ok(Scan::Continue)
    };
    tables.scan(table, b"", None, &mut row).expect("it can be read");
    rows
}
