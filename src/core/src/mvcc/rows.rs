//! Reads the store's backend rows: the revisions, and the markers for the scheduled and the finished compaction. At
//! startup, the store builds its key index from them.

use bytes::Bytes;

use super::{
    index::{Head, KeyIndex, NotNewer, Size},
    tombstones::Tombstones,
    values::KvRef,
};
use crate::{
    error::Fault,
    table::{Scan, Table, Tables},
    types::{Revision, SubRevision},
};

/// The key in [`Table::Meta`] under which the revision of the last scheduled compaction is stored.
#[doc(hidden)]
pub const SCHEDULED: &[u8] = b"scheduledCompactRev";
/// The key in [`Table::Meta`] under which the revision of the last finished compaction is stored.
#[doc(hidden)]
pub const FINISHED: &[u8] = b"finishedCompactRev";

/// Decodes the key-value that is stored at revision `at`. Returns a corruption error that names `at` if the bytes are
/// malformed or belong to another revision.
pub(super) fn decode(bytes: &[u8], at: SubRevision) -> Result<KvRef<'_>, Fault> {
    let why = match KvRef::decode(bytes) {
        // A tombstone does not store its revision.
        Ok(kv) if kv.modified == at.main || kv.modified == Revision(0) => return Ok(kv),
        Ok(kv) => format!("the stored key-value has mod revision {}", kv.modified),
        Err(error) => error.to_string(),
    };
    Err(Fault::corrupt(format!("revision {}.{}: {why}", at.main, at.sub)))
}

/// Reads the compaction revision stored under `key`, which is [`SCHEDULED`] or [`FINISHED`]. Returns -1 if there was no
/// such compaction.
#[doc(hidden)]
pub fn compaction_revision<T: Tables>(tables: &T, key: &[u8]) -> Result<Revision, Fault> {
    let Some(bytes) = tables.get(Table::Meta, key)? else { return Ok(Revision(-1)) };
    match SubRevision::from_key(&bytes) {
        Some((at, false)) => Ok(at.main),
        Some((_, true)) | None => {
            Err(Fault::corrupt(format!("row {} is not a valid revision", String::from_utf8_lossy(key))))
        }
    }
}

/// Builds the key index by scanning all revisions in the backend. Also returns the revision of the last finished
/// compaction.
pub(super) fn load<T: Tables>(tables: &T, unread_max: usize) -> Result<(KeyIndex, Revision), Fault> {
    let scheduled = compaction_revision(tables, SCHEDULED)?;
    let finished = compaction_revision(tables, FINISHED)?;
    let mut index = KeyIndex::new(unread_max);
    scan(tables, &[], Tombstones::default(), &mut index)?;
    index.compacted = scheduled.max(finished);
    // A compaction may have removed the newest revisions. The store's revision must not go back all the same.
    index.published = index.published.max(index.compacted);
    Ok((index, finished))
}

/// Adds the backend's revisions from the row key `start` on to `index`, merging in the `removed` tombstones (which
/// compactions have deleted) in revision order.
pub(super) fn scan<T: Tables>(
    tables: &T,
    start: &[u8],
    mut removed: Tombstones,
    index: &mut KeyIndex,
) -> Result<(), Fault> {
    tables.scan(Table::Rev, start, None, &mut |row, bytes| {
        index_row(index, &mut removed, row, bytes)?;
        Ok(Scan::Continue)
    })?;
    removed.replay(None, index)
}

/// Returns the corruption error for a row of the revisions table whose key, `row`, is not a revision.
pub(super) fn invalid_revision(row: &[u8]) -> Fault {
    Fault::corrupt(format!("the key bucket has an invalid revision: {row:02x?}"))
}

/// Adds one backend row to `index`, after the `removed` tombstones that precede it.
fn index_row(index: &mut KeyIndex, removed: &mut Tombstones, row: &[u8], bytes: &[u8]) -> Result<(), Fault> {
    let (at, tombstone) = SubRevision::from_key(row).ok_or_else(|| invalid_revision(row))?;
    let sub = u32::try_from(at.sub).map_err(|_| invalid_revision(row))?;
    let kv = decode(bytes, at)?;

    removed.replay(Some(at), index)?;
    index.published = index.published.max(at.main);

    let should_cache = !tombstone && index.has_capacity(bytes.len());
    let head = Head {
        main: at.main,
        sub,
        tombstone,
        created: kv.created,
        version: kv.version,
        lease: kv.lease,
        size: Size::of(bytes.len()),
        bytes: should_cache.then(|| Bytes::copy_from_slice(bytes)),
    };
    index.push(kv.key, head).map_err(|NotNewer| {
        let key = String::from_utf8_lossy(kv.key);
        Fault::corrupt(format!(
            "revision {}.{} of key {key:?} does not follow its previous revision",
            at.main, at.sub
        ))
    })
}
