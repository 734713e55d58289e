//! Simulated name servers for the madsim driver. They can be slow, fail, lose a name, or give it a new address.
//!
//! Once a run uses names, the host in each peer URL counts as a name. A member resolves it through the production table
//! of lookups before it connects. An answer is the number of times that the machine has moved, and only its current
//! number reaches the machine.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::MutexGuard,
};

use futures_util::future::join_all;
use kontiki::internals::{LookupError, Lookups};

use crate::{
    base::{
        lock::lock,
        units::{Address, Micros, address_of},
    },
    cluster::net::Net,
    drivers::host::Host,
};

/// How long a working name server takes to respond.
const RESPONSE_TIME: Micros = 1_000;

/// How often a delayed lookup checks whether the name servers have been restored.
const POLL_INTERVAL: Micros = 100_000;

/// The state of the name servers, and each member process's table of lookups.
#[derive(Default)]
pub(super) struct Names {
    is_used: bool,
    /// The time that each lookup loses at name servers that are down.
    delay: Micros,
    is_failing: bool,
    /// The machines whose names don't exist.
    removed: BTreeSet<Address>,
    /// How many times each machine has moved to a new IP address.
    moves: BTreeMap<Address, u32>,
    lookups: BTreeMap<Address, Lookups<u32>>,
}

impl Names {
    fn location(&self, machine: Address) -> u32 {
        self.moves.get(&machine).copied().unwrap_or(0)
    }
}

impl<H: Host> Net<H> {
    fn names(&self) -> MutexGuard<'_, Names> {
        lock(&self.shared().names)
    }

    /// Makes members look up their peers' names before each connection. It needs the madsim driver.
    pub fn use_names(&self) {
        assert!(self.host.has_wire(), "only the madsim driver resolves names");
        self.names().is_used = true;
    }

    /// Makes each lookup take `delay` longer, as it does while a name server is down.
    pub fn delay_lookups(&self, delay: Micros) {
        self.names().delay = delay;
    }

    /// Makes each lookup fail, as it does while all name servers are down.
    pub fn fail_lookups(&self) {
        self.names().is_failing = true;
    }

    /// Makes the name servers respond with "no such host" for the name of `machine`.
    pub fn remove_name(&self, machine: Address) {
        self.names().removed.insert(machine);
    }

    /// Gives `machine` a new IP address, and updates its name's record. New connections to the old address fail.
    pub fn move_machine(&self, machine: Address) {
        *self.names().moves.entry(machine).or_default() += 1;
    }

    /// Ends all faults of the name servers, and restores the names that were removed.
    pub fn restore_name_servers(&self) {
        let mut names = self.names();
        names.delay = 0;
        names.is_failing = false;
        names.removed.clear();
    }

    /// Drops the lookups and the last good answers of the process at `address`, which has exited.
    pub(super) fn forget_lookups(&self, address: Address) {
        if self.host.has_wire() {
            self.names().lookups.remove(&address);
        }
    }

    /// Implements `Runtime::look_up_ahead` for the member at `from`.
    pub(crate) async fn look_up_ahead(&self, from: Address, urls: &[String]) {
        if self.host.has_wire() {
            let peers = urls.iter().filter_map(|url| address_of(url));
            join_all(peers.map(|peer| self.resolve_peer(from, peer))).await;
        }
    }

    /// Resolves the name of `to` for a dial by the member at `from`. Fails unless the answer leads to that machine.
    pub(super) async fn resolve_peer(&self, from: Address, to: Address) -> io::Result<()> {
        if !self.names().is_used {
            return Ok(());
        }
        let lookups = self.names().lookups.entry(from).or_default().clone();
        let result = lookups.for_dial(&to.to_string(), self.clone().query(to)).await;
        let location = result.map_err(io::Error::other)?;
        if location != self.names().location(to) {
            self.probe.count("names: dial of an old address");
            return Err(io::ErrorKind::HostUnreachable.into());
        }
        if self.names().is_failing {
            self.probe.count("names: dial while lookups fail");
        }
        Ok(())
    }

    async fn query(self, machine: Address) -> Result<u32, LookupError> {
        self.probe.count("names: lookup");
        let started_at = self.host.now();
        loop {
            let ends_at = started_at + self.names().delay;
            let remaining = ends_at.saturating_sub(self.host.now());
            if remaining == 0 {
                break;
            }
            self.host.sleep(remaining.min(POLL_INTERVAL)).await;
        }
        self.host.sleep(RESPONSE_TIME).await;

        let names = self.names();
        if names.is_failing {
            return Err(LookupError::Failed("temporary failure in name resolution".into()));
        }
        if names.removed.contains(&machine) {
            return Err(LookupError::NoSuchHost);
        }
        Ok(names.location(machine))
    }
}
