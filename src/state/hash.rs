//! etcd's `Hash`: a checksum over the rows of all tables.

use super::meta::OWN_META_PREFIX;
use crate::{
    error::Fault,
    table::{OneMoment, Scan, Table},
};

/// Leaves out the rows in which healthy members may differ.
pub(crate) fn hash_tables(view: &impl OneMoment) -> Result<u32, Fault> {
    let mut hash = 0;
    for table in Table::ALL {
        hash = crc32c::crc32c_append(hash, table.name().as_bytes());
        view.scan(table, b"", None, &mut |key, value| {
            // A member whose data came from etcd has no state hash for a while, and is no different for that.
            let own = table == Table::Meta
                && (matches!(key, b"consistent_index" | b"term") || key.starts_with(OWN_META_PREFIX));
            if !own {
                hash = crc32c::crc32c_append(crc32c::crc32c_append(hash, key), value);
            }
            Ok(Scan::Continue)
        })?;
    }
    Ok(hash)
}
