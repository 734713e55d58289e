//! Connects each started member to the `Observer`, which checks its invariants. From then on the member's disk
//! operations and client requests are reported to the observer, and disk operations also trigger simulated power losses
//! on copies.

use kontiki::{
    runtime::Clock as _,
    server::api::MemberApi as _,
    storage::{DiskEvent, MemBackend, Paths},
    table::{Table, Tables as _},
};

use super::{DATA, SimHandle, World, power_losses::Occasion};
use crate::{
    base::{fiber::atomically, units::Address},
    check::{
        Exemption,
        promises::{DurableLog, Request, Started},
    },
    cluster::{
        durable_wal::DurableWal,
        observer::{Machine, applied_index},
    },
    drivers::host::Host,
    history::Call,
};

impl<H: Host> World<H> {
    /// Begins to check the invariants of a member that has completed its start, and hooks into its disk operations.
    pub(super) fn observe(&self, address: Address, handle: &SimHandle<H>) {
        let found = self.slot(address, |slot| {
            let founds = slot.id.is_none() && !slot.existing;
            let machine = (slot.disk.clone(), slot.tables.clone(), slot.clock.clone());
            (!slot.unmounted).then(|| (machine, slot.started_with.clone(), founds, slot.forgets))
        });
        let Some(((disk, tables, clock), Some(options), founds, forgets)) = found.flatten() else {
            return Exemption::WithoutDisk.count();
        };
        let node = handle.header().member.0;
        let paths = Paths::new(DATA.as_ref(), None);
        let mut wal = DurableWal::new(paths.wal.clone());
        let mut log = DurableLog::default();
        wal.dir_synced(&disk).into_iter().for_each(|record| log.take(record));
        if let Some(why) = wal.undecodable()
            && !Exemption::RecoveryDamaged.applies(self.is_damaged(address))
        {
            self.fail(format!("oracle/blind: member {address} has started on {why}"));
        }
        let flushed = tables.crash(0);
        let position = |tables: &MemBackend| {
            let row = tables.get(Table::Meta, b"confState").expect("tables in memory can be read");
            (applied_index(tables), row.and_then(|row| self.configuration(address, &row)))
        };
        let (applied, config) = position(&flushed);
        let (replayed, replayed_config) = atomically(|| position(&tables));
        let rebuilds = Some(log.snapshot().last.index.0).filter(|snapshot| applied < *snapshot);
        let started = Started {
            log,
            applied,
            config,
            revision: handle.header().revision.0,
            founds,
            forgets,
            options: &options,
            clock: clock.now().0,
        };
        let clock = Box::new(move || clock.now().0);
        self.observer.started(
            node,
            Machine { disk: disk.clone(), paths, wal, tables, clock, rebuilds },
            started,
        );
        if replayed > applied {
            self.probe.count("entries applied during a start");
            self.observer.replayed(node, replayed, replayed_config);
        }
        let world = self.clone();
        disk.observe(move |event| {
            world.observer.disk_changed(node, event);
            if matches!(event, DiskEvent::Removed) {
                atomically(|| world.note_purge(address));
            }
            if let Some(occasion) = Occasion::after(event) {
                atomically(|| world.try_power_loss(address, node, occasion));
            }
        });
        let world = self.clone();
        disk.observe_syncs(move |sectors| {
            if sectors > 0 {
                atomically(|| world.try_power_loss(address, node, Occasion::Sync(sectors)));
            }
        });
        self.try_power_loss(address, node, Occasion::Start);
    }

    /// Tells the invariant checker that a client's request has reached the member at `address`. Pass the result to
    /// `Observer::response` with the response.
    pub(crate) fn note_request(&self, address: Address, call: &Call) -> Option<Request> {
        self.observer.request(self.id(address)?.0, call)
    }
}
