//! Writes a bbolt file sequentially from sorted keys. Backups and exports use it to produce a database that etcd can
//! open. The file's layout is:
//!
//! ```text
//! page 0, 1   meta: magic, version, page size, root bucket, free list, high water mark, txid, FNV-1a checksum
//! page 2      free list, empty
//! page 3 ...  each bucket: its leaves in order, each branch after its children; its root is the last one
//! last        the leaf of the root bucket: bucket names to their roots
//! ```
//!
//! The file has no free pages, and each branch has at least two children. `tests/go/bbolt` checks it with the real
//! bbolt.

use std::io;

use super::{
    BRANCH, BUCKET_ELEMENT, ELEMENT, FREELIST, LEAF, MAGIC, META, PAGE, PAGE_HEADER, VERSION, fnv1a,
};
use crate::storage::DiskFile;

/// Writes one bbolt file. Buckets must come in the order of their names, and keys in ascending order.
pub struct Writer<F> {
    pages: Pages<F>,
    /// The name of the bucket being written, or `None` between buckets.
    bucket: Option<String>,
    leaf: Page,
    /// The unfinished branch pages of the current bucket, one for each level from the lowest up. Each lists the first
    /// key and page id of the children written so far.
    levels: Vec<Page>,
    roots: Vec<(String, u64)>,
}

/// Appends encoded pages to a bbolt file, and assigns their page ids.
struct Pages<F> {
    file: F,
    next: u64,
    /// Whether this is a dry run, which counts pages without writing them.
    is_dry: bool,
    buffer: Vec<u8>,
}

/// A bbolt leaf or branch page under construction, not yet encoded.
#[derive(Default)]
struct Page {
    elements: Vec<Element>,
    /// The keys and values of the page's elements, concatenated in order.
    data: Vec<u8>,
    bytes: usize,
}

#[derive(Default)]
struct Element {
    flags: u32,
    key_bytes: usize,
    value_bytes: usize,
    child: u64,
}

impl Page {
    fn push(&mut self, element: Element, key: &[u8], value: &[u8]) {
        self.bytes += ELEMENT + element.key_bytes + element.value_bytes;
        self.elements.push(element);
        self.data.extend_from_slice(key);
        self.data.extend_from_slice(value);
    }

    fn first_key(&self) -> &[u8] {
        match self.elements.first() {
            Some(first) => &self.data[..first.key_bytes],
            None => &[],
        }
    }

    fn clear(&mut self) {
        self.elements.clear();
        self.data.clear();
        self.bytes = 0;
    }

    /// If this branch exceeds one page, removes its last two children and returns them as a new branch. Otherwise
    /// returns `None`.
    ///
    /// bbolt panics when it rebalances below a branch with one child. So a branch with fewer than four children is not
    /// split, and overflows into the next page.
    fn split_branch(&mut self) -> Option<Self> {
        if PAGE_HEADER + self.bytes <= PAGE || self.elements.len() < 4 {
            return None;
        }
        let elements = self.elements.split_off(self.elements.len() - 2);
        let key_bytes = elements[0].key_bytes + elements[1].key_bytes;
        let data = self.data.split_off(self.data.len() - key_bytes);
        let bytes = 2 * ELEMENT + data.len();
        self.bytes -= bytes;
        Some(Self { elements, data, bytes })
    }

    /// Returns how many 4 KiB file pages this node occupies once encoded, including overflow pages.
    fn pages(&self) -> usize {
        (PAGE_HEADER + self.bytes).div_ceil(PAGE)
    }

    /// Returns whether this leaf should be finished before an element with the given key and value lengths is added. A
    /// leaf grows into overflow pages as long as more than an eighth of it would otherwise stay empty, because 4 KiB
    /// values in leaves of their own would double the file's size.
    fn ends_before(&self, key_bytes: usize, value_bytes: usize) -> bool {
        let capacity = (PAGE_HEADER + self.bytes).next_multiple_of(PAGE);
        let free_bytes = capacity - PAGE_HEADER - self.bytes;
        let fits = ELEMENT + key_bytes + value_bytes <= free_bytes;
        let is_nearly_full = free_bytes * 8 <= capacity;
        !fits && is_nearly_full
    }

    fn encode(&self, id: u64, flags: u16, out: &mut Vec<u8>) {
        out.clear();
        write_page_header(out, id, flags, self.elements.len() as u16, (self.pages() - 1) as u32);
        let mut data_offset = ELEMENT * self.elements.len();
        for (index, element) in self.elements.iter().enumerate() {
            // Positions are counted from the element's own start.
            let pos = (data_offset - ELEMENT * index) as u32;
            if flags == BRANCH {
                out.extend(pos.to_le_bytes());
                out.extend((element.key_bytes as u32).to_le_bytes());
                out.extend(element.child.to_le_bytes());
            } else {
                out.extend(element.flags.to_le_bytes());
                out.extend(pos.to_le_bytes());
                out.extend((element.key_bytes as u32).to_le_bytes());
                out.extend((element.value_bytes as u32).to_le_bytes());
            }
            data_offset += element.key_bytes + element.value_bytes;
        }
        out.extend_from_slice(&self.data);
        out.resize(self.pages() * PAGE, 0);
    }
}

impl<F: DiskFile> Pages<F> {
    /// Appends `page` to the file as the page type given by `flags`, and returns its page id.
    fn append(&mut self, page: &Page, flags: u16) -> io::Result<u64> {
        assert!(flags != BRANCH || page.elements.len() >= 2, "a branch page has fewer than two children");
        let id = self.next;
        if !self.is_dry {
            page.encode(id, flags, &mut self.buffer);
            self.file.write_at(id * PAGE as u64, &self.buffer)?;
        }
        self.next += page.pages() as u64;
        Ok(id)
    }

    /// Appends `page`, which is at tree `level` (0 for leaves), to the file and adds it to its parent branch in
    /// `levels`. Also writes the parent if that overflows.
    fn append_child(&mut self, page: &Page, level: usize, levels: &mut Vec<Page>) -> io::Result<()> {
        let child = self.append(page, if level == 0 { LEAF } else { BRANCH })?;
        let key = page.first_key();
        levels.resize_with(levels.len().max(level + 1), Page::default);
        let parent = &mut levels[level];
        parent.push(Element { key_bytes: key.len(), child, ..Element::default() }, key, &[]);

        let Some(last_children) = parent.split_branch() else { return Ok(()) };
        let full_parent = std::mem::replace(parent, last_children);
        self.append_child(&full_parent, level + 1, levels)
    }
}

fn write_page_header(out: &mut Vec<u8>, id: u64, flags: u16, count: u16, overflow: u32) {
    out.extend(id.to_le_bytes());
    out.extend(flags.to_le_bytes());
    out.extend(count.to_le_bytes());
    out.extend(overflow.to_le_bytes());
}

impl<F: DiskFile> Writer<F> {
    /// Creates a writer that builds a bbolt database in `file`, which must be empty.
    pub fn new(file: F) -> io::Result<Self> {
        let pages = Pages { file, next: 3, is_dry: false, buffer: Vec::new() };
        Ok(Self { pages, bucket: None, leaf: Page::default(), levels: Vec::new(), roots: Vec::new() })
    }

    /// Switches the writer to a dry run, which writes only the meta pages and the free list, and merely counts all
    /// other pages.
    pub(crate) fn dry(mut self) -> Self {
        self.pages.is_dry = true;
        self
    }

    /// Starts a new bucket. `name` must sort after the names of all earlier buckets.
    pub fn begin_bucket(&mut self, name: &str) {
        assert!(self.bucket.is_none(), "a bucket is still open");
        assert!(self.roots.last().is_none_or(|(last, _)| last.as_str() < name), "buckets are out of order");
        self.bucket = Some(name.to_owned());
    }

    /// Adds a key and its value to the current bucket. `key` must sort after all earlier keys in that bucket.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> io::Result<()> {
        assert!(self.bucket.is_some(), "put without an open bucket");
        // A page's element count has 16 bits, which is ample: a leaf's elements fill at most eight pages, plus the rest
        // of a large element's last page.
        if self.leaf.ends_before(key.len(), value.len()) {
            self.flush_leaf()?;
        }
        let element = Element { key_bytes: key.len(), value_bytes: value.len(), ..Element::default() };
        // A dry run encodes no leaf, so it needs only the length of the value.
        let value = if self.pages.is_dry { &[] } else { value };
        self.leaf.push(element, key, value);
        Ok(())
    }

    fn flush_leaf(&mut self) -> io::Result<()> {
        self.pages.append_child(&self.leaf, 0, &mut self.levels)?;
        self.leaf.clear();
        Ok(())
    }

    /// Finishes the current bucket by writing its last leaf and the remaining branch pages above it.
    pub fn end_bucket(&mut self) -> io::Result<()> {
        let name = self.bucket.take().expect("no bucket is open");
        self.flush_leaf()?;
        let mut levels = std::mem::take(&mut self.levels);
        let mut level = 0;
        // A split leaves two children, so only the highest level can have one.
        while levels[level].elements.len() > 1 {
            let branch = std::mem::take(&mut levels[level]);
            level += 1;
            self.pages.append_child(&branch, level, &mut levels)?;
        }
        self.roots.push((name, levels[level].elements[0].child));
        Ok(())
    }

    /// Completes the file by writing the root bucket, the free list and both meta pages. Syncs the file and returns its
    /// length in bytes.
    pub fn finish(mut self) -> io::Result<u64> {
        assert!(self.bucket.is_none(), "the last bucket is still open");
        let mut root = Page::default();
        for (name, page) in std::mem::take(&mut self.roots) {
            let mut header = page.to_le_bytes().to_vec();
            header.extend(0_u64.to_le_bytes());
            let element =
                Element { flags: BUCKET_ELEMENT, key_bytes: name.len(), value_bytes: header.len(), child: 0 };
            root.push(element, name.as_bytes(), &header);
        }
        let root = self.pages.append(&root, LEAF)?;

        let Pages { mut file, next, .. } = self.pages;
        let mut freelist = Vec::with_capacity(PAGE);
        write_page_header(&mut freelist, 2, FREELIST, 0, 0);
        freelist.resize(PAGE, 0);
        file.write_at(2 * PAGE as u64, &freelist)?;
        for txid in 0..2 {
            let meta = encode_meta_page(txid, root, next);
            file.write_at(txid * PAGE as u64, &meta)?;
        }
        file.sync()?;
        Ok(next * PAGE as u64)
    }
}

fn encode_meta_page(txid: u64, root: u64, high_water: u64) -> Vec<u8> {
    let mut meta = Vec::with_capacity(64);
    let flags = 0;
    let root_sequence = 0;
    let freelist_page = 2;
    for word in [MAGIC, VERSION, PAGE as u32, flags] {
        meta.extend(word.to_le_bytes());
    }
    for long in [root, root_sequence, freelist_page, high_water, txid] {
        meta.extend(long.to_le_bytes());
    }
    meta.extend(fnv1a(&meta).to_le_bytes());

    let mut page = Vec::with_capacity(PAGE);
    write_page_header(&mut page, txid, META, 0, 0);
    page.extend(meta);
    page.resize(PAGE, 0);
    page
}
