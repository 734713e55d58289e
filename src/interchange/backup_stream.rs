//! etcd's database at one moment, made piece by piece as it is asked for. It takes no space on the disk, and little
//! memory.
//!
//! A bbolt file begins with facts that are known only at its end: its length, and where its root is. So its pages
//! are counted first, with the lengths of the rows: from the key index if that has them, or else by reading all rows.

use std::{io, sync::Arc};

use bytes::Bytes;

use super::{ForEtcd, OWN_META_PREFIX, bbolt::Writer};
use crate::{
    error::Fault,
    mvcc::Store,
    storage::DiskFile,
    sync::{Mutex, MutexGuard, lock},
    table::{OneMoment, Scan, Table, Tables},
};

/// The first pages of the file, which a [`Writer`] writes last: two metas and the free list.
const OPENING_BYTES: u64 = 3 * 4096;

/// A larger piece grows as it is filled.
const RESERVED_BYTES_MAX: usize = 4 << 20;

/// The first pages and the length of a database file. Any number of [`Sweep`]s can use it.
pub struct Plan<V> {
    view: V,
    opening: Bytes,
    bytes: u64,
}

impl<V: OneMoment> Plan<V> {
    /// Reads all tables once.
    pub fn new(view: V) -> Result<Self, Fault> {
        let (opening, bytes) = measure(&view)?;
        Ok(Self { view, opening, bytes })
    }

    /// Like [`Plan::new`], for a `view` of the tables of `store`. Outside compactions it reads only the largest revisions.
    pub(crate) fn of_store(view: V, store: &Store<impl Tables>) -> Result<Self, Fault> {
        let (opening, bytes) = match store.blank(&view)? {
            Some(blank) => measure(&blank)?,
            None => measure(&view)?,
        };
        Ok(Self { view, opening, bytes })
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }
}

/// The first pages and the length of the file that has the rows of `tables`.
fn measure(tables: &impl Tables) -> Result<(Bytes, u64), Fault> {
    let (out, fault) = (Out::default(), |error| Fault::io("create a backup", error));
    let mut writer = Writer::new(out.clone()).map_err(fault)?.dry();
    Rows::default().put(tables, &mut writer, &mut || false)?;
    let bytes = writer.finish().map_err(fault)?;
    Ok((std::mem::take(&mut out.lock().opening).into(), bytes))
}

/// Makes the database file once, piece by piece.
pub struct Sweep<V> {
    plan: Arc<Plan<V>>,
    pages: Box<Reader>,
    begun: bool,
}

impl<V: OneMoment> Sweep<V> {
    /// Begins at the start of the file.
    pub fn new(plan: Arc<Plan<V>>) -> Self {
        Self { plan, pages: Box::new(Reader::new()), begun: false }
    }

    /// The length of the file.
    pub fn bytes(&self) -> u64 {
        self.plan.bytes()
    }

    /// The next piece of about `bytes_max` bytes; None at the end.
    pub fn next_piece(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Fault> {
        if !std::mem::replace(&mut self.begun, true) {
            return Ok(Some(self.plan.opening.clone()));
        }
        if self.pages.ended() {
            return Ok(None);
        }
        let piece = self.pages.read(&self.plan.view, bytes_max)?;
        // A client takes the planned length for the end, so that must not be reached early.
        let is_last = self.pages.ended() || self.pages.sum().1 >= self.plan.bytes;
        if is_last && self.pages.sum() != (self.plan.opening.clone(), self.plan.bytes) {
            return Err(Fault::corrupt(
                "the backend's rows have other lengths than the key index or an earlier read has found: this machine's \
                 disk or memory is faulty",
            ));
        }
        Ok(Some(piece))
    }
}

/// Makes pages from tables, in pieces of the size that is asked for.
struct Reader {
    out: Out,
    /// None at the end.
    writer: Option<Writer<Out>>,
    rows: Rows,
}

impl Reader {
    fn new() -> Self {
        let out = Out::default();
        let writer = Writer::new(out.clone()).expect("failed to create the bbolt writer");
        Self { writer: Some(writer), out, rows: Rows::default() }
    }

    fn ended(&self) -> bool {
        self.writer.is_none()
    }

    fn read(&mut self, view: &impl Tables, bytes_max: usize) -> Result<Bytes, Fault> {
        if let Some(mut writer) = self.writer.take() {
            let out = &self.out;
            // With room for the page that crosses the limit.
            out.lock().pages.reserve(bytes_max.min(RESERVED_BYTES_MAX) / 8 * 9);
            let more = self.rows.put(view, &mut writer, &mut || out.lock().pages.len() >= bytes_max)?;
            if more {
                self.writer = Some(writer);
            } else {
                writer.finish().map_err(|error| Fault::io("create a backup", error))?;
            }
        }
        Ok(std::mem::take(&mut self.out.lock().pages).into())
    }

    fn sum(&self) -> (Bytes, u64) {
        let out = self.out.lock();
        (Bytes::copy_from_slice(&out.opening), OPENING_BYTES + out.taken)
    }
}

/// The file that a [`Writer`] writes to. It collects the pages in order, except the first ones, which are written last.
#[derive(Clone, Default)]
struct Out(Arc<Mutex<Written>>);

#[derive(Default)]
struct Written {
    opening: Vec<u8>,
    /// Pages that have not been returned yet.
    pages: Vec<u8>,
    /// Bytes of all pages after the opening.
    taken: u64,
}

impl Out {
    fn lock(&self) -> MutexGuard<'_, Written> {
        lock(&self.0)
    }
}

impl DiskFile for Out {
    fn len(&self) -> io::Result<u64> {
        Ok(OPENING_BYTES + self.lock().taken)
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
        assert!(offset == OPENING_BYTES + written.taken, "bbolt pages written out of order");
        written.taken += bytes.len() as u64;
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

/// How far the tables have been written to a database.
#[derive(Default)]
pub(super) struct Rows {
    /// A place in [`Table::ALL`], and whether its bucket has been begun.
    table: usize,
    begun: bool,
    /// The key to go on with.
    next: Vec<u8>,
}

impl Rows {
    /// Writes rows until `enough` returns true. Returns whether there are more. Any database may end up at
    /// etcd, so none has lease checkpoints.
    pub(super) fn put<F: DiskFile>(
        &mut self,
        view: &impl Tables,
        writer: &mut Writer<F>,
        enough: &mut dyn FnMut() -> bool,
    ) -> Result<bool, Fault> {
        let fault = |error: io::Error| Fault::io("write the backup", error);
        while let Some(table) = Table::ALL.get(self.table).copied() {
            if !std::mem::replace(&mut self.begun, true) {
                writer.begin_bucket(table.name());
            }
            let mut rest = None;
            ForEtcd(view).scan(table, &self.next, None, &mut |key, value| {
                if enough() {
                    rest = Some(key.to_vec());
                    return Ok(Scan::Stop);
                }
                if table == Table::Meta && key.starts_with(OWN_META_PREFIX) {
                    return Ok(Scan::Continue);
                }
                writer.put(key, value).map_err(fault)?;
                Ok(Scan::Continue)
            })?;
            if let Some(rest) = rest {
                self.next = rest;
                return Ok(true);
            }
            writer.end_bucket().map_err(fault)?;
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
    fn the_pieces_are_the_file_however_large_they_are() {
        let backend = MemBackend::new();
        let mut batch = Batch::default();
        for n in 0..300_u32 {
            batch.put(Table::Rev, n.to_be_bytes().to_vec(), vec![n as u8; 10 + n as usize * 40]);
        }
        batch.put(Table::Meta, "kontiki_own", "stays");
        batch.put(Table::Meta, "term", "1");
        backend.write(batch).expect("memory has no faults");
        let (disk, path) = (MemDisk::new(), Path::new("/file"));
        let file = disk.open(path, OpenMode::Truncate).expect("no fault");
        let bytes = write_database(file, &backend).expect("no fault");
        let whole = disk.contents(path).expect("no fault");

        let plan = Arc::new(Plan::new(backend.snapshot().expect("no fault")).expect("no fault"));
        backend.clear().expect("memory has no faults");
        for bytes_max in [1, 5_000, 1 << 20, usize::MAX] {
            let mut sweep = Sweep::new(plan.clone());
            let mut pieces = Vec::new();
            while let Some(piece) = sweep.next_piece(bytes_max).expect("no fault") {
                pieces.extend_from_slice(&piece);
            }
            assert_eq!((sweep.bytes(), pieces.len() as u64), (bytes, bytes));
            assert!(pieces == whole, "{bytes_max}");
        }
    }
}
