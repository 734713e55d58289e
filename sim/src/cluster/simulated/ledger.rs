//! Records every row that members write to their backends in the run's [`Ledger`]. The ledger oracle checks responses
//! against these rows, which also show the effects of calls that got no response.

use std::sync::Arc;

use kontiki::table::{Table, Write};

use super::{Occasion, SimCluster};
use crate::{
    base::{lock::lock, units::Address},
    check::ledger::{Circumstances, Ledger, is_checkpoint},
    cluster::backend::OnWrites,
    drivers::host::Host,
    history::Micros,
    plan::ScenarioOption,
};

impl<H: Host> SimCluster<H> {
    /// Returns the callback that records the backend writes of `member` in the run's ledger of rows.
    pub(super) fn on_rows(&self, member: Address) -> OnWrites {
        let ledger = self.ledger.clone();
        let host = self.host.clone();
        let net = self.net.clone();
        let occasions = self.occasions.clone();
        Arc::new(move |indices, writes| {
            if writes.iter().any(|write| matches!(write, Write::Put(Table::Auth, ..))) {
                occasions.report(member, Occasion::RightsChanged);
            }
            // etcd's database format has no lease checkpoints, so stop using it. In a cluster with a real etcd, members
            // clear them.
            if writes.iter().any(is_checkpoint) {
                net.send_etcd_snapshots(false);
            }
            lock(&ledger).take(member, Micros(host.now()), indices, writes);
        })
    }

    /// Returns a copy of the record of all rows that members have written so far, with the password behind each hash,
    /// for the oracles.
    pub(crate) fn ledger(&self) -> Ledger {
        let mut ledger = lock(&self.ledger).clone();
        for (hash, password) in lock(&self.hasher.0).iter() {
            ledger.hashed(hash, password);
        }
        ledger.set_circumstances(self.circumstances());
        ledger
    }

    /// Returns the most that any member's wall clock has been behind, and the most that any has been ahead, in
    /// milliseconds.
    pub(crate) fn wall_errors(&self) -> (u64, u64) {
        let mut most_behind = 0;
        let mut most_ahead = 0;
        for member in self.addresses() {
            let Some(clock) = self.clock(member) else { continue };
            let (behind, ahead) = clock.wall_errors();
            most_behind = most_behind.max(behind);
            most_ahead = most_ahead.max(ahead);
        }
        (most_behind, most_ahead)
    }

    fn circumstances(&self) -> Circumstances {
        let mut circumstances = Circumstances::default();
        if self.knobs.strict_reconfig_check {
            circumstances.absence_noticed_within = Some(Micros(self.knobs.absence_noticed_within()));
        }
        circumstances.pauses_handlers = self.has(ScenarioOption::Holds);
        circumstances.has_connections = self.host.has_wire();
        circumstances.relayed_until =
            self.net.relayed_until().into_iter().map(|(member, until)| (member, Micros(until))).collect();
        circumstances.pauses_of_all =
            self.lock().pauses.of_all.iter().map(|pause| Micros(pause.start)..Micros(pause.end)).collect();
        circumstances.token_ttl = Some(Micros::from_secs(self.knobs.token_life().as_secs()));
        let (behind_ms, ahead_ms) = self.wall_errors();
        circumstances.wall_clock_spread = Micros::from_millis(behind_ms + ahead_ms);
        circumstances
    }
}
