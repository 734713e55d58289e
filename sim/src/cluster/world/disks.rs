//! What is known of the members' disks: which are broken, and how members that could not go on with theirs put it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::RangeInclusive,
    path::{Path, PathBuf},
};

use kontiki::{
    error::Fault,
    interchange::{NewMember, make_member},
    membership::Roster,
    server::settings::MemberOptions,
    storage::{Disk, MemBackend, MemDisk},
    table::Tables,
};

use super::{DATA, End, Slot, World, name, recovery, repairs};
use crate::{
    base::{
        rng::Rng,
        units::{Address, PEER_PORT, peer_url},
    },
    cluster::{flaw::Flawed, pace::Pace},
    drivers::host::Host,
    plan::{ClusterSettings, Extra, USUAL_DISK, link::Link},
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
        let knobs = ClusterSettings {
            members: 0,
            retention_ms: 0,
            quota_bytes: 0,
            link: Link::default(),
            sync: USUAL_DISK,
            keeper: USUAL_DISK,
            ..(*self.knobs).clone()
        };
        // Its members must not draw the request ids that their logs have already.
        let rng = Rng::of(self.seed ^ self.host.now(), "beside");
        let (hasher, planned_loss) = (self.hasher.clone(), self.planned_loss.clone());
        Self { hasher, planned_loss, rng, ..self.with_same_checks(knobs, self.seed, None) }
    }

    /// Another world on the same host, with this one's trace, whose `members` use the shipped transport. Their promises
    /// are not judged.
    pub(crate) fn unobserved(&self, members: u32) -> Self {
        let calm = (*self.beside().knobs).clone();
        let knobs =
            ClusterSettings { members, tick_ms: 100, election_ticks: 10, auth: false, stops: (0, 0), ..calm };
        let world = self.with_same_checks(knobs, self.seed, Some(Extra::Transport));
        world.observer.look_away();
        Self { probe: self.probe.clone(), ..world }
    }

    /// Another world on the same host, with `extra`, and with audits, table files and enumerated power losses if this world has them.
    pub(super) fn with_same_checks(&self, knobs: ClusterSettings, seed: u64, extra: Option<Extra>) -> Self {
        let kept = [Extra::Audits, Extra::TableFiles, Extra::EveryPowerLoss]
            .into_iter()
            .filter(|extra| self.has(*extra));
        Self::with_extras(self.host.clone(), knobs, seed, kept.chain(extra).collect(), false)
    }

    /// A member may exit, although its disk is sound.
    pub(crate) fn allow_exits(&self, address: Address) {
        self.slot(address, |slot| slot.excused = true);
    }

    /// Whether members of one cluster id may have different histories from now on.
    pub(crate) fn allow_fork(&self, allowed: bool) {
        self.lock().may_fork = allowed;
    }

    pub(crate) fn may_fork(&self) -> bool {
        self.lock().may_fork
    }

    /// Gives a member that is down an empty disk. Its flags stay.
    pub(crate) fn lose_disk(&self, address: Address) {
        self.slot(address, |slot| (slot.disk, slot.tables, slot.health) = Default::default());
    }

    /// A member that was made elsewhere, of a cluster of its own.
    pub fn add_member(&self, address: Address, disk: MemDisk, tables: MemBackend) {
        self.add_slot(address, BTreeMap::from([(name(address), vec![peer_url(address)])]), false);
        self.slot(address, |slot| (slot.disk, slot.tables) = (disk, tables));
    }

    /// Does what `snapshot restore` does, for a cluster at the addresses `members`.
    pub(crate) fn restore_member(
        &self,
        address: Address,
        members: RangeInclusive<Address>,
        backup: &impl Tables,
        bump: u64,
    ) -> Result<(), Fault> {
        let cluster: BTreeMap<_, _> = members.map(|n| (name(n), vec![peer_url(n)])).collect();
        let token = MemberOptions::new("", DATA.into()).token;
        let founders =
            Roster::initial(&cluster, &token).map_err(|error| Fault::Refused(error.to_string()))?;
        let me = founders.members().find(|member| member.name == name(address)).map(|member| member.id);
        let (disk, tables, me) = (MemDisk::new(), MemBackend::new(), me.unwrap_or_default());
        let member = NewMember { data: DATA.into(), wal: None, founders, me, bump };
        let restore =
            |disk: &MemDisk, tables: &MemBackend| make_member(disk, &member, backup, |_| Ok(tables.clone()));
        restore(&disk, &tables)?;
        if self.has(Extra::EveryPowerLoss) {
            self.lose_power_in_restores(&disk, &tables, restore);
        }
        self.add_slot(address, cluster, false);
        self.slot(address, |slot| (slot.disk, slot.tables) = (disk, tables));
        Ok(())
    }

    /// A copy of a member's tables.
    pub(crate) fn backup(&self, address: Address) -> Option<MemBackend> {
        self.slot(address, |slot| slot.tables.crash(usize::MAX))
    }

    /// Puts a copy of a member at `address` of another world, as it would be found if its process ended now.
    pub(crate) fn copy_member(&self, member: Address, end: End, to: &Self, address: Address) {
        let copy = |slot: &mut Slot<H>| (slot.disk.fork(), slot.tables.clone(), slot.health.clone());
        let Some((disk, tables, mut health)) = self.slot(member, copy) else { return };
        disk.heal();
        match end == End::Power || disk.is_off() {
            true => disk.crash(|choices| to.rng.below(choices)),
            // What a kill leaves in the system's cache is written back: the copy is judged by what it has now.
            false => disk.crash(|choices| choices - 1),
        }
        to.add_member(address, disk, tables.crash(to.rng.below(tables.unflushed() as u64 + 1) as usize));
        health.flawed = Flawed::default();
        to.slot(address, |slot| slot.health = health);
    }

    /// Whether a member's disk says that it has never taken part in its cluster.
    pub(crate) fn is_unadmitted(&self, address: Address) -> bool {
        self.disk(address).is_some_and(|disk| recovery::has_bootstrap_marker(&disk))
    }

    /// Whether a member takes part in its cluster or has done so, and no fault has damaged its data.
    pub(crate) fn has_sound_data(&self, address: Address) -> bool {
        let sound = |slot: &mut Slot<H>| {
            let founds = recovery::has_bootstrap_marker(&slot.disk);
            let damaged = slot.excused || slot.health.damaged || recovery::is_under_repair(&slot.disk);
            slot.id.is_some() && !founds && !damaged
        };
        self.slot(address, sound).unwrap_or(false)
    }

    /// A copy of a member's tables, with all that it has applied.
    pub(crate) fn copy_of_tables(&self, address: Address) -> Option<MemBackend> {
        self.slot(address, |slot| slot.tables.crash(usize::MAX))
    }

    /// Gives a member that is down other tables.
    pub(crate) fn set_tables(&self, address: Address, tables: MemBackend) {
        self.slot(address, |slot| slot.tables = tables);
    }

    /// Its disk is broken from now on: what becomes of it is no fault of the member.
    pub fn excuse(&self, address: Address) {
        self.slot(address, |slot| (slot.excused, slot.forgets, slot.health.damaged) = (true, true, true));
    }

    /// Its disk is broken, such that it can tell: it may stop and refuse to start, but not go on as if it were whole.
    pub fn excuse_from_starting(&self, address: Address) {
        self.slot(address, |slot| (slot.excused, slot.health.damaged) = (true, true));
    }

    /// Wipes the disk of a member that is down; whoever starts there next is a new member.
    pub fn wipe(&self, address: Address, cluster: BTreeMap<String, Vec<String>>) {
        self.slot(address, |slot| {
            slot.disk = MemDisk::new();
            slot.pace = Pace::new(&self.knobs);
            slot.tables = MemBackend::new();
            slot.cluster = cluster;
            slot.existing = true;
            slot.ports = BTreeSet::from([PEER_PORT]);
            slot.flags = slot.flags.filter(|_| self.has(crate::plan::Extra::VariedFaults));
            slot.id = None;
            slot.incarnation = 0;
            slot.excused = false;
            slot.forgets = false;
            slot.health = repairs::Health::default();
            slot.given_up = false;
        });
    }

    /// Takes the tables away from a member that is down.
    pub fn lose_tables(&self, address: Address) {
        self.set_tables(address, MemBackend::new());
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

    /// Whether the member at `address` has an empty disk in place of its own, by [`Self::unmount`].
    pub(crate) fn is_unmounted(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.unmounted) == Some(true)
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
