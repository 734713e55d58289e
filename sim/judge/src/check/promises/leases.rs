//! The time that clients were promised for their leases, against what the log says of them.

use std::collections::BTreeMap;

use kontiki::{
    auth::Who,
    server::settings::MemberOptions,
    state::{Command, Request},
};

use super::Kept;
use crate::history::Micros;

/// Members count whole milliseconds.
const ROUNDING: u64 = 2_000;

/// All leases that a client or the log has named.
#[derive(Debug, Default)]
pub(super) struct Leases {
    pub drift_ppm: u64,
    all: BTreeMap<i64, Lease>,
}

#[derive(Debug, Default)]
struct Lease {
    /// A client was told that it lasts until then.
    promised: Micros,
    /// What a new leader adds to its time.
    extension: Micros,
    /// The seconds left by the newest committed checkpoint; 0 for all.
    checkpoint: i64,
    /// When the last revocation was committed. Responses to earlier requests may be of the revoked lease.
    revoked: Option<Micros>,
}

impl Lease {
    /// A leader that is elected now goes on from the checkpoint.
    fn is_honoured(&self, now: Micros, id: i64) -> Kept {
        let end = now.after(seconds(self.checkpoint)).after(self.extension);
        demand!(
            self.checkpoint <= 0 || end >= self.promised,
            "lease/checkpoint",
            "lease {id:x} is promised until {}, and a new leader would end it at {end} by the checkpoint in the log",
            self.promised
        );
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

    /// Until when a lease is promised; none if no client has heard of it, or it may be gone.
    pub fn promised(&self, id: i64) -> Option<Micros> {
        self.all.get(&id).filter(|lease| lease.promised > Micros(0)).map(|lease| lease.promised)
    }

    /// A request has been committed.
    pub fn committed(&mut self, now: Micros, request: &Request) -> Kept {
        match &request.command {
            Command::LeaseGrant { id, .. } => self.all.entry(id.0).or_default().checkpoint = 0,
            Command::LeaseRevoke { id } => {
                let (id, expires) = (id.0, request.auth_revision == Who::member().revision);
                let promised = self.promised(id).filter(|_| expires).unwrap_or_default();
                demand!(
                    now >= promised,
                    "lease/early",
                    "lease {id:x} has expired, and is promised until {promised}"
                );
                self.all.insert(id, Lease { revoked: Some(now), ..Lease::default() });
            }
            Command::LeaseCheckpoint(left) => {
                for (id, seconds) in left {
                    let lease = self.all.entry(id.0).or_default();
                    lease.checkpoint = *seconds;
                    lease.is_honoured(now, id.0)?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A member grants or renews a lease for `ttl` seconds, for a request that came at `asked`.
    pub fn promise(
        &mut self,
        now: Micros,
        asked: Micros,
        id: i64,
        ttl: i64,
        options: &MemberOptions,
    ) -> Kept {
        let lasts = ttl.unsigned_abs().saturating_mul(1_000_000u64.saturating_sub(self.drift_ppm));
        let lease = self.all.entry(id).or_default();
        if lease.revoked >= Some(asked) {
            return Ok(());
        }
        lease.promised = lease.promised.max(asked.after(Micros(lasts.saturating_sub(ROUNDING))));

        lease.extension = Micros::from_millis(options.tick_ms * options.election_ticks);
        lease.is_honoured(now, id)
    }

    /// A member says that a lease has `ttl` whole seconds left, or with -1 that it is gone. It was `promised` before the
    /// request came, at `asked`.
    pub fn has_left(
        &self,
        now: Micros,
        asked: Micros,
        id: i64,
        ttl: i64,
        promised: Micros,
        options: &MemberOptions,
    ) -> Kept {
        if self.all.get(&id).is_none_or(|lease| lease.revoked >= Some(asked)) {
            return Ok(());
        }
        demand!(ttl >= 0, "lease/gone", "lease {id:x} is said to be gone, and no revocation is committed");
        // The leader's time is that of its last tick.
        let end = now.after(seconds(ttl.saturating_add(1))).after(Micros::from_millis(2 * options.tick_ms));
        demand!(
            end >= promised,
            "lease/early",
            "lease {id:x} has {ttl} s left, and is promised until {promised}"
        );
        Ok(())
    }
}
