//! Reads and writes bbolt's file format, in which etcd stores its database: one B+ tree of pages for each bucket.
//! Backups, restores and the conversion of etcd's data directories build on it.
//!
//! ```text
//! page 0, 1   meta: magic, version, page size, root bucket, free list, high water mark, txid, FNV-1a checksum
//! any other   branch: keys with the pages below │ leaf: keys with their values │ free list
//!
//! page        id u64, kind u16, count u16, overflow u32, then `count` elements of 16 bytes, then keys and values
//! root bucket bucket names to the headers of their trees; a small bucket lies whole in its header (inline)
//! ```
//!
//! A page with large elements continues in the pages after it (`overflow`). Of the two meta pages, the one with the
//! higher txid is current.
//!
//! [`Writer`] writes a file sequentially, and [`Database`] reads any bbolt file. Neither needs more memory than a few
//! pages.

mod page;
mod reader;
mod writer;

pub use reader::Database;
pub use writer::Writer;

/// The page size in bytes of the bbolt files that Kontiki writes. Files that it reads may use another size.
const PAGE: usize = 4096;
const PAGE_HEADER: usize = 16;
const ELEMENT: usize = 16;
/// The size in bytes of a bucket header: the bucket's root page id (0 if the bucket is inline), and a sequence number
/// that etcd does not use.
const BUCKET_HEADER: usize = 16;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREELIST: u16 = 0x10;

/// The flag that marks a leaf element whose value is a bucket header.
const BUCKET_ELEMENT: u32 = 0x01;

/// Returns the 64-bit FNV-1a hash of `bytes`, which is the checksum of a meta page.
fn fnv1a(bytes: &[u8]) -> u64 {
    const OFFSET_BASIS: u64 = 0xcbf2_9ce4_8422_2325;
    const PRIME: u64 = 0x0000_0100_0000_01b3;
    let mut hash = OFFSET_BASIS;
    for &byte in bytes {
        hash = (hash ^ u64::from(byte)).wrapping_mul(PRIME);
    }
    hash
}
