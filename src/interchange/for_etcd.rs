//! Adapts Kontiki's backend and WAL so that etcd can safely use them: it clears lease checkpoints, and puts the v2
//! store into the Raft snapshot. Backups, exports and snapshots for etcd followers use it.

use bytes::Bytes;

use crate::{
    error::Fault,
    lease::codec,
    membership::Roster,
    raft::{Entry, HardState, Payload, Snapshot},
    state::{self, Command},
    storage::{
        Disk, Paths, snapshot_file,
        wal::{self, Recovered, Wal, WalOptions},
    },
    table::{RowFn, Table, Tables},
    types::Index,
    v2,
    wire::command,
};

/// A view of the backend with lease checkpoints cleared, so that every lease has its full TTL. Unless a flag enables
/// lease checkpoints, etcd never resets one: an etcd leader would renew the lease only to the checkpointed remainder,
/// and expire it early.
pub(crate) struct ForEtcd<'t, T>(pub &'t T);

/// Returns the row `value` without its lease checkpoint, or `None` if the row needs no change.
fn cleared_lease(table: Table, value: &[u8]) -> Option<Vec<u8>> {
    if table != Table::Lease {
        return None;
    }
    let (id, ttl, remaining) = codec::decode(value)?;
    if remaining > 0 { Some(codec::encode(id, ttl, 0)) } else { None }
}

impl<T: Tables> Tables for ForEtcd<'_, T> {
    fn get(&self, table: Table, key: &[u8]) -> Result<Option<Bytes>, Fault> {
        let Some(value) = self.0.get(table, key)? else { return Ok(None) };
        match cleared_lease(table, &value) {
            Some(cleared) => Ok(Some(cleared.into())),
            None => Ok(Some(value)),
        }
    }

    fn scan(&self, table: Table, start: &[u8], end: Option<&[u8]>, row: &mut RowFn<'_>) -> Result<(), Fault> {
        self.0.scan(table, start, end, &mut |key, value| match cleared_lease(table, value) {
            Some(cleared) => row(key, &cleared),
            None => row(key, value),
        })
    }
}

impl<T: Tables> ForEtcd<'_, T> {
    /// Returns the Raft snapshot to give to etcd along with the database. Its data include the whole v2 store, which
    /// etcd keeps nowhere else.
    pub fn snapshot(&self) -> Result<Snapshot, Fault> {
        let data = v2::Store::load(self.0, false)?.to_snapshot(&Roster::load(self.0)?);
        Ok(Snapshot { meta: state::position(self.0)?, data: data.into() })
    }

    /// Rewrites the WAL in `to`, which is a copy of `log`, if it is unsafe for etcd to replay or to send to other
    /// members. That is the case if:
    /// - it has lease checkpoints;
    /// - it has a downgrade, because an older etcd panics at the cluster version that was set before the downgrade;
    /// - the v2 store was written, because Kontiki's `.snap` files lack the v2 keys, and etcd 3.6 panics at v2 entries.
    ///
    /// The rewritten WAL begins with a snapshot at the backend's applied index. Lease checkpoints in later entries are
    /// set to 0, which means the full TTL. Such entries exist only if the member was killed.
    pub fn rewrite_log<D: Disk>(&self, disk: &D, to: &Paths, log: &Recovered) -> Result<(), Fault> {
        const BATCH_ENTRIES: usize = 1_000;
        let needs_rewrite =
            log.entries.iter().any(is_unsafe_for_etcd) || v2::Store::load_head(self.0, false)?.is_written();
        if !needs_rewrite {
            return Ok(());
        }

        let snapshot = self.snapshot()?;
        let applied = snapshot.meta.last.index;
        wal::remove(disk, &to.wal)?;
        let mut wal = Wal::create(disk.clone(), &to.wal, log.identity, WalOptions::default())?;
        wal.append(&[], Some(HardState { commit: Index(0), ..log.hard_state }), false)?;
        if applied > Index(0) {
            snapshot_file::write_snapshot(disk, &to.snap, &snapshot)?;
            wal.save_snapshot_record(&snapshot.meta, Some(HardState { commit: applied, ..log.hard_state }))?;
        }

        let tail: Vec<_> =
            log.entries.iter().filter(|entry| entry.index > applied).map(without_checkpoints).collect();
        for batch in tail.chunks(BATCH_ENTRIES) {
            wal.append(batch, None, false)?;
        }
        let commit = applied.max(log.hard_state.commit);
        wal.append(&[], Some(HardState { commit, ..log.hard_state }), true)
    }
}

/// Decodes the request in a log entry. Returns `None` if the entry has none, or if it can't be decoded; such an entry
/// is passed to etcd unchanged.
fn decode_request(entry: &Entry) -> Option<state::Request> {
    match &entry.payload {
        Payload::Command(bytes) => command::decode(bytes).ok(),
        Payload::Empty | Payload::Change(_) => None,
    }
}

/// Returns whether `entry` sets a lease checkpoint or starts a downgrade.
fn is_unsafe_for_etcd(entry: &Entry) -> bool {
    let Some(request) = decode_request(entry) else { return false };
    match request.command {
        Command::LeaseCheckpoint(leases) => leases.iter().any(|(_, remaining)| *remaining > 0),
        Command::SetDowngrade { enabled, .. } => enabled,
        _ => false,
    }
}

fn without_checkpoints(entry: &Entry) -> Entry {
    let Some(mut request) = decode_request(entry) else { return entry.clone() };
    let Command::LeaseCheckpoint(leases) = &mut request.command else { return entry.clone() };
    for (_, remaining) in leases {
        *remaining = 0;
    }
    Entry { payload: Payload::Command(command::encode(&request)), ..*entry }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::{Backend as _, MemBackend},
        table::{Batch, Scan},
        types::LeaseId,
    };

    #[test]
    fn lease_checkpoints_are_cleared_in_the_lease_table_only() {
        let tables = MemBackend::new();
        let mut batch = Batch::default();
        batch.put(Table::Lease, &b"l"[..], codec::encode(LeaseId(7), 60, 40));
        batch.put(Table::Meta, &b"m"[..], codec::encode(LeaseId(7), 60, 40));
        tables.write(batch).expect("no fault");
        for (table, key, left) in [(Table::Lease, b"l", 0), (Table::Meta, b"m", 40)] {
            let mut found = Vec::new();
            let scanned = ForEtcd(&tables).scan(table, b"", None, &mut |_, value| {
                found.extend(codec::decode(value));
                Ok(Scan::Continue)
            });
            scanned.expect("no fault");
            let got = ForEtcd(&tables).get(table, key).expect("no fault").expect("a row");
            assert_eq!(
                (found, codec::decode(&got)),
                (vec![(LeaseId(7), 60, left)], Some((LeaseId(7), 60, left)))
            );
        }
    }
}
