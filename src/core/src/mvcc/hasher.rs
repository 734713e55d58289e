//! Computes etcd's `HashKV` checksum over the stored revisions incrementally. `Store::hash_kv` runs it in one step, and
//! a compaction runs it chunk by chunk before deleting anything.

use crate::{
    error::Fault,
    table::{Scan, Table, Tables},
    types::{Revision, SubRevision},
};

/// The result of etcd's `HashKV`: a checksum of the stored revisions, and the range of revisions that it covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// The CRC-32C of the stored revisions.
    pub hash: u32,
    /// The compact revision on which the hash is based; -1 if the store had never been compacted.
    pub compacted: Revision,
    /// The newest revision that the hash covers.
    pub revision: Revision,
    /// The store's revision when the hash was made.
    pub current: Revision,
}

/// The state of an incremental `HashKV` computation.
pub(super) struct Hasher {
    /// The hash of the rows read so far.
    pub hash: Hash,
    /// The revisions at or below the compact revision that are included in the hash, sorted.
    keep: Vec<SubRevision>,
    /// The backend key of the row at which hashing resumes.
    next: Vec<u8>,
}

impl Hasher {
    pub fn new(compacted: Revision, revision: Revision, current: Revision, keep: Vec<SubRevision>) -> Self {
        let hash = crc32c::crc32c(Table::Rev.name().as_bytes());
        Self { hash: Hash { hash, compacted, revision, current }, keep, next: Vec::new() }
    }

    /// Hashes about `bytes_max` more bytes of backend rows. Returns whether the hash is complete.
    pub fn advance(&mut self, tables: &impl Tables, bytes_max: usize) -> Result<bool, Fault> {
        let Self { hash: Hash { hash, compacted, revision, .. }, keep, next } = self;
        if revision.0 < 0 {
            return Ok(true);
        }
        let start = std::mem::take(next);
        let end = SubRevision { main: revision.next(), sub: 0 }.to_key(false);
        let mut bytes_read = 0;
        // Rows are scanned in order, so skip the part of `keep` that earlier steps have covered.
        let covered = match SubRevision::from_key(&start) {
            Some((at, _)) => keep.partition_point(|revision| *revision < at),
            None => 0,
        };
        let mut keep = &keep[covered..];

        tables.scan(Table::Rev, &start, Some(&end), &mut |row, bytes| {
            if bytes_read > bytes_max {
                *next = row.to_vec();
                return Ok(Scan::Stop);
            }
            bytes_read += row.len() + bytes.len();

            let Some((at, tombstone)) = SubRevision::from_key(row) else { return Ok(Scan::Continue) };
            let earlier = keep.iter().take_while(|revision| **revision < at).count();
            keep = &keep[earlier..];
            // etcd before 3.5.16 removed a tombstone at the revision compacted to. Leave it out, so that hashes are
            // equal.
            let is_kept = !tombstone && keep.first() == Some(&at);
            if at.main > *compacted || is_kept {
                *hash = crc32c::crc32c_append(*hash, row);
                *hash = crc32c::crc32c_append(*hash, bytes);
            }
            Ok(Scan::Continue)
        })?;
        Ok(next.is_empty())
    }
}
