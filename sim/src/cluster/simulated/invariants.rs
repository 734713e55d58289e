//! Connects each started member to the `Observer`, which checks its invariants. From then on the member's disk
//! operations and client requests are reported to the observer, and disk operations also trigger simulated power losses
//! on copies.

use kontiki::{
    runtime::Clock as _,
    server::{api::MemberApi as _, settings::MemberOptions},
    storage::{DiskEvent, MemBackend, MemDisk, Paths},
    table::{Table, Tables as _},
};

use super::{DATA, SimCluster, SimHandle, power_losses::Occasion};
use crate::{
    base::{fiber::atomically, units::Address},
    check::{
        Exemption,
        invariants::{DurableLog, Request, Started},
    },
    cluster::{
        clock::SimClock,
        durable_wal::DurableWal,
        observer::{Machine, applied_index},
    },
    drivers::host::Host,
    history::{Call, Configuration},
};

/// The parts of a member's slot that the observer needs after a start.
struct StartedMember<H> {
    disk: MemDisk,
    tables: MemBackend,
    clock: SimClock<H>,
    options: MemberOptions,
    /// Whether this is the first start of an initial member.
    is_bootstrap: bool,
    forgets: bool,
}

impl<H: Host> SimCluster<H> {
    /// Returns the parts of the member at `address`, or `None` if it runs without its own disk.
    fn started_member(&self, address: Address) -> Option<StartedMember<H>> {
        let state = self.lock();
        let slot = state.slots.get(&address)?;
        if slot.unmounted {
            return None;
        }
        Some(StartedMember {
            disk: slot.disk.clone(),
            tables: slot.tables.clone(),
            clock: slot.clock.clone(),
            options: slot.started_with.clone()?,
            is_bootstrap: slot.id.is_none() && !slot.existing,
            forgets: slot.forgets,
        })
    }

    /// Returns the applied index and the Raft configuration in `tables`, a backend of the member at `address`.
    fn applied_state(&self, address: Address, tables: &MemBackend) -> (u64, Option<Configuration>) {
        let row = tables.get(Table::Meta, b"confState").expect("tables in memory can be read");
        (applied_index(tables), row.and_then(|row| self.configuration(address, &row)))
    }

    /// Begins to check the invariants of a member that has completed its start, and hooks into its disk operations.
    pub(super) fn observe(&self, address: Address, handle: &SimHandle<H>) {
        let Some(member) = self.started_member(address) else {
            Exemption::WithoutDisk.count();
            return;
        };
        let StartedMember { disk, tables, clock, options, is_bootstrap, forgets } = member;
        let node = handle.header().member.0;
        let paths = Paths::new(DATA.as_ref(), None);
        let mut wal = DurableWal::new(paths.wal.clone());
        let mut log = DurableLog::default();
        for record in wal.dir_synced(&disk) {
            log.take(record);
        }
        if let Some(why) = wal.decode_error()
            && !Exemption::RecoveryDamaged.applies(self.is_damaged(address))
        {
            self.fail(format!("oracle/blind: member {address} has started on {why}"));
        }

        let flushed = tables.crash(0);
        let (applied, config) = self.applied_state(address, &flushed);
        let (replayed, replayed_config) = atomically(|| self.applied_state(address, &tables));
        let snapshot = log.snapshot().last.index.0;
        let rebuilds = if applied < snapshot { Some(snapshot) } else { None };
        let started = Started {
            log,
            applied,
            config,
            revision: handle.header().revision.0,
            founds: is_bootstrap,
            forgets,
            options: &options,
            clock: clock.now().0,
        };
        let clock = Box::new(move || clock.now().0);
        let machine = Machine { disk: disk.clone(), paths, wal, tables, clock, rebuilds };
        self.observer.started(node, machine, started);
        if replayed > applied {
            self.probe.count("entries applied during a start");
            self.observer.replayed(node, replayed, replayed_config);
        }

        self.observe_disk(address, node, &disk);
        self.try_power_loss(address, node, Occasion::Start);
    }

    /// Reports each operation on the member's `disk` to the oracles, and tries power losses at some of them.
    fn observe_disk(&self, address: Address, node: u64, disk: &MemDisk) {
        let cluster = self.clone();
        disk.observe(move |event| {
            cluster.observer.disk_changed(node, event);
            if matches!(event, DiskEvent::Removed) {
                atomically(|| cluster.note_purge(address));
            }
            if let Some(occasion) = Occasion::after(event) {
                atomically(|| cluster.try_power_loss(address, node, occasion));
            }
        });
        let cluster = self.clone();
        disk.observe_syncs(move |sectors| {
            if sectors > 0 {
                atomically(|| cluster.try_power_loss(address, node, Occasion::Sync(sectors)));
            }
        });
    }

    /// Tells the invariant checker that a client's request has reached the member at `address`. Pass the result to
    /// `Observer::response` with the response.
    pub(crate) fn note_request(&self, address: Address, call: &Call) -> Option<Request> {
        self.observer.request(self.id(address)?.0, call)
    }
}
