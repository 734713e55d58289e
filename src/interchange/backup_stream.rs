//! Streams a consistent view of the backend as an etcd (bbolt) database, one chunk at a time on demand. The server's
//! backups use it, because it needs no disk space and little memory.
//!
//! A bbolt file begins with values that are known only once it is complete: its length and its root page. So a first
//! pass counts the pages from the lengths of the rows. The lengths come from the key index if it has them, and
//! otherwise from reading all rows.

use std::{io, sync::Arc};

use bytes::Bytes;

use super::{BackupRows, bbolt::Writer, write_error};
use crate::{
    error::Fault,
    mvcc::Store,
    storage::DiskFile,
    sync::{Mutex, MutexGuard, lock},
    table::{OneMoment, Scan, Table, Tables},
};

/// The size in bytes of the first three pages of a bbolt file (two meta pages and the free list), which a [`Writer`]
/// writes last.
const OPENING_BYTES: u64 = 3 * 4096;

/// The largest chunk size, in bytes, for which a backup stream preallocates its buffer. The buffer of a larger chunk
/// grows as it is filled.
const RESERVED_BYTES_MAX: usize = 4 << 20;

/// A view of the backend, with the precomputed first pages and length of the etcd database file made from it. Any
/// number of backup streams ([`BackupStream`]) can share one `Plan`.
pub struct Plan<V> {
    view: V,
    opening: Bytes,
    bytes: u64,
}

impl<V: OneMoment> Plan<V> {
    /// Computes the first pages and the length of the database file by reading every row of `view` once.
    pub fn new(view: V) -> Result<Self, Fault> {
        let Layout { opening, bytes } = measure(&view)?;
        Ok(Self { view, opening, bytes })
    }

    /// Like [`Plan::new`], but faster for a `view` of the backend of `store`: it takes the row lengths from the key
    /// index, and reads only the largest revisions. During a compaction it reads all rows.
    pub(crate) fn of_store(view: V, store: &Store<impl Tables>) -> Result<Self, Fault> {
        let Layout { opening, bytes } = match store.blank_view(&view)? {
            Some(blank) => measure(&blank)?,
            None => measure(&view)?,
        };
        Ok(Self { view, opening, bytes })
    }

    /// Returns the length in bytes of the database file that will be streamed.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// What a stream must know about its bbolt file before it sends the first chunk.
struct Layout {
    /// The first three pages of the file.
    opening: Bytes,
    /// The length of the file.
    bytes: u64,
}

/// Returns the layout of the bbolt file that would hold the rows of `tables`, without writing the file.
fn measure(tables: &impl Tables) -> Result<Layout, Fault> {
    let out = PageSink::default();
    let mut writer = Writer::new(out.clone()).map_err(create_error)?.dry();
    RowCursor::default().put(tables, &mut writer, &mut || false)?;
    let bytes = writer.finish().map_err(create_error)?;
    let opening = std::mem::take(&mut out.lock().opening);
    Ok(Layout { opening: opening.into(), bytes })
}

fn create_error(error: io::Error) -> Fault {
    Fault::io("create a backup", error)
}

/// A stream that produces an etcd database file from a view of the backend, chunk by chunk from start to end.
pub struct BackupStream<V> {
    plan: Arc<Plan<V>>,
    pages: Box<Reader>,
    begun: bool,
}

impl<V: OneMoment> BackupStream<V> {
    /// Creates a stream positioned at the start of the database file that `plan` describes.
    pub fn new(plan: Arc<Plan<V>>) -> Self {
        Self { plan, pages: Box::new(Reader::new()), begun: false }
    }

    /// Returns the total length in bytes of the database file being streamed.
    pub fn bytes(&self) -> u64 {
        self.plan.bytes()
    }

    /// Returns the next chunk of the database file, of roughly `bytes_max` bytes, or `None` at the end of the file.
    pub fn next_chunk(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Fault> {
        if !self.begun {
            self.begun = true;
            return Ok(Some(self.plan.opening.clone()));
        }
        if self.pages.has_ended() {
            return Ok(None);
        }

        let chunk = self.pages.read(&self.plan.view, bytes_max)?;
        // A client treats the file as complete once it has the announced length, so check before sending the last
        // chunk.
        let is_last = self.pages.has_ended() || self.pages.bytes() >= self.plan.bytes;
        if is_last && !self.matches_plan() {
            return Err(Fault::corrupt(
                "the backend's rows have other lengths than the key index or an earlier read has found: this machine's \
                 disk or memory is faulty",
            ));
        }
        Ok(Some(chunk))
    }

    /// Returns whether the file produced so far has the length and the first pages that were announced.
    fn matches_plan(&self) -> bool {
        self.pages.bytes() == self.plan.bytes && self.pages.first_pages() == self.plan.opening
    }
}

/// Encodes backend rows as bbolt pages, and returns them in chunks of a requested size.
struct Reader {
    out: PageSink,
    /// The bbolt writer that encodes the rows, or `None` once the whole file has been produced.
    writer: Option<Writer<PageSink>>,
    rows: RowCursor,
}

impl Reader {
    fn new() -> Self {
        let out = PageSink::default();
        let writer = Writer::new(out.clone()).expect("failed to create the bbolt writer");
        Self { writer: Some(writer), out, rows: RowCursor::default() }
    }

    fn has_ended(&self) -> bool {
        self.writer.is_none()
    }

    fn read(&mut self, view: &impl Tables, bytes_max: usize) -> Result<Bytes, Fault> {
        if let Some(mut writer) = self.writer.take() {
            let out = &self.out;
            // Reserve an eighth more, for the page that crosses the limit.
            out.lock().pages.reserve(bytes_max.min(RESERVED_BYTES_MAX) / 8 * 9);
            let rows_remain =
                self.rows.put(view, &mut writer, &mut || out.lock().pages.len() >= bytes_max)?;
            if rows_remain {
                self.writer = Some(writer);
            } else {
                writer.finish().map_err(create_error)?;
            }
        }
        Ok(std::mem::take(&mut self.out.lock().pages).into())
    }

    /// Returns the length of the file so far.
    fn bytes(&self) -> u64 {
        OPENING_BYTES + self.out.lock().body_bytes
    }

    /// Returns the first three pages of the file, which are written last.
    fn first_pages(&self) -> Bytes {
        Bytes::copy_from_slice(&self.out.lock().opening)
    }
}

/// An in-memory `DiskFile` that collects the output of a bbolt [`Writer`] for streaming. Pages must arrive in order,
/// except the first three, which are written last.
#[derive(Clone, Default)]
struct PageSink(Arc<Mutex<Written>>);

#[derive(Default)]
struct Written {
    opening: Vec<u8>,
    /// The bbolt pages that have been written but not yet returned in a chunk.
    pages: Vec<u8>,
    /// The total bytes written after the first three pages of the file, including those already returned.
    body_bytes: u64,
}

impl PageSink {
    fn lock(&self) -> MutexGuard<'_, Written> {
        lock(&self.0)
    }
}

impl DiskFile for PageSink {
    fn len(&self) -> io::Result<u64> {
        Ok(OPENING_BYTES + self.lock().body_bytes)
    }

    fn read_at(&self, _: u64, _: &mut [u8]) -> io::Result<usize> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn write_at(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let written = &mut *self.lock();
        if offset < OPENING_BYTES {
            let at = offset as usize;
            written.opening.resize(OPENING_BYTES as usize, 0);
            written.opening[at..at + bytes.len()].copy_from_slice(bytes);
            return Ok(());
        }
        assert!(offset == OPENING_BYTES + written.body_bytes, "bbolt pages written out of order");
        written.body_bytes += bytes.len() as u64;
        written.pages.extend_from_slice(bytes);
        Ok(())
    }

    fn set_len(&mut self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn allocate(&mut self, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn sync(&mut self) -> io::Result<()> {
        Ok(())
    }

    fn try_lock(&mut self) -> io::Result<bool> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// A cursor over all backend tables, which lets the copy of their rows into a bbolt file pause and resume.
#[derive(Default)]
pub(super) struct RowCursor {
    /// The position in [`Table::ALL`] of the table being copied. `begun` says whether its bucket has been started.
    table: usize,
    begun: bool,
    /// The key in the current table at which the copy resumes.
    next: Vec<u8>,
}

impl RowCursor {
    /// Copies the [`BackupRows`] of `view` to `writer` until `should_pause` returns true, and returns whether rows
    /// remain.
    pub(super) fn put<F: DiskFile>(
        &mut self,
        view: &impl Tables,
        writer: &mut Writer<F>,
        should_pause: &mut dyn FnMut() -> bool,
    ) -> Result<bool, Fault> {
        while let Some(table) = Table::ALL.get(self.table).copied() {
            if !self.begun {
                self.begun = true;
                writer.begin_bucket(table.name());
            }
            let mut resume_at = None;
            BackupRows(view).scan(table, &self.next, None, &mut |key, value| {
                if should_pause() {
                    resume_at = Some(key.to_vec());
                    return Ok(Scan::Stop);
                }
                writer.put(key, value).map_err(write_error)?;
                Ok(Scan::Continue)
            })?;
            if let Some(key) = resume_at {
                self.next = key;
                return Ok(true);
            }
            writer.end_bucket().map_err(write_error)?;
            *self = Self { table: self.table + 1, ..Self::default() };
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use super::*;
    use crate::{
        interchange::write_database,
        storage::{Backend, Disk, MemBackend, MemDisk, OpenMode},
        table::Batch,
    };

    #[test]
    fn streamed_chunks_equal_the_written_file_at_any_chunk_size() {
        let backend = MemBackend::new();
        let mut batch = Batch::default();
        for n in 0..300_u32 {
            batch.put(Table::Rev, n.to_be_bytes().to_vec(), vec![n as u8; 10 + n as usize * 40]);
        }
        batch.put(Table::Meta, "kontiki_own", "stays");
        batch.put(Table::Meta, "term", "1");
        backend.write(batch).expect("memory has no faults");
        let disk = MemDisk::new();
        let path = Path::new("/file");
        let file = disk.open(path, OpenMode::Truncate).expect("no fault");
        let bytes = write_database(file, &backend).expect("no fault");
        let whole = disk.contents(path).expect("no fault");

        let plan = Arc::new(Plan::new(backend.snapshot().expect("no fault")).expect("no fault"));
        backend.clear().expect("memory has no faults");
        for bytes_max in [1, 5_000, 1 << 20, usize::MAX] {
            let mut stream = BackupStream::new(plan.clone());
            let mut chunks = Vec::new();
            while let Some(chunk) = stream.next_chunk(bytes_max).expect("no fault") {
                chunks.extend_from_slice(&chunk);
            }
            assert_eq!((stream.bytes(), chunks.len() as u64), (bytes, bytes));
            assert!(chunks == whole, "{bytes_max}");
        }
    }
}
