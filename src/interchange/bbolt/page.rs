//! Parses single bbolt pages (meta, branch and leaf) for the reader of etcd's database files. Parsing a page checks
//! once that all its elements lie within it, so the accessors need no further checks.

use bytes::Bytes;

use super::{BRANCH, BUCKET_ELEMENT, ELEMENT, LEAF, MAGIC, PAGE_HEADER, VERSION, fnv1a};

/// The error message that says why a bbolt page is invalid.
pub(super) type PageError = &'static str;

/// Reads a little-endian `u32` at byte offset `at`. The caller must have checked that it lies within `bytes`.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | (u64::from(u32_at(bytes, at + 4)) << 32)
}

/// The 16-byte header at the start of every bbolt page.
pub(super) struct Header {
    pub id: u64,
    kind: u16,
    count: usize,
    /// The number of additional consecutive pages that this page's contents occupy.
    pub overflow: u64,
}

impl Header {
    /// Parses a page header from the first [`PAGE_HEADER`] bytes of `bytes`.
    pub fn read(bytes: &[u8]) -> Result<Self, PageError> {
        if bytes.len() < PAGE_HEADER {
            return Err("page is truncated");
        }
        let kind_and_count = u32_at(bytes, 8);
        Ok(Self {
            id: u64_at(bytes, 0),
            kind: kind_and_count as u16,
            count: (kind_and_count >> 16) as usize,
            overflow: u32_at(bytes, 12).into(),
        })
    }
}

/// A bbolt leaf or branch page, including its overflow pages, whose elements have been bounds-checked.
#[derive(Clone, Debug)]
pub(super) struct Page {
    bytes: Bytes,
    pub leaf: bool,
    pub count: usize,
}

/// One key and its value in a bbolt leaf page.
pub(super) struct Row<'p> {
    pub key: &'p [u8],
    pub value: &'p [u8],
    /// Whether the value is the header of a bucket.
    pub bucket: bool,
}

/// The location of one element's key and value in its page. The value directly follows the key.
struct Extent {
    key_offset: u64,
    key_bytes: u64,
    value_bytes: u64,
}

impl Page {
    /// Parses a leaf or branch page from `bytes`, which include the page header. Fails if an element lies outside the
    /// page.
    pub fn new(bytes: Bytes) -> Result<Self, PageError> {
        let Header { kind, count, .. } = Header::read(&bytes)?;
        let leaf = match kind {
            LEAF => true,
            BRANCH if count > 0 => false,
            BRANCH => return Err("branch page has no elements"),
            _ => return Err("page is neither a leaf nor a branch"),
        };
        if PAGE_HEADER + count * ELEMENT > bytes.len() {
            return Err("page is too small for its elements");
        }
        let page = Self { bytes, leaf, count };
        for at in 0..count {
            let Extent { key_offset, key_bytes, value_bytes } = page.extent(at);
            if key_offset + key_bytes + value_bytes > page.bytes.len() as u64 {
                return Err("an element extends past the end of the page");
            }
        }
        Ok(page)
    }

    /// Returns the location of the key and value of element `at`.
    fn extent(&self, at: usize) -> Extent {
        let element = PAGE_HEADER + at * ELEMENT;
        let read_field = |field: usize| u64::from(u32_at(&self.bytes, element + 4 * field));
        // The key's position is counted from the element's own start. In a leaf, the element's flags precede it.
        if self.leaf {
            Extent {
                key_offset: element as u64 + read_field(1),
                key_bytes: read_field(2),
                value_bytes: read_field(3),
            }
        } else {
            Extent { key_offset: element as u64 + read_field(0), key_bytes: read_field(1), value_bytes: 0 }
        }
    }

    pub fn key(&self, at: usize) -> &[u8] {
        let Extent { key_offset, key_bytes, .. } = self.extent(at);
        &self.bytes[key_offset as usize..][..key_bytes as usize]
    }

    /// Returns the key and value of element `at`. The page must be a leaf.
    pub fn row(&self, at: usize) -> Row<'_> {
        let Extent { key_offset, key_bytes, value_bytes } = self.extent(at);
        let (key, rest) = self.bytes[key_offset as usize..].split_at(key_bytes as usize);
        let flags = u32_at(&self.bytes, PAGE_HEADER + at * ELEMENT);
        Row { key, value: &rest[..value_bytes as usize], bucket: flags & BUCKET_ELEMENT != 0 }
    }

    /// Returns the id of the child page that element `at` points to. The page must be a branch.
    pub fn child(&self, at: usize) -> u64 {
        u64_at(&self.bytes, PAGE_HEADER + at * ELEMENT + 8)
    }

    /// Returns the position of the first element whose key is at least `key`, or the page's element count if there is
    /// none.
    pub fn lower_bound(&self, key: &[u8]) -> usize {
        let mut low = 0;
        let mut high = self.count;
        while low < high {
            let middle = low + (high - low) / 2;
            if self.key(middle) < key {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        low
    }

    /// Returns the position of the element in this branch page whose subtree would contain `key`.
    pub fn child_position(&self, key: &[u8]) -> usize {
        let at = self.lower_bound(key);
        if at < self.count && self.key(at) == key { at } else { at.saturating_sub(1) }
    }
}

/// The fields of a bbolt meta page that are needed to read the file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meta {
    pub page_bytes: u64,
    pub root: u64,
    /// The number of pages in the database (bbolt's high water mark).
    pub pages: u64,
    pub txid: u64,
}

impl Meta {
    const BYTES: usize = 64;

    /// Parses and validates a bbolt meta page. The error messages are the same as bbolt's.
    pub fn read(page: &[u8]) -> Result<Self, PageError> {
        let Some(meta) = page.get(PAGE_HEADER..PAGE_HEADER + Self::BYTES) else {
            return Err("invalid database");
        };
        if u32_at(meta, 0) != MAGIC {
            return Err("invalid database");
        }
        if u32_at(meta, 4) != VERSION {
            return Err("version mismatch");
        }
        if u64_at(meta, 56) != fnv1a(&meta[..56]) {
            return Err("checksum error");
        }
        let page_bytes = u32_at(meta, 8).into();
        if !(512..=1 << 26).contains(&page_bytes) {
            return Err("invalid database");
        }
        Ok(Self { page_bytes, root: u64_at(meta, 16), pages: u64_at(meta, 40), txid: u64_at(meta, 48) })
    }
}
