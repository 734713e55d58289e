//! Makes a cluster that has not started yet look as if it had served for years: its clocks show a long uptime, and its
//! log and store begin at large numbers.

use kontiki::{
    error::Fault,
    raft::{HardState, LogId},
    storage::{
        Backend as _, MemBackend, MemDisk, Paths, snapshot_file,
        wal::{Wal, WalOptions},
    },
    table::{Batch, Scan, Table, Tables as _},
    types::{Index, Term},
    wire::etcdserverpb as pb,
};

use super::{DATA, SimCluster};
use crate::{
    base::lock::lock,
    drivers::host::Host,
    history::{Micros, Op},
    plan::{Age, Counters},
};

const COMPACTION_ROW: &[u8] = b"scheduledCompactRev";

impl<H: Host> SimCluster<H> {
    /// Gives all members the `age`. Call this before any of them starts.
    pub(crate) fn set_age(&self, age: Age) -> Result<(), Fault> {
        if let Some(counters) = age.counters {
            self.set_counters(counters)?;
        }
        for clock in self.addresses().into_iter().filter_map(|address| self.clock(address)) {
            clock.add_uptime(age.uptime);
        }
        Ok(())
    }

    /// Restores each member from an empty backup with a revision bump, and then moves its log on.
    fn set_counters(&self, counters: Counters) -> Result<(), Fault> {
        let last = LogId { term: Term(counters.term), index: Index(counters.index) };
        let members = 1..=self.knobs.members;
        for address in members.clone() {
            self.restore_member(address, members.clone(), &MemBackend::new(), counters.revision)?;
            self.slot(address, |slot| move_log_to(&slot.disk, &slot.tables, last)).transpose()?;
        }
        let Some(tables) = self.copy_of_tables(1) else { return Ok(()) };
        self.record_first_state(&tables, counters.index)
    }

    /// Tells the oracles of the members and the compaction in `tables`, with which the cluster begins at `index`.
    fn record_first_state(&self, tables: &MemBackend, index: u64) -> Result<(), Fault> {
        let mut rows = Batch::default();
        tables.scan(Table::Members, b"", None, &mut |key, value| {
            rows.put(Table::Members, key.to_vec(), value.to_vec());
            Ok(Scan::Continue)
        })?;
        let compaction = tables.get(Table::Meta, COMPACTION_ROW)?.unwrap_or_default();
        let revision = compaction.first_chunk().copied().map_or(0, i64::from_be_bytes);
        rows.put(Table::Meta, COMPACTION_ROW, compaction);
        lock(&self.ledger).take(0, Micros(0), (0, index), &rows.writes);

        let mut state = self.lock();
        state.compacted.insert(revision);
        state.history.settings.first_revision = revision;
        let call = pb::CompactionRequest { revision, physical: false };
        state.history.ops.push(Op::by_a_member(0, Micros(0), call));
        Ok(())
    }

    /// Returns the revision at which the cluster's store began.
    pub(crate) fn first_revision(&self) -> i64 {
        self.record(|history| history.settings.first_revision)
    }
}

/// Changes a restored member as if it had taken a checkpoint at the entry `last`, and had no entries after it.
fn move_log_to(disk: &MemDisk, tables: &MemBackend, last: LogId) -> Result<(), Fault> {
    let paths = Paths::new(DATA.as_ref(), None);
    let snapshots = snapshot_file::list_snapshots(disk, &paths.snap)?;
    let restored = *snapshots.first().expect("a restore writes a snapshot file");
    let path = paths.snap.join(snapshot_file::snapshot_name(restored));
    let mut snapshot = snapshot_file::read_snapshot(disk, &path)?;
    snapshot.meta.last = last;
    snapshot_file::write_snapshot(disk, &paths.snap, &snapshot)?;

    let (mut wal, _) = Wal::open(disk.clone(), &paths.wal, WalOptions::default())?;
    // A member records a term before it learns of any entry of that term.
    let in_term = HardState { term: last.term, ..wal.hard_state() };
    wal.append(&[], Some(in_term), true)?;
    wal.save_snapshot_record(&snapshot.meta, Some(HardState { commit: last.index, ..in_term }))?;

    let mut position = Batch::default();
    position.put(Table::Meta, &b"consistent_index"[..], last.index.0.to_be_bytes().to_vec());
    position.put(Table::Meta, &b"term"[..], last.term.0.to_be_bytes().to_vec());
    tables.write(position)?;
    tables.flush()
}
