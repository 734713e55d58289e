//! The backend of a simulated member. It wraps the in-memory `MemBackend`, reports each change to the simulator's trace
//! and oracles, charges virtual time for reads, and injects preemptions and faults.

use std::{io, path::Path, sync::Arc};

use bytes::Bytes;
use kontiki::{
    archive::Archive,
    error::Fault,
    runtime::IntegrityOptions,
    storage::{Backend, Disk as _, Done, MemBackend, MemDisk, Paths},
    table::{Batch, RowFn, Table, Tables, Write},
};

use super::{
    flaw::{Flaw, Flawed},
    pace::Pace,
    table_files,
    threads::{self, Stops, Work},
    volume,
};
use crate::{
    base::{
        effort,
        fiber::{Turn, give_up_turn},
        units::Micros,
    },
    drivers::holds,
};

/// The state that a backend has reached after it wrote a batch of applied entries, as read from the batch's rows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Brought {
    /// The applied index after the batch.
    pub index: u64,
    /// The Raft term of the last entry that the batch applied.
    pub term: u64,
    /// The state hash after the batch, if the batch records one.
    pub hash: Option<u64>,
    /// The store's revision after the batch, or `None` if the batch wrote no revision.
    pub revision: Option<i64>,
    /// The encoded Raft configuration (the `confState` row), if the batch changed it.
    pub config: Option<Bytes>,
    /// The revision of the compaction that the batch scheduled, if it scheduled one.
    pub compacted: Option<i64>,
}

impl Brought {
    /// Reads the state from the rows of `batch`. Returns `None` if the batch does not set the applied index.
    fn from_batch(batch: &Batch) -> Option<Self> {
        let index = meta_number(batch, b"consistent_index")?;
        let term = meta_number(batch, b"term").unwrap_or(0);

        let mut hash = meta_number(batch, b"kontiki_state_hash");
        if hash.is_none()
            && let Some(row) = meta_row(batch, b"kontiki_restarted_hash")
        {
            hash = row.last_chunk().copied().map(u64::from_be_bytes);
        }

        let revision = batch.writes.iter().rev().find_map(|write| match write {
            Write::Put(Table::Rev, key, _) => main_revision(key),
            Write::Put(..) | Write::Delete(..) | Write::DeleteRange(..) => None,
        });
        let config = meta_row(batch, b"confState");
        let compacted = meta_row(batch, b"scheduledCompactRev").and_then(|row| main_revision(&row));
        Some(Self { index, term, hash, revision, config, compacted })
    }
}

/// An event in a simulated member's backend, which [`SimBackend`] reports to the simulator.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// The backend wrote a batch that advances its applied index.
    Brought(Brought),
    /// A compaction step deleted old revisions from the backend.
    Compacted,
    /// The backend was flushed to disk.
    Flushed,
    /// A flush of the backend failed because the disk is full.
    NotFlushed,
    /// The whole contents of the backend were replaced, as when a snapshot is installed.
    Replaced,
}

/// A callback that is invoked for each [`Change`] of a member's backend.
pub type OnBatch = Arc<dyn Fn(Change) + Send + Sync>;

/// A callback that is invoked after a backend has written a batch, with the backend, the batch and the resulting
/// applied index.
type OnApplied = Arc<dyn Fn(&MemBackend, &Batch, u64) + Send + Sync>;

/// A callback that receives the applied index before and after a batch, and the batch's writes.
pub(super) type OnWrites = Arc<dyn Fn((u64, u64), &[Write]) + Send + Sync>;

/// A callback that is invoked between the write of an apply batch and its publication. It returns for how long the
/// apply worker waits there, if at all.
pub(super) type BeforePublication = Arc<dyn Fn() -> Option<Micros> + Send + Sync>;

/// What a member's backend needs in a run with a continuous backup: the member's archive, and the callbacks that keep
/// the backup oracles informed.
#[derive(Clone)]
pub(crate) struct Archiving {
    /// The archive that the member backs up to. `None` if the member has no `--backup-url`.
    pub archive: Option<Archive>,
    pub on_applied: OnApplied,
    pub on_replaced: Arc<dyn Fn() + Send + Sync>,
}

/// The in-memory backend of one process of a simulated member, instrumented for the simulator's oracles and faults.
#[derive(Clone)]
pub struct SimBackend {
    tables: MemBackend,
    on_batch: OnBatch,
    stops: Stops,
    /// The virtual time that reading one row costs, in microseconds.
    read: Micros,
    /// The speed and free space of the member's disk. A flush fails while the disk is full.
    pace: Pace,
    archiving: Option<Archiving>,
    on_writes: Option<OnWrites>,
    before_publication: Option<BeforePublication>,
    flawed: Flawed,
    /// The member's disk if snapshots are sent as table files in this run, and otherwise `None`.
    disk: Option<MemDisk>,
    /// The member's options for consistency checks, scrubbing and self-repair.
    pub(super) integrity: IntegrityOptions,
    /// The seed from which `limits::lower` draws small limits for the member's node. `None` keeps the usual limits.
    pub(super) limits: Option<u64>,
}

impl SimBackend {
    /// Wraps `tables`, and reports each change of them to `on_batch`. Reading one row costs `read` microseconds of
    /// virtual time.
    pub fn new(tables: MemBackend, on_batch: OnBatch, stops: Stops, read: Micros, pace: Pace) -> Self {
        let mut integrity = IntegrityOptions::default();
        integrity.repair = false;
        Self {
            tables,
            on_batch,
            stops,
            read,
            pace,
            archiving: None,
            on_writes: None,
            before_publication: None,
            flawed: Flawed::default(),
            integrity,
            limits: None,
            disk: None,
        }
    }

    /// Returns this backend set up for a run with a continuous backup.
    pub(crate) fn archiving(self, archiving: Archiving) -> Self {
        Self { archiving: Some(archiving), ..self }
    }

    /// Returns the archive of the member's continuous backup, or `None` if the member has none.
    pub(crate) fn archive(&self) -> Option<Archive> {
        self.archiving.as_ref()?.archive.clone()
    }

    pub(super) fn with_write_log(self, on_writes: OnWrites) -> Self {
        Self { on_writes: Some(on_writes), ..self }
    }

    pub(super) fn with_before_publication(self, before_publication: Option<BeforePublication>) -> Self {
        Self { before_publication, ..self }
    }

    /// Lets other tasks run after an apply batch is written and before it is published.
    fn wait_before_publication(&self) {
        self.stops.here(Work::Apply);
        if threads::is_at(Work::Apply)
            && let Some(draw_delay) = &self.before_publication
            && let Some(delay) = draw_delay()
        {
            give_up_turn(Turn::Stopped(delay));
        }
    }

    pub(super) fn with_files_on(self, disk: Option<MemDisk>) -> Self {
        Self { disk, ..self }
    }

    pub(super) fn has_files(&self) -> bool {
        self.disk.is_some()
    }

    /// Opens the backend. If snapshots are sent as table files, this also creates the backend's directory `home` on the
    /// member's disk.
    pub(super) fn open(&self, home: &Path) -> Result<Self, Fault> {
        if let Some(disk) = &self.disk
            && let Some(parent) = home.parent()
        {
            disk.create_dir_all(home).map_err(table_files::io_fault)?;
            disk.sync_dir(parent).map_err(table_files::io_fault)?;
        }
        Ok(self.clone())
    }

    /// Opens the backend in `dir`: the member's live backend, or a received snapshot if `dir` holds that snapshot's
    /// table files.
    pub(super) fn read(&self, dir: &Path) -> Result<Self, Fault> {
        let Some(disk) = &self.disk else { return Ok(self.clone()) };
        let live_dir = Paths::new(Path::new(""), None).backend;
        if dir.ends_with(live_dir) {
            return Ok(self.clone());
        }
        Ok(Self { tables: table_files::load(disk, dir)?, ..self.clone() })
    }

    pub(super) fn with_limits(self, limits: Option<u64>) -> Self {
        Self { limits, ..self }
    }

    pub(super) fn with_integrity_options(self, integrity: IntegrityOptions, flawed: Flawed) -> Self {
        Self { flawed, integrity, ..self }
    }

    /// Flushes the tables, unless the member's disk has a size and lacks the free space.
    fn flush_tables(&self) -> Result<(), Fault> {
        let Some(volume) = self.pace.volume() else { return self.tables.flush() };
        volume.check_free_bytes(volume.unflushed_bytes())?;
        self.tables.flush()?;
        self.note_stored(&self.tables)
    }

    /// Charges the member's disk for `tables`, which have nothing unflushed, in place of the earlier backend.
    fn note_stored(&self, tables: &MemBackend) -> Result<(), Fault> {
        if let Some(volume) = self.pace.volume() {
            volume.note_stored(tables.size()?);
        }
        Ok(())
    }

    /// Returns the virtual time that reading one row costs. The watch worker pays an eighth: it may read all revisions
    /// for each of a hundred watches, which at the full cost would outlast a run.
    fn row_cost(&self) -> Micros {
        if threads::is_at(Work::Watch) { self.read / 8 } else { self.read }
    }
}

/// Decodes the main revision from the key of a row in the revision table.
fn main_revision(bytes: &[u8]) -> Option<i64> {
    bytes.first_chunk().copied().map(i64::from_be_bytes)
}

/// Returns the last value that `batch` puts under the key `name` in the `Meta` table.
fn meta_row(batch: &Batch, name: &[u8]) -> Option<Bytes> {
    batch.writes.iter().rev().find_map(|write| match write {
        Write::Put(Table::Meta, key, value) if key == name => Some(value.clone()),
        Write::Put(..) | Write::Delete(..) | Write::DeleteRange(..) => None,
    })
}

/// Returns the value of [`meta_row`] as a big-endian number.
fn meta_number(batch: &Batch, name: &[u8]) -> Option<u64> {
    let row = meta_row(batch, name)?;
    Some(u64::from_be_bytes(row[..].try_into().expect("a number has eight bytes")))
}

impl Tables for SimBackend {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        // The live backend may change between two reads of the maintenance worker.
        self.stops.here(Work::Keep);
        effort::spend(self.row_cost());
        self.tables.get(table, key)
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        let mut rows = 0;
        let read = self.tables.scan(table, start, end, &mut |key, value| {
            rows += 1;
            row(key, value)
        });
        effort::spend(self.row_cost() * rows);
        read
    }
}

impl Backend for SimBackend {
    type View = <MemBackend as Backend>::View;

    fn write(&self, batch: Batch) -> Result<(), Fault> {
        let brought = Brought::from_batch(&batch);
        let compacted = batch
            .writes
            .iter()
            .any(|write| matches!(write, Write::Delete(Table::Rev, _) | Write::DeleteRange(Table::Rev, ..)));
        let bytes = volume::bytes_of(&batch);
        // The write consumes the batch, and the backup oracles need it afterwards.
        let for_archive = self.archiving.as_ref().map(|archiving| (archiving, batch.clone()));

        holds::noted(|| {
            if let Some(on_writes) = &self.on_writes
                && let Some(brought) = &brought
            {
                let row = self.tables.get(Table::Meta, b"consistent_index")?.unwrap_or_default();
                let index_before = row.first_chunk().copied().map_or(0, u64::from_be_bytes);
                on_writes((index_before, brought.index), &batch.writes);
            }
            self.tables.write(batch)?;
            if let Some(brought) = brought {
                if let Some((archiving, batch)) = for_archive {
                    (archiving.on_applied)(&self.tables, &batch, brought.index);
                }
                (self.on_batch)(Change::Brought(brought));
            }
            if compacted {
                (self.on_batch)(Change::Compacted);
            }
            if let Some(volume) = self.pace.volume()
                && volume.note_write(bytes, compacted)
            {
                self.flush_tables()?;
            }
            Ok::<_, Fault>(())
        })?;
        self.wait_before_publication();
        Ok(())
    }

    fn flush(&self) -> Result<(), Fault> {
        self.stops.here(Work::Keep);
        holds::noted(|| {
            if self.pace.is_full() {
                (self.on_batch)(Change::NotFlushed);
                return Err(Fault::io("flush the tables", io::ErrorKind::StorageFull.into()));
            }
            self.flush_tables()?;
            (self.on_batch)(Change::Flushed);
            Ok(())
        })
    }

    fn snapshot(&self) -> Result<Self::View, Fault> {
        // The apply worker takes the views for consistency checks, and only those show an injected flaw.
        if threads::is_at(Work::Apply) {
            holds::noted(|| self.flawed.view(&self.tables))
        } else {
            self.tables.snapshot()
        }
    }

    fn replace(&self, batches: &mut dyn Iterator<Item = Result<Batch, Fault>>) -> Result<Self, Fault> {
        // The old backend stays on the disk until the new one is complete.
        let mut bytes = 0;
        let mut batches = batches.map(|batch| {
            self.stops.here(Work::Apply);
            let batch = batch?;
            if let Some(volume) = self.pace.volume() {
                bytes += volume::bytes_of(&batch);
                volume.check_free_bytes(bytes)?;
            }
            Ok(batch)
        });
        let tables = holds::noted(|| {
            let tables = self.tables.replace(&mut batches)?;
            self.note_stored(&tables)?;
            self.flawed.set(None);
            (self.on_batch)(Change::Replaced);
            if let Some(archiving) = &self.archiving {
                (archiving.on_replaced)();
            }
            Ok::<_, Fault>(tables)
        })?;
        // Replacing is slow, and the in-memory state is rebuilt from the backend only afterwards.
        self.stops.long(Work::Apply);
        Ok(Self { tables, ..self.clone() })
    }

    fn link_files(&self, dir: &Path) -> Result<Option<Self::View>, Fault> {
        let Some(disk) = &self.disk else { return Ok(None) };
        self.stops.here(Work::Keep);
        if self.flawed.get() == Some(Flaw::BadBlock) {
            self.flawed.verify()?;
        }
        let view = self.tables.snapshot()?;
        table_files::write(disk, dir, &view)?;
        Ok(Some(view))
    }

    fn replace_with_files(&self, dir: &Path) -> Result<Self, Fault> {
        let disk = self.disk.as_ref().expect("only a backend with files receives some");
        let replaced = self.replace(&mut table_files::read(disk, dir)?)?;
        table_files::keep_installed(disk, dir).map_err(table_files::io_fault)?;
        Ok(replaced)
    }

    fn clear(&self) -> Result<(), Fault> {
        self.tables.clear()?;
        self.note_stored(&self.tables)
    }

    fn size(&self) -> Result<u64, Fault> {
        self.tables.size()
    }

    fn size_in_use(&self) -> Result<u64, Fault> {
        self.tables.size_in_use()
    }

    fn unflushed_bytes(&self) -> Result<u64, Fault> {
        Ok(self.pace.volume().map_or(0, |volume| volume.unflushed_bytes()))
    }

    fn rewrite_bytes(&self) -> u64 {
        volume::REWRITE_BYTES
    }

    fn verify(&self) -> Result<(), Fault> {
        self.flawed.verify()
    }

    fn defragment(&self, done: Done) -> Result<(), Fault> {
        self.tables.defragment(done)
    }
}
