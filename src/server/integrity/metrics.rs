//! Exports the results of a member's integrity checks and its repair counts as Prometheus metrics, which are refreshed
//! on each scrape.

use std::sync::{Arc, atomic::Ordering};

use super::checked::CheckedMember;
use crate::{
    node::Condition,
    runtime::Runtime,
    server::{
        member::stats::Checked,
        metrics::{Metrics, catch_up, gauge},
    },
};

impl<R: Runtime> CheckedMember<R> {
    /// Registers the metrics for this member's integrity checks and repairs in `metrics`. They are refreshed on each
    /// scrape.
    pub fn show_in(&self, metrics: &Metrics) {
        let shown = metrics.add_integrity();
        let member = self.downgrade();
        let integrity = Arc::downgrade(&self.integrity);
        metrics.on_scrape(move || {
            let Some(handle) = member.upgrade() else { return };
            let Some(integrity) = integrity.upgrade() else { return };
            let Checked { tables, log, contents, state_hash, hash_kv, compaction } = &handle.stats().checked;
            for (check, time) in [
                ("tables", tables),
                ("log", log),
                ("contents", contents),
                ("state_hash", state_hash),
                ("hash_kv", hash_kv),
                ("compaction_hash", compaction),
            ] {
                shown.last_success.with_label_values(&[check]).set(gauge(time.get()));
            }
            let ledger = integrity.ledger();
            catch_up(&shown.repairs, ledger.count());
            shown.last_repair.set(gauge(ledger.last_time()));
            shown.damaged.set((handle.condition() != Condition::Sound).into());
            catch_up(&shown.scrubbed, handle.stats().scrubbed_bytes.get());
            shown.hash_known.set(integrity.hash_known.load(Ordering::Relaxed).into());
        });
    }
}
