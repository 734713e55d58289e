//! What is known of the members' disks: which are broken, and how members that could not go on with theirs put it.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use kontiki::{
    membership::Roster,
    storage::{Disk, MemBackend, MemDisk},
};

use super::{DATA, World, name};
use crate::{
    base::units::{Address, peer_url},
    drivers::host::Host,
    plan::{Knobs, USUAL_DISK, link::Link},
};

/// A member's disk while it is not there.
pub struct Unmounted {
    disk: MemDisk,
    tables: MemBackend,
    excused: bool,
}

impl<H: Host> World<H> {
    /// Another world on the same host, without members. Its network is its own, and it takes the same passwords.
    /// Network and disks are fast there: with slow ones, a lease of one second ends before a client sees its keys.
    #[must_use]
    pub fn beside(&self) -> Self {
        let knobs = Knobs {
            members: 0,
            retention_ms: 0,
            quota_bytes: 0,
            link: Link::default(),
            sync: USUAL_DISK,
            keeper: USUAL_DISK,
            ..(*self.knobs).clone()
        };
        Self { hasher: self.hasher.clone(), ..Self::new(self.host.clone(), knobs, self.seed, false) }
    }

    /// A member that was made elsewhere, of a cluster of its own.
    pub fn add_member(&self, address: Address, disk: MemDisk, tables: MemBackend) {
        self.add_slot(address, BTreeMap::from([(name(address), vec![peer_url(address)])]), false);
        self.slot(address, |slot| (slot.disk, slot.tables) = (disk, tables));
    }

    /// Its disk is broken from now on: what becomes of it is no fault of the member.
    pub fn excuse(&self, address: Address) {
        self.slot(address, |slot| (slot.excused, slot.forgets, slot.health.damaged) = (true, true, true));
    }

    /// Its disk is broken, such that it can tell: it may stop and refuse to start, but not go on as if it were whole.
    pub fn excuse_from_starting(&self, address: Address) {
        self.slot(address, |slot| (slot.excused, slot.health.damaged) = (true, true));
    }

    /// Takes the tables away from a member that is down.
    pub fn lose_tables(&self, address: Address) {
        self.slot(address, |slot| slot.tables = MemBackend::new());
    }

    /// Its disk turned out to be whole.
    pub fn forgive(&self, address: Address) {
        self.slot(address, |slot| slot.excused = false);
    }

    /// Why its last process ended by itself, if that was the last thing that became of it.
    pub fn last_words(&self, address: Address) -> Option<String> {
        self.slot(address, |slot| slot.last_words.clone()).flatten()
    }

    /// Whether the member at an address has founded a cluster and waits until the others let it take part.
    pub fn waits(&self, address: Address) -> bool {
        let up = self.slot(address, |slot| slot.up.clone().filter(|_| !slot.existing)).flatten();
        up.is_some_and(|handle| handle.members_known().iter().all(|m| !m.has_published()))
    }

    /// Whether the flags of the member at an address name others, whom it can ask.
    pub fn is_told_of_others(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.cluster.len() > 1).unwrap_or(false)
    }

    /// Whether `member` would be a majority with founders that may never have heard from a leader: their tables know of
    /// nobody who has started.
    pub fn could_found_anew(&self, member: Address) -> bool {
        let knows = |roster: Roster| roster.members().any(|member| member.has_published());
        let state = self.lock();
        let founders = state.slots.iter().filter(|(address, slot)| **address != member && !slot.existing);
        let unaware = founders.filter(|(_, slot)| !Roster::load(&slot.tables).is_ok_and(knows)).count();
        unaware >= self.knobs.members as usize / 2
    }

    /// Whether some member runs without its disk now.
    pub fn lacks_a_disk(&self) -> bool {
        self.lock().slots.values().any(|slot| slot.unmounted)
    }

    /// Takes the disk away from a member that is down, and puts an empty one there.
    pub fn unmount(&self, address: Address) -> Option<Unmounted> {
        self.slot(address, |slot| {
            slot.unmounted = true;
            let disk = std::mem::replace(&mut slot.disk, MemDisk::new());
            let tables = std::mem::replace(&mut slot.tables, MemBackend::new());
            Unmounted { disk, tables, excused: std::mem::replace(&mut slot.excused, true) }
        })
    }

    /// Puts a disk back where it was.
    pub fn mount(&self, address: Address, kept: Unmounted) {
        let Unmounted { disk, tables, excused } = kept;
        self.slot(address, |slot| {
            (slot.disk, slot.tables, slot.excused) = (disk, tables, excused);
            slot.unmounted = false;
        });
    }

    /// The members whose disks are, or were, broken.
    pub fn excused(&self) -> Vec<Address> {
        let state = self.lock();
        state.slots.iter().filter(|(_, slot)| slot.excused).map(|(address, _)| *address).collect()
    }

    /// Files of the log, of snapshots and of the index at an address.
    pub fn files(&self, address: Address) -> Vec<PathBuf> {
        let Some(disk) = self.disk(address) else { return Vec::new() };
        let member = Path::new(DATA).join("member");
        let mut found = Vec::new();
        for dir in ["wal", "snap", "kontiki-index"].map(|name| member.join(name)) {
            for name in disk.list(&dir).unwrap_or_default() {
                found.push(dir.join(name));
            }
        }
        found
    }
}
