//! The file and directory nodes of the in-memory disk `MemDisk`. Each node tracks its current and its durable contents,
//! and computes which unsynced changes survive a simulated crash.

use std::{collections::BTreeMap, sync::Arc};

use super::{NodeNumber, SECTOR};
use crate::storage::disk::len_without_trailing_zeros;

type Sector = Arc<[u8; SECTOR as usize]>;

#[derive(Clone, Debug, Default)]
pub(super) struct FileNode {
    pub(super) len: u64,
    sectors: BTreeMap<u64, Sector>,
    durable_len: u64,
    durable: BTreeMap<u64, Sector>,
    /// The lengths that the file has had since the last sync, oldest first. `dirty` has the corresponding versions of
    /// each sector.
    lens: Vec<u64>,
    dirty: BTreeMap<u64, Vec<Sector>>,
    /// The end offset of the furthest write of nonzero data. `synced_end` is its value at the last successful sync.
    written_end: u64,
    synced_end: u64,
    /// The length of the file's prefix that was known to be durable at the latest write; see
    /// [`super::MemDisk::vouched`]. `vouched_durable` is the value that survives a crash.
    pub(super) vouched: u64,
    vouched_durable: u64,
    /// The id of the open handle that holds the file's lock, if the file is locked.
    pub(super) lock: Option<u64>,
}

/// An atomic change to a directory's entries, which a crash keeps or loses as a whole. Each pair is (name, the node
/// that it now refers to, or `None` for a removal).
pub(super) type NameChange = Vec<(String, Option<NodeNumber>)>;

#[derive(Clone, Debug, Default)]
pub(super) struct DirNode {
    pub(super) names: BTreeMap<String, NodeNumber>,
    pub(super) durable: BTreeMap<String, NodeNumber>,
    pending: Vec<NameChange>,
}

impl FileNode {
    pub(super) fn read(&self, offset: u64, buf: &mut [u8]) -> usize {
        let end = self.len.min(offset.saturating_add(buf.len() as u64));
        if end <= offset {
            return 0;
        }
        let out = &mut buf[..(end - offset) as usize];
        out.fill(0);
        // Most sectors of a file may never have been written.
        for (sector, bytes) in self.sectors.range(offset / SECTOR..end.div_ceil(SECTOR)) {
            let start = sector * SECTOR;
            let from = start.max(offset);
            let to = (start + SECTOR).min(end);
            out[(from - offset) as usize..(to - offset) as usize]
                .copy_from_slice(&bytes[(from - start) as usize..(to - start) as usize]);
        }
        out.len()
    }

    /// Returns the file's length without trailing zeros. It inspects only sectors that were written, which hold zeros
    /// beyond the end of the file.
    pub(super) fn used_len(&self) -> u64 {
        for (number, bytes) in self.sectors.iter().rev() {
            let used_bytes = len_without_trailing_zeros(&bytes[..]);
            if used_bytes > 0 {
                return number * SECTOR + used_bytes as u64;
            }
        }
        0
    }

    /// Returns up to `bytes_max` of the file's durable bytes from `offset`, stopping at the first sector that was never
    /// written.
    pub(super) fn durable_from(&self, offset: u64, bytes_max: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (number, sector) in self.durable.range(offset / SECTOR..) {
            let at = offset + bytes.len() as u64;
            if *number != at / SECTOR || bytes.len() >= bytes_max {
                break;
            }
            bytes.extend_from_slice(&sector[(at % SECTOR) as usize..]);
        }
        let remaining = self.durable_len.saturating_sub(offset) as usize;
        bytes.truncate(bytes_max.min(remaining));
        bytes
    }

    pub(super) fn unsynced_sectors(&self) -> usize {
        self.dirty.len()
    }

    pub(super) fn is_synced(&self) -> bool {
        self.dirty.is_empty() && self.durable_len == self.len
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) {
        let mut at = offset;
        let end = offset + bytes.len() as u64;
        // Zeros written ahead of the WAL's end are not part of the log, and carry no durable offset.
        if bytes.iter().any(|byte| *byte != 0) {
            self.vouched = self.synced_end.min(offset);
            self.written_end = self.written_end.max(end);
        }

        while at < end {
            let sector = at / SECTOR;
            let skip = (at % SECTOR) as usize;
            let count = ((end - at) as usize).min(SECTOR as usize - skip);
            let mut new = self.sectors.get(&sector).map_or([0; SECTOR as usize], |old| **old);
            let unwritten = &bytes[(at - offset) as usize..];
            new[skip..skip + count].copy_from_slice(&unwritten[..count]);
            self.put_sector(sector, Arc::new(new));
            at += count as u64;
        }
        if end > self.len {
            self.change_len(end);
        }
    }

    fn put_sector(&mut self, number: u64, sector: Sector) {
        self.dirty.entry(number).or_default().push(sector.clone());
        self.sectors.insert(number, sector);
    }

    fn change_len(&mut self, len: u64) {
        self.len = len;
        self.lens.push(len);
    }

    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            for offset in
                [&mut self.written_end, &mut self.synced_end, &mut self.vouched, &mut self.vouched_durable]
            {
                *offset = len.min(*offset);
            }

            // Zero the bytes that are cut off, so that they don't reappear when the file grows again.
            let cut_sectors: Vec<u64> =
                self.sectors.range(len.div_ceil(SECTOR)..).map(|(number, _)| *number).collect();
            for number in cut_sectors {
                self.put_sector(number, Arc::new([0; SECTOR as usize]));
            }
            if !len.is_multiple_of(SECTOR)
                && let Some(last) = self.sectors.get(&(len / SECTOR))
            {
                let mut last = **last;
                last[(len % SECTOR) as usize..].fill(0);
                self.put_sector(len / SECTOR, Arc::new(last));
            }
        }
        if len != self.len {
            self.change_len(len);
        }
    }

    pub(super) fn sync(&mut self) {
        // A failed sync may have dropped a change of the length, without which these sectors could not be read.
        if self.dirty.last_key_value().is_some_and(|(number, _)| (number + 1) * SECTOR > self.durable_len) {
            self.durable_len = self.len;
        }
        // Only what was written since the last sync: a failed sync may have dropped older changes.
        for (number, versions) in std::mem::take(&mut self.dirty) {
            if let Some(newest) = versions.into_iter().next_back() {
                self.durable.insert(number, newest);
            }
        }
        if let Some(len) = self.lens.drain(..).next_back() {
            self.durable_len = len;
        }
        self.synced_end = self.written_end;
        self.vouched_durable = self.vouched;
    }

    /// Durably overwrites the bytes at `offset` to simulate corruption. This is not a write by the process, so the
    /// offsets `written_end`, `synced_end` and `vouched` do not change.
    pub(super) fn damage(&mut self, offset: u64, bytes: &[u8]) {
        let written_end = self.written_end;
        let synced_end = self.synced_end;
        let vouched = self.vouched;
        let vouched_durable = self.vouched_durable;

        self.write(offset, bytes);
        self.sync();

        self.written_end = written_end;
        self.synced_end = synced_end;
        self.vouched = vouched;
        self.vouched_durable = vouched_durable;
    }

    /// Simulates a failed sync: forgets which changes are unsynced, so that no later sync makes them durable.
    pub(super) fn fail_sync(&mut self) {
        self.dirty.clear();
        self.lens.clear();
        self.written_end = self.synced_end;
    }

    pub(super) fn crash(&mut self, choose: &mut impl FnMut(u64) -> u64) {
        if !self.lens.is_empty() {
            // The outcomes: the durable length, or any length since.
            let outcomes = self.lens.len() as u64 + 1;
            let pick = choose(outcomes).min(outcomes - 1);
            if pick > 0 {
                self.durable_len = self.lens[pick as usize - 1];
            }
        }

        for (number, versions) in std::mem::take(&mut self.dirty) {
            let old = self.durable.get(&number).map_or([0; SECTOR as usize], |old| **old);
            // The outcomes: the durable version, a torn mixture of it and the newest, or any version whole.
            let outcomes = versions.len() as u64 + 2;
            let new = match choose(outcomes).min(outcomes - 1) {
                0 => continue,
                1 => {
                    let newest = versions.last().expect("dirty sector has no version");
                    let cut = choose(SECTOR) as usize;
                    let mut torn = old;
                    torn[..cut].copy_from_slice(&newest[..cut]);
                    Arc::new(torn)
                }
                pick => versions[pick as usize - 2].clone(),
            };
            self.durable.insert(number, new);
        }

        // Drop the sectors beyond the length that survived.
        let len = self.durable_len;
        self.durable.retain(|number, _| number * SECTOR < len);
        if !len.is_multiple_of(SECTOR)
            && let Some(last) = self.durable.get_mut(&(len / SECTOR))
        {
            Arc::make_mut(last)[(len % SECTOR) as usize..].fill(0);
        }

        self.sectors = self.durable.clone();
        self.len = len;
        self.lens.clear();
        self.written_end = self.synced_end;
        self.vouched = self.vouched_durable;
        self.lock = None;
    }
}

impl DirNode {
    pub(super) fn change(&mut self, change: NameChange) {
        apply(&mut self.names, &change);
        self.pending.push(change);
    }

    pub(super) fn sync(&mut self) {
        for change in std::mem::take(&mut self.pending) {
            apply(&mut self.durable, &change);
        }
    }

    pub(super) fn crash(&mut self, choose: &mut impl FnMut(u64) -> u64) {
        for change in std::mem::take(&mut self.pending) {
            if choose(2) != 0 {
                apply(&mut self.durable, &change);
            }
        }
        self.names = self.durable.clone();
    }
}

fn apply(names: &mut BTreeMap<String, NodeNumber>, change: &NameChange) {
    for (name, node) in change {
        match node {
            Some(node) => _ = names.insert(name.clone(), *node),
            None => _ = names.remove(name),
        }
    }
}
