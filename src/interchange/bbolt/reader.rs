//! Reads a bbolt file in place, one page at a time, and exposes its buckets through the `Tables` trait, so that etcd's
//! database can be read like Kontiki's backend.
//!
//! The file may hold arbitrary bytes. Each page is validated when it is read, and keys must ascend across all leaves of
//! a bucket. A scan reads no more pages than the file has, so page references that form a cycle also result in an
//! error.

use std::{collections::BTreeMap, io};

use bytes::Bytes;

use super::{
    BUCKET_HEADER, PAGE,
    page::{Header, Meta, Page, PageError, Row, u64_at},
};
use crate::{
    error::Fault,
    storage::{DiskFile, SnapDb},
    table::{RowFn, Scan, Table, Tables},
};

/// The maximum depth of a bucket's B+ tree; a deeper tree is reported as corrupt. Real trees have fewer than ten
/// levels.
const DEPTH_MAX: usize = 64;

/// The maximum length in bytes of a key that bbolt can write.
const KEY_BYTES_MAX: usize = 32_768;

/// A bbolt database file, opened for reading. It implements [`Tables`] with one table for each of etcd's buckets; a
/// missing bucket reads as empty.
pub struct Database<F> {
    file: F,
    /// The name that identifies the database file in error messages.
    name: String,
    meta: Meta,
    buckets: BTreeMap<Vec<u8>, Tree>,
}

/// The root of a bucket's B+ tree: either the id of a page, or a leaf stored inline in the bucket header.
enum Tree {
    At(u64),
    Inline(Page),
}

impl<F: DiskFile> Database<F> {
    /// Opens `file` as a bbolt database. `name` identifies the file in error messages.
    ///
    /// # Errors
    /// [`Fault::Corrupt`] with bbolt's message (`invalid database`) if `file` is not a bbolt database.
    pub fn open(file: F, name: &str) -> Result<Self, Fault> {
        Self::open_with_prefix(file, name, "")
    }

    /// Opens a bbolt database like [`Self::open`], but prefixes `intro` to bbolt's error messages, which do not name
    /// the file.
    pub(crate) fn open_with_prefix(file: F, name: &str, intro: &str) -> Result<Self, Fault> {
        let meta = Self::read_meta(&file, name, intro)?;
        let mut database = Self { file, name: name.to_owned(), meta, buckets: BTreeMap::new() };
        database.find_buckets()?;
        Ok(database)
    }

    /// Rereads the meta pages to switch to the file's newest transaction, and returns whether the transaction changed.
    /// If it did, a running etcd may have overwritten pages that were read since the previous call.
    pub(crate) fn refresh(&mut self) -> Result<bool, Fault> {
        let meta = Self::read_meta(&self.file, &self.name, "")?;
        let changed = meta.txid != self.meta.txid;
        if changed {
            self.meta = meta;
            self.find_buckets()?;
        }
        Ok(changed)
    }

    /// Returns the newer of the file's valid meta pages, after checking that the file has all pages that it counts.
    fn read_meta(file: &F, name: &str, intro: &str) -> Result<Meta, Fault> {
        let cannot_read = |error| Fault::io(format!("read {name}"), error);
        let first = read_meta_at(file, 0).map_err(cannot_read)?;
        let second = match &first {
            Ok(meta) => read_meta_at(file, meta.page_bytes).map_err(cannot_read)?,
            // The page size is stored only in the meta pages, so try every size to locate the second one.
            Err(broken) => {
                let mut found = Err(*broken);
                for exponent in 10..25 {
                    let page_bytes = 1 << exponent;
                    let meta = read_meta_at(file, page_bytes).map_err(cannot_read)?;
                    if meta.is_ok_and(|meta| meta.page_bytes == page_bytes) {
                        found = meta;
                        break;
                    }
                }
                found
            }
        };
        let meta = match (first, second) {
            (Ok(first), Ok(second)) if second.txid > first.txid => second,
            (Ok(meta), _) | (Err(_), Ok(meta)) => meta,
            (Err(broken), Err(_)) => {
                SnapDb::refuse_placeholder(file, name)?;
                return Err(Fault::corrupt(format!("{intro}{broken}")));
            }
        };

        let length = file.len().map_err(cannot_read)?;
        let expected = meta.pages.saturating_mul(meta.page_bytes);
        if length < expected {
            return Err(Fault::corrupt(format!(
                "{name} is truncated: it has {length} bytes, expected {expected}"
            )));
        }
        Ok(meta)
    }

    fn find_buckets(&mut self) -> Result<(), Fault> {
        let mut buckets = BTreeMap::new();
        self.walk(&Tree::At(self.meta.root), b"", &mut |row| {
            let tree = parse_bucket(&row).map_err(|why| self.corruption_fault(bucket_text(row.key), why))?;
            buckets.insert(row.key.to_vec(), tree);
            Ok(Scan::Continue)
        })?;
        self.buckets = buckets;
        Ok(())
    }

    /// Returns the names of the database's buckets in ascending order.
    pub fn buckets(&self) -> impl Iterator<Item = &[u8]> {
        self.buckets.keys().map(Vec::as_slice)
    }

    /// The size of the database in bytes. The file may be larger.
    pub fn size(&self) -> u64 {
        self.meta.pages * self.meta.page_bytes
    }

    /// Returns a warning, with a remedy, if etcd would fail on this database even though Kontiki can read it, and
    /// `None` otherwise. Reads the whole file.
    pub fn warning_for_etcd(&self) -> Result<Option<String>, Fault> {
        for (name, tree) in &self.buckets {
            let file = &self.name;
            let bucket = bucket_text(name);
            let mut leaves = Leaves { database: self, path: Vec::new(), pages_left: self.meta.pages };
            let mut next = Some(leaves.seek(tree, b"")?);
            while let Some(leaf) = next {
                if leaves.path.iter().any(|(branch, _)| branch.count < 2) {
                    return Ok(Some(format!(
                        "{file} has a branch page with one child in {bucket}, which would crash etcd during \
                         compaction; Kontiki can use the file. For etcd, restore it and run `etcdutl defrag \
                         --data-dir DIR` before the first start, both with etcd's own etcdutl"
                    )));
                }
                if (0..leaf.count).any(|at| leaf.key(at).len() > KEY_BYTES_MAX) {
                    return Ok(Some(format!(
                        "{file} has a name of more than {KEY_BYTES_MAX} bytes in {bucket}, which etcd can neither \
                         change nor defragment; Kontiki can use the file. For etcd, delete that user or role and save \
                         a new snapshot"
                    )));
                }
                next = leaves.next()?;
            }
        }
        Ok(None)
    }

    /// Calls `row` with each key and value in `bucket`, in key order from `start`, until `row` returns `Scan::Stop`.
    pub fn rows(&self, bucket: &[u8], start: &[u8], row: &mut RowFn<'_>) -> Result<(), Fault> {
        let Some(tree) = self.buckets.get(bucket) else { return Ok(()) };
        self.walk(tree, start, &mut |found| {
            if found.bucket {
                return Err(
                    self.corruption_fault(bucket_text(bucket), "nested bucket, which etcd never creates")
                );
            }
            row(found.key, found.value)
        })
    }

    fn walk(
        &self,
        tree: &Tree,
        start: &[u8],
        row: &mut dyn FnMut(Row<'_>) -> Result<Scan, Fault>,
    ) -> Result<(), Fault> {
        let mut leaves = Leaves { database: self, path: Vec::new(), pages_left: self.meta.pages };
        let mut next = Some(leaves.seek(tree, start)?);
        let mut last_key: Option<Vec<u8>> = None;
        while let Some(leaf) = next {
            let first = leaf.lower_bound(start);
            for at in first..leaf.count {
                let found = leaf.row(at);
                let previous_key = if at > first { Some(leaf.key(at - 1)) } else { last_key.as_deref() };
                if previous_key.is_some_and(|previous| previous >= found.key) {
                    return Err(
                        self.corruption_fault(format!("the key {:02x?}", found.key), "keys are out of order")
                    );
                }
                if row(found)? == Scan::Stop {
                    return Ok(());
                }
            }
            if leaf.count > first {
                last_key = Some(leaf.key(leaf.count - 1).to_vec());
            }
            next = leaves.next()?;
        }
        Ok(())
    }

    /// Reads and validates the page `id`, including its overflow pages.
    fn read_page(&self, id: u64) -> Result<Page, Fault> {
        // Pages 0 and 1 are the meta pages.
        if id < 2 || id >= self.meta.pages {
            return Err(self.corrupt_page_fault(id, "page ID is out of range"));
        }

        let mut bytes = Vec::new();
        self.read_page_up_to(id, self.meta.page_bytes, &mut bytes)?;
        let header = Header::read(&bytes).map_err(|why| self.corrupt_page_fault(id, why))?;
        if header.id != id {
            return Err(self.corrupt_page_fault(id, "page ID mismatch"));
        }
        if header.overflow > 0 {
            if header.overflow >= self.meta.pages - id {
                return Err(self.corrupt_page_fault(id, "page extends past the end of the file"));
            }
            let length = (1 + header.overflow) * self.meta.page_bytes;
            self.read_page_up_to(id, length, &mut bytes)?;
        }
        Page::new(bytes.into()).map_err(|why| self.corrupt_page_fault(id, why))
    }

    /// Extends `bytes`, which holds the start of the page `id`, to the first `length` bytes of that page.
    fn read_page_up_to(&self, id: u64, length: u64, bytes: &mut Vec<u8>) -> Result<(), Fault> {
        let from = bytes.len();
        bytes.resize(length as usize, 0);
        let offset = id * self.meta.page_bytes + from as u64;
        match self.file.read_at(offset, &mut bytes[from..]) {
            Ok(read) if from + read == bytes.len() => Ok(()),
            Ok(_) => Err(self.corrupt_page_fault(id, "page is past the end of the file")),
            Err(error) => Err(Fault::io(format!("read {}", self.name), error)),
        }
    }

    fn corrupt_page_fault(&self, id: u64, why: PageError) -> Fault {
        self.corruption_fault(format!("page {id}"), why)
    }

    fn corruption_fault(&self, location: String, why: PageError) -> Fault {
        Fault::corrupt(format!("{} is corrupt at {location}: {why}", self.name))
    }
}

/// Reads the meta page at `offset`. The inner error says why the bytes there are not a valid meta page.
fn read_meta_at(file: &impl DiskFile, offset: u64) -> io::Result<Result<Meta, PageError>> {
    let mut bytes = vec![0; PAGE];
    let length = file.read_at(offset, &mut bytes)?;
    Ok(Meta::read(&bytes[..length]))
}

fn bucket_text(name: &[u8]) -> String {
    format!("the bucket {:?}", String::from_utf8_lossy(name))
}

/// Parses an element of the root bucket as a bucket header, and returns the root of that bucket's tree.
fn parse_bucket(row: &Row<'_>) -> Result<Tree, PageError> {
    if !row.bucket || row.value.len() < BUCKET_HEADER {
        return Err("not a bucket");
    }
    match u64_at(row.value, 0) {
        0 => {
            let page = Page::new(Bytes::copy_from_slice(&row.value[BUCKET_HEADER..]))?;
            if page.leaf { Ok(Tree::Inline(page)) } else { Err("inline page is not a leaf") }
        }
        root => Ok(Tree::At(root)),
    }
}

/// A cursor that visits the leaf pages of a bucket's B+ tree in key order.
struct Leaves<'d, F> {
    database: &'d Database<F>,
    /// The branch pages from the root down to the current leaf, each with the position of the child that was followed.
    path: Vec<(Page, usize)>,
    /// How many more pages this scan may read. A valid tree contains each page once, so reaching zero indicates a
    /// cycle.
    pages_left: u64,
}

impl<F: DiskFile> Leaves<'_, F> {
    /// Positions the cursor at the leaf of `tree` that contains `key`, or would contain it, and returns that leaf.
    fn seek(&mut self, tree: &Tree, key: &[u8]) -> Result<Page, Fault> {
        match tree {
            Tree::At(root) => self.descend(*root, key),
            Tree::Inline(page) => Ok(page.clone()),
        }
    }

    fn descend(&mut self, mut id: u64, key: &[u8]) -> Result<Page, Fault> {
        loop {
            if self.pages_left == 0 || self.path.len() == DEPTH_MAX {
                return Err(self.database.corrupt_page_fault(id, "page references form a cycle"));
            }
            self.pages_left -= 1;
            let page = self.database.read_page(id)?;
            if page.leaf {
                return Ok(page);
            }
            let at = page.child_position(key);
            id = page.child(at);
            self.path.push((page, at));
        }
    }

    fn next(&mut self) -> Result<Option<Page>, Fault> {
        while let Some((branch, at)) = self.path.last_mut() {
            *at += 1;
            if *at < branch.count {
                let id = branch.child(*at);
                return self.descend(id, b"").map(Some);
            }
            self.path.pop();
        }
        Ok(None)
    }
}

impl<F: DiskFile> Tables for Database<F> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let mut value = None;
        self.rows(table.name().as_bytes(), key, &mut |found, bytes| {
            if found == key {
                value = Some(Bytes::copy_from_slice(bytes));
            }
            Ok(Scan::Stop)
        })?;
        Ok(value)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.rows(table.name().as_bytes(), start, &mut |key, value| {
            if end.is_some_and(|end| key >= end) { Ok(Scan::Stop) } else { row(key, value) }
        })
    }
}
