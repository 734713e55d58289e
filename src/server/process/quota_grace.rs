//! Prevents an upgrade from making a store read-only by pushing it over its quota. The storage watch applies this grace
//! once a second.
//!
//! Earlier releases checked the quota against compressed bytes. If a store from such a release is over or near its
//! quota in uncompressed bytes, it continues to count compressed bytes. That ends permanently once it is clearly below
//! the quota.

use crate::{
    error::Fault,
    storage::{Backend as _, RocksBackend},
};

/// The percentage of the quota below which a store from an earlier release permanently switches from counting
/// compressed bytes to counting uncompressed bytes.
const END_PERCENT: u64 = 90;

/// The number of once-a-second storage checks between repetitions of the warning that the quota still counts compressed
/// bytes: five minutes.
const WARN_EVERY: u64 = 300;

#[derive(Default)]
pub(super) struct QuotaGrace {
    checks: u64,
}

impl QuotaGrace {
    /// Returns how many of the bytes in use are exempt from `quota` because the store still counts compressed bytes, as
    /// earlier releases did. Ends that exemption permanently once usage is below `END_PERCENT` of the quota.
    pub fn allowance(&mut self, tables: &RocksBackend, quota: u64) -> Result<u64, Fault> {
        let Some(compressed) = tables.compressed_size()? else { return Ok(0) };
        let in_use = tables.size_in_use()?;
        if in_use < quota / 100 * END_PERCENT {
            tables.forget_compressed_size()?;
            if self.checks > 0 {
                tracing::info!(db_size_in_use = in_use, "the quota now counts uncompressed bytes");
            }
            return Ok(0);
        }
        if self.checks.is_multiple_of(WARN_EVERY) {
            tracing::warn!(
                db_size_in_use = in_use,
                quota_backend_bytes = quota,
                compressed_bytes = compressed,
                "the store is over or near its quota, which now counts uncompressed bytes as etcd's does; this member \
                 goes on counting compressed bytes for now: raise --quota-backend-bytes"
            );
        }
        self.checks += 1;
        Ok(in_use.saturating_sub(compressed))
    }
}
