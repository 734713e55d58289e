//! Connects the members of a simulated cluster to the object store of the continuous backup, and tells the backup
//! oracles when a member may legitimately lack log entries.

use std::{path::Path, sync::Arc};

use kontiki::{archive::ArchiveOptions, internals::Backup, storage::Disk as _};

use super::{DATA, SimCluster, Slot};
use crate::{
    base::units::{Address, Micros},
    cluster::{
        backend::{Archiving, SimBackend},
        bucket::Bucket,
    },
    drivers::host::Host,
    plan::ClusterSettings,
};

/// Returns the first index that the WAL segment `name` can hold, or `None` if that is not the name of a segment.
fn first_index(name: &str) -> Option<u64> {
    let (_, index) = name.strip_suffix(".wal")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok()
}

impl<H: Host> SimCluster<H> {
    /// Makes all members that start from now on write their continuous backup to `bucket`.
    pub(crate) fn back_up_to(&self, bucket: Bucket<H>) {
        self.lock().bucket = Some(bucket);
    }

    pub(crate) fn bucket(&self) -> Option<Bucket<H>> {
        self.lock().bucket.clone()
    }

    /// Creates another simulated cluster on the same driver, which shares this cluster's trace. The invariants of its
    /// members are not checked.
    pub(crate) fn sibling(&self, knobs: ClusterSettings, seed: u64) -> Self {
        let cluster = self.with_same_checks(knobs, seed, None);
        cluster.observer.disable_checks();
        Self { probe: self.probe.clone(), ..cluster }
    }

    /// Removes and returns the violations recorded so far, except those of the invariant checker (`Observer`).
    pub(crate) fn take_failures(&self) -> Vec<String> {
        std::mem::take(&mut self.lock().failures)
    }

    /// Returns the continuous-backup status of the member at `address`, and the time at which it began to serve. `None`
    /// if it is not serving or has no backup.
    pub(crate) fn backup_status(&self, address: Address) -> Option<(Backup, Micros)> {
        let state = self.lock();
        let slot = state.slots.get(&address)?;
        if slot.up.is_some() { slot.backup.clone() } else { None }
    }

    /// Handles the removal of a file by a member. If its WAL still has as many segments as its limits allow, the backup
    /// oracles tolerate the loss of the older entries.
    pub(super) fn note_purge(&self, address: Address) {
        let Some(bucket) = self.bucket() else { return };
        let is_tight = bucket.options.wal_bytes_max < ArchiveOptions::default().wal_bytes_max;
        if !is_tight {
            return;
        }
        let Some(disk) = self.disk(address) else { return };
        let Some(options) = self.started_with(address) else { return };

        let names = disk.fork().list(&Path::new(DATA).join("member/wal")).unwrap_or_default();
        let first_indices: Vec<u64> = names.iter().filter_map(|name| first_index(name)).collect();
        let allowed = options.wals_max + (bucket.options.wal_bytes_max / options.segment_bytes) as usize;
        if options.wals_max > 0 && first_indices.len() >= allowed {
            bucket.allow_log_gap(address, Some(first_indices[0]));
        }
    }

    /// Connects the backend of a starting member to the continuous backup and its oracles. Returns `backend` unchanged
    /// if the run has no `bucket`.
    pub(super) fn archiving(
        bucket: Option<Bucket<H>>,
        address: Address,
        slot: &Slot<H>,
        backend: SimBackend,
    ) -> SimBackend {
        let Some(bucket) = bucket else { return backend };
        if slot.is_exempt {
            bucket.allow_log_gap(address, None);
        }
        let archive = bucket.archive(address);
        let replaced = bucket.clone();
        backend.archiving(Archiving {
            archive,
            on_applied: Arc::new(move |tables, batch, index| bucket.note_applied(tables, batch, index)),
            on_replaced: Arc::new(move || replaced.allow_log_gap(address, None)),
        })
    }
}
