//! Where an archive is kept: a directory, a bucket, or the simulator's memory.

use std::{future::Future, io, ops::Range, pin::Pin};

use bytes::Bytes;

/// A call of a store. It may take any time, and be dropped. One that fails or is dropped may still take effect. The text
/// of an error goes to the log, so it must have no credentials.
pub type Call<'a, T> = Pin<Box<dyn Future<Output = io::Result<T>> + Send + 'a>>;

/// How many names are asked for at a time; S3 returns no more in one response.
pub(crate) const PAGE_MAX: usize = 1000;

/// An object in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Listed {
    /// Its whole name.
    pub name: String,
    /// Its length.
    pub bytes: u64,
}

/// Immutable objects by name. A name is relative to the archive's root, and has parts that are separated by `/`. An
/// object is visible only when it is complete and durable.
pub trait ArchiveStore: Send + Sync + 'static {
    /// The first `limit` objects at any depth below `dir` whose whole names are greater than `after`, in ascending order.
    /// Fewer only if there are no more. `dir` is empty for the root, and has no `/` at its end; a missing one is empty.
    ///
    /// Members call this every few seconds with an `after` near the end, so it should not visit what is before that.
    fn list<'a>(&'a self, dir: &'a str, after: &'a str, limit: usize) -> Call<'a, Vec<Listed>>;

    /// A whole object. [`io::ErrorKind::NotFound`] if there is none.
    fn get<'a>(&'a self, name: &'a str) -> Call<'a, Bytes>;

    /// A part of an object. The range is not empty, and within the length that a listing gave.
    fn get_range<'a>(&'a self, name: &'a str, range: Range<u64>) -> Call<'a, Bytes>;

    /// Creates an object, which may be empty. [`io::ErrorKind::AlreadyExists`] if the name is taken.
    fn put_new<'a>(&'a self, name: &'a str, bytes: Bytes) -> Call<'a, ()>;

    /// Begins a large object. The caller has a name that nobody else uses.
    fn upload<'a>(&'a self, name: &'a str) -> Call<'a, Box<dyn Upload>>;

    /// Removes an object. A missing one is no error.
    fn delete<'a>(&'a self, name: &'a str) -> Call<'a, ()>;
}

/// A large object that is being written.
pub trait Upload: Send {
    /// Appends a piece of any size. It waits while too much is in flight.
    fn write(&mut self, piece: Bytes) -> Call<'_, ()>;

    /// Makes the object visible.
    fn finish(self: Box<Self>) -> Call<'static, ()>;

    /// Discards what was written.
    fn abort(self: Box<Self>) -> Call<'static, ()>;
}
