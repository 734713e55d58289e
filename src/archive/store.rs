//! Defines `ArchiveStore`, the object-store interface through which an archive is read and written. It is implemented
//! for directories, for cloud buckets, and in memory for tests and the simulator.

use std::{future::Future, io, ops::Range, pin::Pin};

use bytes::Bytes;

/// The future of one operation on an archive store. It may take arbitrarily long, and the caller may drop it. An
/// operation that fails or is dropped may still take effect. Error messages are logged, so they must not contain
/// credentials.
pub type Call<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// The number of object names requested in one listing call. S3 returns no more than this in one response.
pub(crate) const PAGE_MAX: usize = 1000;

/// The name and size of one object, as returned by a listing of an archive store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// The full name of the object, relative to the root of the archive.
    pub name: String,
    /// The size of the object in bytes.
    pub bytes: u64,
}

/// A store of named, immutable objects that holds a backup archive. A name is relative to the archive's root, and its
/// parts are separated by `/`. An object is visible only when it is complete and durable.
pub trait ArchiveStore: Send + Sync + 'static {
    /// Lists the first `limit` objects, at any depth below `dir`, whose full names sort after `after`, in ascending
    /// order. Returns fewer only if there are no more. `dir` is empty for the root and has no trailing `/`; a missing
    /// directory lists as empty.
    ///
    /// Members call this every few seconds with an `after` near the end, so an implementation should not visit the
    /// objects before `after`.
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>>;

    /// Reads a whole object. Fails with [`io::ErrorKind::NotFound`] if it does not exist.
    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes>;

    /// Reads a byte range of an object. The caller passes a non-empty range within the size that a listing reported.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes>;

    /// Creates an object, which may be empty. Fails with [`io::ErrorKind::AlreadyExists`] if an object of that name
    /// exists.
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()>;

    /// Starts a streaming upload of a large object. The caller must choose a name that no other writer uses.
    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>>;

    /// Removes an object. Succeeds if the object does not exist.
    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()>;
}

/// A streaming upload of a large object to an archive store. The object becomes visible only with `finish`.
pub trait Upload: Send {
    /// Appends a chunk of any size to the object. Waits while too much data is in flight.
    fn write(&mut self, chunk: Bytes) -> Call<'_, ()>;

    /// Completes the upload, and makes the object visible in the store.
    fn finish(self: Box<Self>) -> Call<'static, ()>;

    /// Cancels the upload, and discards the data written so far.
    fn abort(self: Box<Self>) -> Call<'static, ()>;
}
