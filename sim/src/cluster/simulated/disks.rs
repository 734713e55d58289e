//! Operations on the disks and backends of simulated members: copying, wiping, swapping and restoring them, also into
//! separate clusters. It also tracks which disks were damaged on purpose, so that the oracles tolerate those members'
//! exits.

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

use super::{DATA, End, SimCluster, name, recovery, repairs};
use crate::{
    base::{
        rng::Rng,
        units::{Address, PEER_PORT, peer_url},
    },
    cluster::{flaw::Flawed, pace::Pace},
    drivers::host::Host,
    plan::{ClusterSettings, ScenarioOption, USUAL_DISK, link::Link},
};

/// A member's disk and backend while they are detached by [`SimCluster::unmount`]. [`SimCluster::mount`] puts them
/// back.
pub struct Unmounted {
    disk: MemDisk,
    tables: MemBackend,
    is_exempt: bool,
}

impl<H: Host> SimCluster<H> {
    /// Creates a separate simulated cluster without members, on the same driver. It has its own network, and accepts
    /// the same passwords. Its network and disks are fast, because otherwise a one-second lease could expire before a
    /// client sees its keys.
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
        // Use another generator, so that its members don't draw request ids that are already in their logs.
        let rng = Rng::of(self.seed ^ self.host.now(), "beside");
        let hasher = self.hasher.clone();
        let planned_loss = self.planned_loss.clone();
        Self { hasher, planned_loss, rng, ..self.with_same_checks(knobs, self.seed, None) }
    }

    /// Creates a separate simulated cluster of `members` members that use the production peer transport. It shares this
    /// cluster's driver and trace, and its members' invariants are not checked.
    pub(crate) fn unobserved(&self, members: u32) -> Self {
        let calm = (*self.beside().knobs).clone();
        let knobs =
            ClusterSettings { members, tick_ms: 100, election_ticks: 10, auth: false, stops: (0, 0), ..calm };
        let cluster = self.with_same_checks(knobs, self.seed, Some(ScenarioOption::Transport));
        cluster.observer.disable_checks();
        Self { probe: self.probe.clone(), ..cluster }
    }

    /// Creates a separate simulated cluster on the same driver, with the scenario option `option`. It inherits this
    /// cluster's options for audits, table files and enumerated power losses.
    pub(super) fn with_same_checks(
        &self,
        knobs: ClusterSettings,
        seed: u64,
        option: Option<ScenarioOption>,
    ) -> Self {
        let mut options = BTreeSet::from([
            ScenarioOption::Audits,
            ScenarioOption::TableFiles,
            ScenarioOption::EveryPowerLoss,
        ]);
        options.retain(|inherited| self.has(*inherited));
        options.extend(option);
        Self::with_scenario_options(self.host.clone(), knobs, seed, options, false)
    }

    /// Lets the member at `address` exit without failing the run, although its disk is intact.
    pub(crate) fn allow_exits(&self, address: Address) {
        self.slot(address, |slot| slot.is_exempt = true);
    }

    /// Sets whether the oracles tolerate that members with the same cluster id have diverging histories.
    pub(crate) fn allow_fork(&self, allowed: bool) {
        self.lock().may_fork = allowed;
    }

    pub(crate) fn may_fork(&self) -> bool {
        self.lock().may_fork
    }

    /// Replaces the disk and backend of a stopped member with empty ones. The member keeps its flags.
    pub(crate) fn lose_disk(&self, address: Address) {
        self.slot(address, |slot| {
            slot.disk = MemDisk::default();
            slot.tables = MemBackend::default();
            slot.health = repairs::Health::default();
        });
    }

    /// Adds a stopped member at `address` with an existing disk and backend. Its `--initial-cluster` lists only itself.
    pub fn add_member(&self, address: Address, disk: MemDisk, tables: MemBackend) {
        self.add_slot(address, BTreeMap::from([(name(address), vec![peer_url(address)])]), false);
        self.set_storage(address, disk, tables);
    }

    /// Gives the stopped member at `address` another disk and backend.
    fn set_storage(&self, address: Address, disk: MemDisk, tables: MemBackend) {
        self.slot(address, |slot| {
            slot.disk = disk;
            slot.tables = tables;
        });
    }

    /// Creates the member at `address` from `backup`, as `snapshot restore` does, for a cluster with the addresses
    /// `members`. `bump` is added to the revision.
    pub(crate) fn restore_member(
        &self,
        address: Address,
        members: RangeInclusive<Address>,
        backup: &impl Tables,
        bump: u64,
    ) -> Result<(), Fault> {
        let initial_cluster: BTreeMap<_, _> = members.map(|n| (name(n), vec![peer_url(n)])).collect();
        let token = MemberOptions::new("", DATA.into()).token;
        let initial_members =
            Roster::initial(&initial_cluster, &token).map_err(|error| Fault::Refused(error.to_string()))?;
        let me = initial_members
            .members()
            .find(|member| member.name == name(address))
            .map(|member| member.id)
            .unwrap_or_default();
        let member = NewMember { data: DATA.into(), wal: None, founders: initial_members, me, bump };

        let disk = MemDisk::new();
        let tables = MemBackend::new();
        let restore =
            |disk: &MemDisk, tables: &MemBackend| make_member(disk, &member, backup, |_| Ok(tables.clone()));
        restore(&disk, &tables)?;
        if self.has(ScenarioOption::EveryPowerLoss) {
            self.lose_power_in_restores(&disk, &tables, restore);
        }
        self.add_slot(address, initial_cluster, false);
        self.set_storage(address, disk, tables);
        Ok(())
    }

    /// Copies the disk and backend of `member` to `address` in the cluster `to`, in the state that they would have if
    /// the process were ended now by `end`.
    pub(crate) fn copy_member(&self, member: Address, end: End, to: &Self, address: Address) {
        let found = self.slot(member, |slot| (slot.disk.fork(), slot.tables.clone(), slot.health.clone()));
        let Some((disk, tables, mut health)) = found else { return };
        disk.heal();
        if end == End::Power || disk.is_off() {
            disk.crash(|choices| to.rng.below(choices));
        } else {
            // After a kill, treat the page cache as written back: the oracles take what the copy holds now as durable.
            disk.crash(|choices| choices - 1);
        }
        let surviving_batches = to.rng.below(tables.unflushed() as u64 + 1) as usize;
        to.add_member(address, disk, tables.crash(surviving_batches));
        health.flawed = Flawed::default();
        to.slot(address, |slot| slot.health = health);
    }

    /// Returns whether the member's disk still has its bootstrap marker, which means that it has never taken part in
    /// its cluster.
    pub(crate) fn is_unadmitted(&self, address: Address) -> bool {
        self.disk(address).is_some_and(|disk| recovery::has_bootstrap_marker(&disk))
    }

    /// Returns whether the member at `address` has taken part in its cluster, and no fault has damaged its data.
    pub(crate) fn has_sound_data(&self, address: Address) -> bool {
        let state = self.lock();
        let Some(slot) = state.slots.get(&address) else { return false };
        let is_unadmitted = recovery::has_bootstrap_marker(&slot.disk);
        let is_damaged = slot.is_exempt || slot.health.damaged || recovery::is_under_repair(&slot.disk);
        slot.id.is_some() && !is_unadmitted && !is_damaged
    }

    /// Returns a copy of the member's backend with everything that it has applied, flushed or not.
    pub(crate) fn copy_of_tables(&self, address: Address) -> Option<MemBackend> {
        self.slot(address, |slot| slot.tables.crash(usize::MAX))
    }

    /// Replaces the backend of the stopped member at `address` with `tables`.
    pub(crate) fn set_tables(&self, address: Address, tables: MemBackend) {
        self.slot(address, |slot| slot.tables = tables);
    }

    /// Tells the oracles that the member's disk is damaged, possibly undetectably. The member may exit, fail to start,
    /// or lose votes and entries that it had acknowledged.
    pub fn exempt(&self, address: Address) {
        self.slot(address, |slot| {
            slot.is_exempt = true;
            slot.forgets = true;
            slot.health.damaged = true;
        });
    }

    /// Tells the oracles that the member's disk is damaged in a detectable way. The member may exit or fail to start,
    /// but must not continue as if its data were intact.
    pub fn exempt_from_starting(&self, address: Address) {
        self.slot(address, |slot| {
            slot.is_exempt = true;
            slot.health.damaged = true;
        });
    }

    /// Wipes the disk of a stopped member. The next process at `address` joins as a different member, with
    /// `initial_cluster` as its `--initial-cluster`.
    pub fn wipe(&self, address: Address, initial_cluster: BTreeMap<String, Vec<String>>) {
        self.slot(address, |slot| {
            slot.disk = MemDisk::new();
            slot.pace = Pace::new(&self.knobs);
            slot.tables = MemBackend::new();
            slot.initial_cluster = initial_cluster;
            slot.existing = true;
            slot.ports = BTreeSet::from([PEER_PORT]);
            if !self.has(ScenarioOption::VariedFaults) {
                slot.flags = None;
            }
            slot.id = None;
            slot.incarnation = 0;
            slot.is_exempt = false;
            slot.forgets = false;
            slot.health = repairs::Health::default();
            slot.given_up = false;
        });
    }

    /// Replaces the backend of a stopped member with an empty one. Its WAL and other files stay.
    pub fn lose_tables(&self, address: Address) {
        self.set_tables(address, MemBackend::new());
    }

    /// Stops tolerating exits of the member at `address`, because its disk turned out to be intact.
    pub fn forgive(&self, address: Address) {
        self.slot(address, |slot| slot.is_exempt = false);
    }

    /// Returns the reason for which the member's last process exited by itself. `None` if it did not, or if the member
    /// has been started again.
    pub fn last_words(&self, address: Address) -> Option<String> {
        self.slot(address, |slot| slot.exit_reason.clone()).flatten()
    }

    /// Returns whether the member at `address` is an initial member that has bootstrapped, and still waits for the
    /// others to admit it.
    pub fn waits(&self, address: Address) -> bool {
        if self.slot(address, |slot| slot.existing) == Some(true) {
            return false;
        }
        let Some(handle) = self.handle(address) else { return false };
        handle.members_known().iter().all(|member| !member.has_published())
    }

    /// Returns whether the member's `--initial-cluster` lists other members, which it can query when it starts.
    pub fn is_told_of_others(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.initial_cluster.len() > 1).unwrap_or(false)
    }

    /// Returns whether `member`, started on an empty disk, could bootstrap the cluster a second time. That needs a
    /// majority together with initial members that may never have heard from a leader, because their backends list no
    /// member as started.
    pub fn could_found_anew(&self, member: Address) -> bool {
        let mut unaware = 0;
        for (address, slot) in &self.lock().slots {
            if *address == member || slot.existing {
                continue;
            }
            let knows_of_a_start = Roster::load(&slot.tables)
                .is_ok_and(|roster| roster.members().any(|listed| listed.has_published()));
            if !knows_of_a_start {
                unaware += 1;
            }
        }
        unaware >= self.knobs.members as usize / 2
    }

    /// Returns whether any member currently has an empty disk in place of its own, after [`Self::unmount`].
    pub fn lacks_a_disk(&self) -> bool {
        self.lock().slots.values().any(|slot| slot.unmounted)
    }

    /// Returns whether the member at `address` has an empty disk in place of its own, after [`Self::unmount`].
    pub(crate) fn is_unmounted(&self, address: Address) -> bool {
        self.slot(address, |slot| slot.unmounted) == Some(true)
    }

    /// Replaces the disk and backend of a stopped member with empty ones, and returns the originals for
    /// [`Self::mount`].
    pub fn unmount(&self, address: Address) -> Option<Unmounted> {
        self.slot(address, |slot| {
            slot.unmounted = true;
            let disk = std::mem::replace(&mut slot.disk, MemDisk::new());
            let tables = std::mem::replace(&mut slot.tables, MemBackend::new());
            Unmounted { disk, tables, is_exempt: std::mem::replace(&mut slot.is_exempt, true) }
        })
    }

    /// Gives the member at `address` back the disk and backend that [`Self::unmount`] took from it.
    pub fn mount(&self, address: Address, unmounted: Unmounted) {
        let Unmounted { disk, tables, is_exempt } = unmounted;
        self.slot(address, |slot| {
            slot.disk = disk;
            slot.tables = tables;
            slot.is_exempt = is_exempt;
            slot.unmounted = false;
        });
    }

    /// Returns the addresses of the members whose exits the oracles tolerate, usually because a fault was injected into
    /// their disks.
    pub fn exempt_members(&self) -> Vec<Address> {
        let state = self.lock();
        state.slots.iter().filter(|(_, slot)| slot.is_exempt).map(|(address, _)| *address).collect()
    }

    /// Returns the paths of the member's WAL segments, snapshot files and saved key index.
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
