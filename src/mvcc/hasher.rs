//! Computes etcd's `HashKV` over the stored revisions, in steps of any size.

use crate::{
    error::Fault,
    table::{Scan, Table, Tables},
    types::{Revision, SubRevision},
};

/// The answer to `HashKV`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hash {
    /// CRC-32C of the revisions.
    pub hash: u32,
    /// The revision that the store was compacted to; -1 for never.
    pub compacted: Revision,
    /// The newest revision that the hash covers.
    pub revision: Revision,
    /// The store's revision when the hash was made.
    pub current: Revision,
}

/// A hash that is being made.
pub(super) struct Hasher {
    /// The result so far.
    pub hash: Hash,
    /// Which of the revisions at or below the compaction count, sorted.
    keep: Vec<SubRevision>,
    /// The row to go on with.
    next: Vec<u8>,
}

impl Hasher {
    pub fn new(compacted: Revision, revision: Revision, current: Revision, keep: Vec<SubRevision>) -> Self {
        let hash = crc32c::crc32c(Table::Rev.name().as_bytes());
        Self { hash: Hash { hash, compacted, revision, current }, keep, next: Vec::new() }
    }

    /// Reads about `bytes_max` bytes of further rows. Returns whether the hash is complete.
    pub fn advance(&mut self, tables: &impl Tables, bytes_max: usize) -> Result<bool, Fault> {
        let Self { hash: Hash { hash, compacted, revision, .. }, keep, next } = self;
        if revision.0 < 0 {
            return Ok(true);
        }
        let (start, end) =
            (std::mem::take(next), SubRevision { main: revision.next(), sub: 0 }.to_key(false));
        let mut read = 0;
        // Rows come in order, so what they have passed is not searched again.
        let passed =
            SubRevision::from_key(&start).map_or(0, |(at, _)| keep.partition_point(|kept| *kept < at));
        let mut keep = &keep[passed..];
        tables.scan(Table::Rev, &start, Some(&end), &mut |row, bytes| {
            if read > bytes_max {
                *next = row.to_vec();
                return Ok(Scan::Stop);
            }
            read += row.len() + bytes.len();
            let Some((at, tombstone)) = SubRevision::from_key(row) else { return Ok(Scan::Continue) };
            keep = &keep[keep.iter().take_while(|kept| **kept < at).count()..];
            // etcd before 3.5.16 removed a tombstone at the revision compacted to. Leave it out, so that hashes are
            // equal.
            if at.main > *compacted || (!tombstone && keep.first() == Some(&at)) {
                *hash = crc32c::crc32c_append(crc32c::crc32c_append(*hash, row), bytes);
            }
            Ok(Scan::Continue)
        })?;
        Ok(next.is_empty())
    }
}
