//! The part of the `Invariants` oracle that tracks how long each lease was guaranteed to clients. It checks committed
//! expiries, lease checkpoints and reported TTLs against those guarantees.

use std::collections::BTreeMap;

use kontiki::{
    auth::Who,
    server::settings::MemberOptions,
    state::{Command, Request},
};

use super::Kept;
use crate::history::Micros;

/// The tolerance on a lease's deadline in microseconds, because members count time in whole milliseconds.
const ROUNDING: u64 = 2_000;

/// The oracle's record of every lease that has appeared in a response or a committed entry.
#[derive(Debug, Default)]
pub(super) struct Leases {
    pub drift_ppm: u64,
    all: BTreeMap<i64, Lease>,
}

#[derive(Debug, Default)]
struct Lease {
    /// The latest time until which a client was told that the lease lasts.
    guaranteed_until: Micros,
    /// The time that a new leader adds to the lease: one election timeout.
    extension: Micros,
    /// The lease's remaining seconds according to its newest committed checkpoint; 0 means the full TTL.
    checkpoint: i64,
    /// When the last revocation of this lease id was committed. Responses to earlier requests may concern the revoked
    /// lease.
    revoked_at: Option<Micros>,
}

impl Lease {
    /// Checks that a leader elected at `now`, which would resume the lease from its checkpoint, would not expire it
    /// earlier than a client was told.
    fn check_honoured(&self, now: Micros, id: i64) -> Kept {
        let end = now.after(seconds(self.checkpoint)).after(self.extension);
        if self.checkpoint > 0 {
            demand!(
                end >= self.guaranteed_until,
                "lease/checkpoint",
                "lease {id:x} is promised until {}, and a new leader would end it at {end} by the checkpoint in the log",
                self.guaranteed_until
            );
        }
        Ok(())
    }
}

fn seconds(seconds: i64) -> Micros {
    Micros(seconds.max(0).unsigned_abs().saturating_mul(1_000_000))
}

impl Leases {
    pub fn new(drift_ppm: u64) -> Self {
        Self { drift_ppm, all: BTreeMap::new() }
    }

    /// Returns the time until which the lease `id` was guaranteed to a client. `None` if no client was given a TTL for
    /// it, or it has been revoked since.
    pub fn promised(&self, id: i64) -> Option<Micros> {
        self.all
            .get(&id)
            .filter(|lease| lease.guaranteed_until > Micros(0))
            .map(|lease| lease.guaranteed_until)
    }

    /// Records a newly committed lease grant, revocation or checkpoint, and checks that an expiry or checkpoint does
    /// not cut a lease short. Other requests are ignored.
    pub fn committed(&mut self, now: Micros, request: &Request) -> Kept {
        match &request.command {
            Command::LeaseGrant { id, .. } => self.all.entry(id.0).or_default().checkpoint = 0,
            Command::LeaseRevoke { id } => {
                let id = id.0;
                let expires = request.auth_revision == Who::member().revision;
                if expires && let Some(promised) = self.promised(id) {
                    demand!(
                        now >= promised,
                        "lease/early",
                        "lease {id:x} has expired, and is promised until {promised}"
                    );
                }
                self.all.insert(id, Lease { revoked_at: Some(now), ..Lease::default() });
            }
            Command::LeaseCheckpoint(checkpoints) => {
                for (id, seconds) in checkpoints {
                    let lease = self.all.entry(id.0).or_default();
                    lease.checkpoint = *seconds;
                    lease.check_honoured(now, id.0)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Records that a member has granted or renewed the lease `id` for `ttl` seconds, for a request that arrived at
    /// `requested_at`. Checks that the lease's checkpoint allows that much time.
    pub fn record_guarantee(
        &mut self,
        now: Micros,
        requested_at: Micros,
        id: i64,
        ttl: i64,
        options: &MemberOptions,
    ) -> Kept {
        let lasts = ttl.unsigned_abs().saturating_mul(1_000_000u64.saturating_sub(self.drift_ppm));
        let lease = self.all.entry(id).or_default();
        if lease.revoked_at >= Some(requested_at) {
            return Ok(());
        }
        lease.guaranteed_until =
            lease.guaranteed_until.max(requested_at.after(Micros(lasts.saturating_sub(ROUNDING))));

        lease.extension = Micros::from_millis(options.tick_ms * options.election_ticks);
        lease.check_honoured(now, id)
    }

    /// Checks a response which says that the lease `id` has `ttl` whole seconds left, or with -1 that it is gone.
    /// `promised` is the time until which the lease was guaranteed before the request arrived at `requested_at`.
    pub fn check_remaining_ttl(
        &self,
        now: Micros,
        requested_at: Micros,
        id: i64,
        ttl: i64,
        promised: Micros,
        options: &MemberOptions,
    ) -> Kept {
        if self.all.get(&id).is_none_or(|lease| lease.revoked_at >= Some(requested_at)) {
            return Ok(());
        }
        demand!(ttl >= 0, "lease/gone", "lease {id:x} is said to be gone, and no revocation is committed");
        // The leader computes the TTL from the time of its last tick.
        let end = now.after(seconds(ttl.saturating_add(1))).after(Micros::from_millis(2 * options.tick_ms));
        demand!(
            end >= promised,
            "lease/early",
            "lease {id:x} has {ttl} s left, and is promised until {promised}"
        );
        Ok(())
    }
}
