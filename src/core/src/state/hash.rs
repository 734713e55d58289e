//! Computes the result of etcd's `Hash` maintenance call, a checksum over the rows of all backend tables.

use super::meta::OWN_META_PREFIX;
use crate::{
    error::Fault,
    table::{OneMoment, Scan, Table},
};

/// Computes etcd's `Hash`, a CRC-32C over all backend rows. It omits the meta rows in which healthy members may differ:
/// the applied index and term, and Kontiki's own `kontiki_` rows.
#[doc(hidden)]
pub fn hash_tables(view: &impl OneMoment) -> Result<u32, Fault> {
    let mut hash = 0;
    for table in Table::ALL {
        hash = crc32c::crc32c_append(hash, table.name().as_bytes());
        view.scan(table, b"", None, &mut |key, value| {
            // A member whose data came from etcd has no state hash for a while, which must not count as a difference.
            let may_differ = table == Table::Meta
                && (matches!(key, b"consistent_index" | b"term") || key.starts_with(OWN_META_PREFIX));
            if !may_differ {
                hash = crc32c::crc32c_append(hash, key);
                hash = crc32c::crc32c_append(hash, value);
            }
            Ok(Scan::Continue)
        })?;
    }
    Ok(hash)
}
