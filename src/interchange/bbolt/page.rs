//! One page in memory. When it is read, it is checked once that all its elements are inside it.

use bytes::Bytes;

use super::{BRANCH, BUCKET_ELEMENT, ELEMENT, LEAF, MAGIC, PAGE_HEADER, VERSION, fnv1a};

/// What is wrong with a page.
pub(super) type Broken = &'static str;

/// A little endian number at `at`. The caller has checked that it is inside `bytes`.
fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

/// The head of a page.
pub(super) struct Header {
    pub id: u64,
    kind: u16,
    count: usize,
    /// How many of the pages after it belong to it.
    pub overflow: u64,
}

impl Header {
    /// Reads the first [`PAGE_HEADER`] bytes.
    pub fn read(bytes: &[u8]) -> Result<Self, Broken> {
        if bytes.len() < PAGE_HEADER {
            return Err("page is truncated");
        }
        let kinds = u32_at(bytes, 8);
        Ok(Self {
            id: u64_at(bytes, 0),
            kind: kinds as u16,
            count: (kinds >> 16) as usize,
            overflow: u32_at(bytes, 12).into(),
        })
    }
}

/// A complete leaf or branch.
#[derive(Clone, Debug)]
pub(super) struct Page {
    bytes: Bytes,
    pub leaf: bool,
    pub count: usize,
}

/// A leaf's element.
pub(super) struct Row<'p> {
    pub key: &'p [u8],
    pub value: &'p [u8],
    /// Whether the value is the header of a bucket.
    pub bucket: bool,
}

impl Page {
    /// Takes a page's bytes, with its header, and checks that all elements are inside.
    pub fn new(bytes: Bytes) -> Result<Self, Broken> {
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
            let (place, key, value) = page.extent(at);
            if place + key + value > page.bytes.len() as u64 {
                return Err("an element extends past the end of the page");
            }
        }
        Ok(page)
    }

    /// Where an element's key is in the page, the key's length, and the length of the value after it.
    fn extent(&self, at: usize) -> (u64, u64, u64) {
        let element = PAGE_HEADER + at * ELEMENT;
        let number = |field: usize| u64::from(u32_at(&self.bytes, element + 4 * field));
        match self.leaf {
            true => (element as u64 + number(1), number(2), number(3)),
            false => (element as u64 + number(0), number(1), 0),
        }
    }

    pub fn key(&self, at: usize) -> &[u8] {
        let (place, key, _) = self.extent(at);
        &self.bytes[place as usize..][..key as usize]
    }

    /// An element of a leaf.
    pub fn row(&self, at: usize) -> Row<'_> {
        let (place, key, value) = self.extent(at);
        let (key, rest) = self.bytes[place as usize..].split_at(key as usize);
        let flags = u32_at(&self.bytes, PAGE_HEADER + at * ELEMENT);
        Row { key, value: &rest[..value as usize], bucket: flags & BUCKET_ELEMENT != 0 }
    }

    /// The page below an element of a branch.
    pub fn child(&self, at: usize) -> u64 {
        u64_at(&self.bytes, PAGE_HEADER + at * ELEMENT + 8)
    }

    /// The first element whose key is not below `key`; `count` if there is none.
    pub fn lower_bound(&self, key: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.count);
        while low < high {
            let middle = low + (high - low) / 2;
            if self.key(middle) < key { low = middle + 1 } else { high = middle }
        }
        low
    }

    /// The element of a branch that leads to `key`, if the tree has that key.
    pub fn towards(&self, key: &[u8]) -> usize {
        let at = self.lower_bound(key);
        if at < self.count && self.key(at) == key { at } else { at.saturating_sub(1) }
    }
}

/// The contents of a meta page.
#[derive(Clone, Copy, Debug)]
pub(super) struct Meta {
    pub page_bytes: u64,
    pub root: u64,
    /// How many pages there are.
    pub pages: u64,
    pub txid: u64,
}

impl Meta {
    const BYTES: usize = 64;

    /// Reads a meta page. The errors have bbolt's texts.
    pub fn read(page: &[u8]) -> Result<Self, Broken> {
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
