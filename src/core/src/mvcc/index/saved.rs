//! Serializes key index entries for the saved index (the index's copy on disk), and rebuilds an index from them at
//! startup.
//!
//! An entry is saved as it was at the saved index's revision, which may be older than the key's newest one:
//!
//! ```text
//!   entry     bytes shared with the previous key | length of the rest | the rest
//!             number of older revisions | revision…
//!             2, if the last of those was the head then; its details are in its backend row
//!             or 3 | revision | created | version | lease
//!             the stored size of each revision, in order
//!   revision  main revision minus the previous one in this entry | sub-revision << 1 | tombstone flag
//! ```
//!
//! All numbers are varints. The older format without sizes uses the tags 0 and 1 instead of 2 and 3, so no release
//! misreads the index of another.

use bytes::{BufMut, BytesMut};

use super::{
    Entry, Head, KeyIndex, Size,
    entry::{Older, PastRevisions},
    tree::{Node, loaded_children},
};
use crate::{
    mvcc::values::{Malformed, take, take_varint},
    types::{LeaseId, Revision, common_prefix_len},
    varint::put_varint,
};

const HEADLESS: u64 = 2;
const WITH_HEAD: u64 = 3;

impl Entry {
    /// Appends the entry to `out` as it was at revision `at`, omitting the prefix that its key shares with `before`,
    /// the previously saved key. Returns `false` and writes nothing if the key had no revision at that time.
    pub(in crate::mvcc) fn save(&self, at: Revision, before: &[u8], out: &mut BytesMut) -> bool {
        let older = self.older_up_to(at);
        let with_head = self.main <= at.0;
        if older.is_empty() && !with_head {
            return false;
        }

        let shared = common_prefix_len(&self.key, before);
        put_varint(out, shared as u64);
        put_varint(out, (self.key.len() - shared) as u64);
        out.put_slice(&self.key[shared..]);

        put_varint(out, older.len() as u64);
        let mut last = 0;
        for old in older {
            put_revision(out, &mut last, *old);
        }
        if with_head {
            put_varint(out, WITH_HEAD);
            put_revision(out, &mut last, self.as_older());
            for number in [self.created, self.version, self.lease] {
                put_varint(out, number as u64);
            }
        } else {
            put_varint(out, HEADLESS);
        }

        for old in older {
            put_varint(out, old.size.0.into());
        }
        if with_head {
            put_varint(out, self.size.0.into());
        }
        true
    }
}

fn put_revision(out: &mut BytesMut, last: &mut i64, revision: Older) {
    put_varint(out, (revision.main - *last) as u64);
    put_varint(out, u64::from(revision.sub) << 1 | u64::from(revision.tombstone));
    *last = revision.main;
}

/// Decodes the next revision of a saved index entry. It must be greater than `last`, the previous (main, sub) revision,
/// which is then updated.
fn take_revision(buf: &mut &[u8], last: &mut Option<(i64, u32)>) -> Result<Older, Malformed> {
    let (main, _) = last.unwrap_or_default();
    let step = i64::try_from(take_varint(buf)?).map_err(|_| Malformed)?;
    let main = main.checked_add(step).ok_or(Malformed)?;
    let flagged = take_varint(buf)?;
    let sub = u32::try_from(flagged >> 1).map_err(|_| Malformed)?;
    if last.is_some_and(|last| last >= (main, sub)) {
        return Err(Malformed);
    }
    *last = Some((main, sub));
    Ok(Older { main, sub, tombstone: flagged & 1 == 1, size: Size::default() })
}

/// Rebuilds the key index from the entries that [`Entry::save`] wrote.
pub(in crate::mvcc) struct Loader<D> {
    index: Builder,
    /// The revision at which the index was saved. No entry may have a newer one.
    at: Revision,
    /// Reads a key's create revision, version and lease from the backend, for entries that were saved without them.
    details: D,
}

impl<D, E> Loader<D>
where
    D: FnMut(Revision, u32, bool) -> Result<Head, E>,
    E: From<Malformed>,
{
    pub(in crate::mvcc) fn new(at: Revision, details: D) -> Self {
        Self { index: Builder::default(), at, details }
    }

    /// Decodes one chunk of the saved index and adds its entries. The first key of a chunk is not prefix-compressed.
    pub(in crate::mvcc) fn add_chunk(&mut self, mut buf: &[u8]) -> Result<(), E> {
        let mut key = Vec::new();
        while !buf.is_empty() {
            let entry = self.entry(&mut buf, &mut key)?;
            self.index.push(entry).map_err(|_| Malformed)?;
        }
        Ok(())
    }

    fn entry(&mut self, buf: &mut &[u8], key: &mut Vec<u8>) -> Result<Entry, E> {
        let shared = take_length(buf)?;
        let rest = take_length(buf)?;
        if shared > key.len() {
            return Err(Malformed.into());
        }
        key.truncate(shared);
        key.extend_from_slice(take(buf, rest)?);

        let count = take_length(buf)?;
        let mut last = None;
        // A revision takes at least two bytes. Reject a larger count before memory is reserved for it.
        if count > buf.len() / 2 {
            return Err(Malformed.into());
        }
        let mut older = Vec::with_capacity(count);
        for _ in 0..count {
            older.push(take_revision(buf, &mut last)?);
        }

        let mut head = match take_varint(buf)? {
            HEADLESS => {
                let Older { main, sub, tombstone, .. } = older.pop().ok_or(Malformed)?;
                (self.details)(Revision(main), sub, tombstone)?
            }
            WITH_HEAD => {
                let Older { main, sub, tombstone, .. } = take_revision(buf, &mut last)?;
                let created = take_varint(buf)? as i64;
                let version = take_varint(buf)? as i64;
                let lease = take_varint(buf)? as i64;
                Head {
                    main: Revision(main),
                    sub,
                    tombstone,
                    created: Revision(created),
                    version,
                    lease: LeaseId(lease),
                    size: Size::default(),
                    bytes: None,
                }
            }
            _ => return Err(Malformed.into()),
        };

        for old in &mut older {
            old.size = take_size(buf)?;
        }
        head.size = take_size(buf)?;
        if head.main > self.at {
            return Err(Malformed.into());
        }

        let mut entry = Entry::new(key, head);
        if !older.is_empty() {
            entry.past = Some(Box::new(PastRevisions(older)));
        }
        Ok(entry)
    }

    /// Returns the loaded key index. `unread_max` is its limit, in bytes, for caching values that have not been read.
    pub(in crate::mvcc) fn finish(self, unread_max: usize) -> KeyIndex {
        self.index.finish(unread_max)
    }
}

/// Builds an index from entries in key order.
#[derive(Default)]
struct Builder {
    leaves: Vec<(Box<[u8]>, Vec<Entry>)>,
}

/// The error for a loaded index entry whose key is not greater than the previous entry's.
struct OutOfOrder;

impl Builder {
    fn push(&mut self, entry: Entry) -> Result<(), OutOfOrder> {
        match self.leaves.last_mut() {
            Some((_, leaf)) if leaf.last().is_some_and(|last| last.key >= entry.key) => Err(OutOfOrder),
            // Keys will probably be added to this leaf, so leave some capacity in it.
            Some((_, leaf)) if leaf.len() < loaded_children() => {
                leaf.push(entry);
                Ok(())
            }
            last => {
                // The lower bound of the first leaf is the empty key.
                let first = if last.is_some() { entry.key.clone() } else { Box::default() };
                let mut leaf = Vec::with_capacity(loaded_children());
                leaf.push(entry);
                self.leaves.push((first, leaf));
                Ok(())
            }
        }
    }

    fn finish(self, unread_max: usize) -> KeyIndex {
        let leaves = self.leaves.into_iter().map(|(first, entries)| Node::leaf(first, entries));
        KeyIndex { root: Node::build_root(leaves.collect()), ..KeyIndex::new(unread_max) }
    }
}

fn take_size(buf: &mut &[u8]) -> Result<Size, Malformed> {
    let packed = u16::try_from(take_varint(buf)?).map_err(|_| Malformed)?;
    Ok(Size(packed))
}

fn take_length(buf: &mut &[u8]) -> Result<usize, Malformed> {
    usize::try_from(take_varint(buf)?).map_err(|_| Malformed)
}
