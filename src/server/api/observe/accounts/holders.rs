//! Records which client last granted or renewed each lease, so that `inspect` can show who holds it. The table is
//! bounded: when it is full, the least recently seen half is dropped.
#![allow(clippy::disallowed_types, reason = "under madsim, tokio's Instant is std's on a simulated clock")]

use std::{collections::BTreeMap, sync::Arc};

use tokio::time::Instant;

use super::{busiest::median, caller::Caller};
use crate::types::LeaseId;

const LEASES_MAX: usize = 65_536;

#[derive(Clone, Debug)]
pub(crate) struct Holder {
    pub caller: Arc<Caller>,
    /// When this member first saw a grant or renewal of the lease. `last_seen_at` is the time of the latest one.
    pub first_seen_at: Instant,
    pub last_seen_at: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Holders(BTreeMap<LeaseId, Holder>);

impl Holders {
    /// Records that `caller` has renewed `lease`, or has been granted it if `granted` is set. A grant resets the entry,
    /// because an id can be reused after its lease expires or is revoked.
    pub fn note(&mut self, lease: LeaseId, caller: &Arc<Caller>, granted: bool, now: Instant) {
        if let Some(holder) = self.0.get_mut(&lease)
            && !granted
        {
            holder.last_seen_at = now;
            if holder.caller.id != caller.id {
                holder.caller = Arc::clone(caller);
            }
            return;
        }
        if self.0.len() == LEASES_MAX {
            let stale = median(self.0.values().map(|holder| holder.last_seen_at).collect());
            self.0.retain(|_, holder| holder.last_seen_at > stale);
        }
        self.0.insert(lease, Holder { caller: Arc::clone(caller), first_seen_at: now, last_seen_at: now });
    }

    pub fn get(&self, lease: LeaseId) -> Option<Holder> {
        self.0.get(&lease).cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn renewed_lease_survives_eviction_from_the_holders_table() {
        let mut holders = Holders::default();
        let caller = Arc::default();
        let start = Instant::now();
        for n in 1..200_000 {
            let now = start + Duration::from_millis(n);
            holders.note(LeaseId(n as i64), &caller, true, now);
            if n % 10_000 == 0 {
                holders.note(LeaseId(1), &caller, false, now);
            }
            assert!(holders.0.len() <= LEASES_MAX);
        }
        assert_eq!(
            holders.get(LeaseId(1)).expect("it is kept").first_seen_at,
            start + Duration::from_millis(1)
        );
        assert!(holders.get(LeaseId(2)).is_none());
    }
}
