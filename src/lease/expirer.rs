//! Tracks lease expiry on the leader. The node asks the [`Expirer`] which revocations and lease checkpoints to propose,
//! and passes renewals to it.

use crate::lease::LeaseChange;
use std::collections::{BTreeMap, BTreeSet};

use crate::types::{Instant, LeaseId};

/// The settings of an [`Expirer`]: the rate limit for revocations, lease checkpoints, and the minimum TTL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpirerOptions {
    /// The length of the window over which revocations are rate-limited, in milliseconds. [`Expirer::due`] should be
    /// called about once per window.
    pub window_ms: u64,
    /// The maximum number of lease revocations proposed within one rate-limit window (`window_ms`).
    pub window_revokes_max: usize,
    /// After this many milliseconds, a revocation that has not been applied is proposed again.
    pub retry_ms: u64,
    /// The maximum number of leases that a new leader schedules to expire within any one second. It applies only if
    /// there are at least [`ExpirerOptions::spread_leases_min`] leases.
    pub spread_per_second_max: usize,
    /// The number of leases at or above which a new leader spreads their expiry times, so that they don't all expire at
    /// once.
    pub spread_leases_min: usize,
    /// The interval between checkpoints of a lease's remaining TTL, in milliseconds. `None` disables lease checkpoints.
    pub checkpoint_ms: Option<u64>,
    /// The maximum number of leases in one lease checkpoint entry.
    pub checkpoint_leases_max: usize,
    /// The minimum lease TTL, in seconds. The expirer raises smaller TTLs, because etcd members log the TTL as
    /// requested and raise it only when they apply the entry.
    pub ttl_min: i64,
    /// How far the `now` that callers pass may lag behind the real time, in milliseconds. It is added to the expiry
    /// time of each grant and renewal, so that no lease expires early.
    pub slack_ms: u64,
}

impl Default for ExpirerOptions {
    /// Returns etcd's values: at most 500 revocations per half second, retried after 3 s. With 1000 leases or more, a
    /// new leader spreads expiry to 750 leases per second.
    fn default() -> Self {
        Self {
            window_ms: 500,
            window_revokes_max: 500,
            retry_ms: 3000,
            spread_per_second_max: 750,
            spread_leases_min: 1000,
            checkpoint_ms: None,
            checkpoint_leases_max: 1000,
            ttl_min: 1,
            slack_ms: 0,
        }
    }
}

/// The result of a renewal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewal {
    /// The lease was renewed. The value is its full TTL, in seconds.
    Renewed(i64),
    /// The lease was renewed to this TTL in seconds, but the log may hold a lease checkpoint with less time. Respond to
    /// the client only after a checkpoint of 0 (the full TTL) has been applied, or the next leader would expire the
    /// lease too early.
    AfterCheckpoint(i64),
    /// The lease has expired, but its revocation has not been applied yet. Until then, no client may be told that the
    /// lease is gone: its keys still exist, and a leader change would restore its TTL.
    Ending,
    /// There is no such lease.
    NotFound,
}

#[derive(Clone, Copy, Debug)]
struct Clock {
    ttl: i64,
    expiry: Instant,
    /// When [`Expirer::due`] next returns the lease: at its expiry, or when its revocation must be proposed again.
    wake: Instant,
    /// Whether the lease's revocation has been proposed.
    ending: bool,
    /// Whether the log may hold a checkpoint that gives the lease less than its full TTL.
    checkpointed: bool,
    /// Whether the lease has been extended after a pause of the leader's process since it was last renewed.
    extended: bool,
    /// When the lease is checkpointed next.
    checkpoint: Option<Instant>,
}

impl Clock {
    fn new(ttl: i64, expiry: Instant, checkpointed: bool) -> Self {
        Self { ttl, expiry, wake: expiry, ending: false, checkpointed, extended: false, checkpoint: None }
    }
}

/// Tracks when each lease expires, and schedules revocations and lease checkpoints. Only the leader has an expirer, and
/// it builds one for each term.
#[derive(Clone, Debug)]
pub struct Expirer {
    options: ExpirerOptions,
    clocks: BTreeMap<LeaseId, Clock>,
    wakes: BTreeSet<(Instant, LeaseId)>,
    window: Instant,
    window_revokes: usize,
    /// When each lease is checkpointed next, earliest first.
    checkpoints: BTreeSet<(Instant, LeaseId)>,
}

impl Expirer {
    /// Creates the expirer of a new leader. `leases` yields each lease's id, granted TTL and checkpointed remaining TTL
    /// (0 if none), in seconds. Each lease expires after its remaining or full TTL plus `extend_ms` (the election
    /// timeout). If many leases would expire together, their expiry times are spread.
    pub fn new(
        options: ExpirerOptions,
        leases: impl Iterator<Item = (LeaseId, i64, i64)>,
        extend_ms: u64,
        now: Instant,
    ) -> Self {
        let mut expirer = Self {
            options,
            clocks: BTreeMap::new(),
            wakes: BTreeSet::new(),
            window: now,
            window_revokes: 0,
            checkpoints: BTreeSet::new(),
        };
        let mut leases: Vec<_> = leases
            .map(|(id, ttl, remaining)| {
                let ttl = ttl.max(options.ttl_min);
                let left = if remaining > 0 { remaining } else { ttl };
                (after_seconds(now, left).after(extend_ms), id, ttl, remaining > 0)
            })
            .collect();
        expirer.spread(&mut leases);
        for (expiry, id, ttl, checkpointed) in leases {
            expirer.set(id, Clock::new(ttl, expiry, checkpointed));
            expirer.plan_checkpoint(id, now);
        }
        expirer
    }

    /// Sorts `leases` by expiry time, the first field. If there are at least `spread_leases_min`, delays them so that
    /// at most `spread_per_second_max` expire within any second.
    fn spread(&self, leases: &mut [(Instant, LeaseId, i64, bool)]) {
        leases.sort_unstable();
        let ExpirerOptions { spread_leases_min, spread_per_second_max, .. } = self.options;
        if leases.len() >= spread_leases_min {
            for at in spread_per_second_max..leases.len() {
                leases[at].0 = leases[at].0.max(leases[at - spread_per_second_max].0.after(1000));
            }
        }
    }

    /// Extends the leases after the leader's process was paused from `paused` until `now`.
    ///
    /// As in [`Expirer::new`], each lease that had not expired before the pause gets its full TTL plus `extend_ms`. A
    /// checkpointed lease gets the time that it had left plus `extend_ms`. Until a lease is renewed, further pauses add
    /// only their own duration; otherwise they could keep a dead client's lease alive forever.
    pub(crate) fn extend_after_pause(&mut self, paused: Instant, now: Instant, extend_ms: u64) {
        let living = self.clocks.iter().filter(|(_, clock)| !clock.ending && clock.expiry > paused);
        let extended = living.map(|(id, clock)| {
            let resumed = now.after(clock.expiry.since(paused));
            let end = match (clock.extended, clock.checkpointed) {
                (true, _) => resumed,
                (false, true) => resumed.after(extend_ms),
                (false, false) => after_seconds(now, clock.ttl).after(extend_ms),
            };
            (end.max(clock.expiry), *id, clock.ttl, clock.checkpointed)
        });
        let mut leases: Vec<_> = extended.collect();
        self.spread(&mut leases);
        for (expiry, id, ..) in leases {
            self.set(id, Clock { expiry, wake: expiry, extended: true, ..self.clocks[&id] });
        }
    }

    /// Updates the expiry schedule for a grant, revocation or lease checkpoint that has been applied.
    pub fn applied(&mut self, change: LeaseChange, now: Instant) {
        match change {
            LeaseChange::Granted(id, ttl) => {
                let ttl = ttl.max(self.options.ttl_min);
                self.set(id, Clock::new(ttl, self.expiry(now, ttl), false));
                self.plan_checkpoint(id, now);
            }
            LeaseChange::Revoked(id) => {
                if let Some(clock) = self.clocks.remove(&id) {
                    self.wakes.remove(&(clock.wake, id));
                    clock.checkpoint.map(|at| self.checkpoints.remove(&(at, id)));
                    self.check();
                }
            }
            LeaseChange::Checkpointed(id, remaining) => {
                if let Some(clock) = self.clocks.get_mut(&id) {
                    clock.checkpointed = remaining > 0;
                }
            }
        }
    }

    /// Renews a lease for a client.
    pub fn renew(&mut self, id: LeaseId, now: Instant) -> Renewal {
        let Some(clock) = self.clocks.get(&id).copied() else { return Renewal::NotFound };
        // An expired lease stays expired, even if its revocation has not been proposed yet.
        if clock.ending || clock.expiry <= now {
            return Renewal::Ending;
        }
        let expiry = self.expiry(now, clock.ttl).max(clock.expiry);
        self.set(id, Clock { expiry, wake: expiry, extended: false, ..clock });
        if clock.checkpointed { Renewal::AfterCheckpoint(clock.ttl) } else { Renewal::Renewed(clock.ttl) }
    }

    /// Returns the expired leases whose revocation must be proposed now: at most `max`, and at most
    /// `window_revokes_max` per window. A lease that is not revoked within `retry_ms` is returned again.
    pub fn due(&mut self, now: Instant, max: usize) -> Vec<LeaseId> {
        if now.since(self.window) >= self.options.window_ms {
            self.window = now;
            self.window_revokes = 0;
        }
        let room = self.options.window_revokes_max.saturating_sub(self.window_revokes).min(max);
        let due: Vec<LeaseId> =
            self.wakes.iter().take(room).take_while(|(wake, _)| *wake <= now).map(|(_, id)| *id).collect();
        for id in &due {
            let clock = self.clocks[id];
            assert!(clock.expiry <= now, "lease {id} expired early: expiry {:?}, now {now:?}", clock.expiry);
            self.set(*id, Clock { wake: now.after(self.options.retry_ms), ending: true, ..clock });
        }
        self.window_revokes += due.len();
        due
    }

    /// When [`Expirer::due`] or [`Expirer::checkpoint`] must be called next; None if there is nothing to wait for.
    pub fn next_wake(&self) -> Option<Instant> {
        let first = |set: &BTreeSet<(Instant, LeaseId)>| set.first().map(|(wake, _)| *wake);
        let due = first(&self.wakes).map(|wake| {
            let full = self.window_revokes >= self.options.window_revokes_max;
            if full { wake.max(self.window.after(self.options.window_ms)) } else { wake }
        });
        due.into_iter().chain(first(&self.checkpoints)).min()
    }

    /// The leases to checkpoint now, with their remaining seconds. The caller proposes them.
    pub fn checkpoint(&mut self, now: Instant) -> Vec<(LeaseId, i64)> {
        let mut checkpoints = Vec::new();
        while let Some((at, id)) = self.checkpoints.first().copied() {
            if at > now || checkpoints.len() >= self.options.checkpoint_leases_max {
                break;
            }
            self.checkpoints.remove(&(at, id));
            let Some(clock) = self.clocks.get(&id) else { continue };
            // Round up, because the next leader must not expire the lease early.
            let remaining = clock.expiry.since(now).div_ceil(1000) as i64;
            if !clock.ending && remaining > 0 && remaining < clock.ttl {
                checkpoints.push((id, remaining));
                // From now on, the checkpoint may be in the log. A renewal must undo it there, or the next leader could
                // forget the renewal.
                if let Some(clock) = self.clocks.get_mut(&id) {
                    clock.checkpointed = true;
                }
            }
            self.plan_checkpoint(id, now);
        }
        checkpoints
    }

    /// Schedules the next checkpoint of a lease, if checkpoints are enabled and its TTL is longer than the checkpoint
    /// interval.
    fn plan_checkpoint(&mut self, id: LeaseId, now: Instant) {
        let Some(interval) = self.options.checkpoint_ms else { return };
        let Some(clock) = self.clocks.get_mut(&id) else { return };
        if clock.ttl as u64 * 1000 > interval {
            let at = now.after(interval);
            clock.checkpoint = Some(at);
            self.checkpoints.insert((at, id));
        }
    }

    /// Returns the whole seconds that a lease has left: 0 if it has expired but is not revoked yet, `None` if it does
    /// not exist.
    pub fn remaining(&self, id: LeaseId, now: Instant) -> Option<i64> {
        let clock = self.clocks.get(&id)?;
        Some((clock.expiry.since(now.after(self.options.slack_ms)) / 1000) as i64)
    }

    /// All leases, sorted by their expiry, earliest first.
    pub fn by_remaining(&self) -> Vec<LeaseId> {
        let mut leases: Vec<_> = self.clocks.iter().map(|(id, clock)| (clock.expiry, *id)).collect();
        leases.sort_unstable();
        leases.into_iter().map(|(_, id)| id).collect()
    }

    fn expiry(&self, now: Instant, ttl: i64) -> Instant {
        after_seconds(now, ttl).after(self.options.slack_ms)
    }

    fn set(&mut self, id: LeaseId, clock: Clock) {
        self.wakes.insert((clock.wake, id));
        if let Some(old) = self.clocks.insert(id, clock)
            && old.wake != clock.wake
        {
            self.wakes.remove(&(old.wake, id));
        }
        self.check();
    }

    /// Panics unless the expirer tracks exactly `leases` (id and granted TTL in seconds, in order of id), and its
    /// expiry and checkpoint queues match the per-lease state.
    #[cfg(feature = "internals")]
    pub(crate) fn audit(&self, leases: impl Iterator<Item = (LeaseId, i64)>) {
        let (clocks, leases) =
            (|| self.clocks.iter(), leases.map(|(id, ttl)| (id, ttl.max(self.options.ttl_min))));
        assert!(clocks().map(|(id, clock)| (*id, clock.ttl)).eq(leases), "derived/expiry: {self:?}");
        assert_eq!(self.wakes, clocks().map(|(id, clock)| (clock.wake, *id)).collect(), "derived/expiry");
        let checkpoints = clocks().filter_map(|(id, clock)| Some((clock.checkpoint?, *id)));
        assert_eq!(self.checkpoints, checkpoints.collect(), "derived/expiry");
    }

    /// Asserts that the queues have the right lengths for the number of leases. A lease missing from the expiry queue
    /// would never expire.
    fn check(&self) {
        assert!(self.wakes.len() == self.clocks.len(), "lease count differs from expiry queue length");
        assert!(self.checkpoints.len() <= self.clocks.len(), "more checkpoints scheduled than leases");
    }
}

fn after_seconds(now: Instant, seconds: i64) -> Instant {
    now.after(seconds.max(0) as u64 * 1000)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_pause_after_a_renewal_restores_the_ttl() {
        let id = LeaseId(1);
        let mut expirer = Expirer::new(ExpirerOptions::default(), [(id, 10, 0)].into_iter(), 0, Instant(0));
        let left_after_pause = |expirer: &mut Expirer, at| {
            expirer.extend_after_pause(Instant(at), Instant(at + 2_000), 1_000);
            expirer.remaining(id, Instant(at + 2_000))
        };
        assert_eq!(left_after_pause(&mut expirer, 6_000), Some(11));
        assert_eq!(left_after_pause(&mut expirer, 14_000), Some(5));
        expirer.renew(id, Instant(17_000));
        assert_eq!(left_after_pause(&mut expirer, 22_000), Some(11));
    }
}
