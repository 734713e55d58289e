//! The leader's clock for leases.

use crate::lease::LeaseChange;
use std::collections::{BTreeMap, BTreeSet};

use crate::types::{Instant, LeaseId};

/// How fast expired leases are revoked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpirerOptions {
    /// The length of a window, in milliseconds. The caller calls [`Expirer::due`] about once in each.
    pub window_ms: u64,
    /// How many revocations may be proposed in one window.
    pub window_revokes_max: usize,
    /// After this many milliseconds, a revocation that has not been applied is proposed again.
    pub retry_ms: u64,
    /// If there are at least [`ExpirerOptions::spread_leases_min`] leases, a new leader lets at most this many expire
    /// in any second.
    pub spread_per_second_max: usize,
    /// From this many leases on, a new leader spreads their expiry.
    pub spread_leases_min: usize,
    /// How often the remaining TTL of a long lease is checkpointed, in milliseconds; None for never.
    pub checkpoint_ms: Option<u64>,
    /// How many leases one checkpoint holds at most.
    pub checkpoint_leases_max: usize,
    /// The smallest TTL, in seconds. Members of etcd log a smaller one as it was asked for, and raise it when they apply it.
    pub ttl_min: i64,
    /// How old the `now` of a caller may be, in milliseconds. Leases last so much longer, because none may end before
    /// its time.
    pub slack_ms: u64,
}

impl Default for ExpirerOptions {
    /// etcd's values: 500 revocations each half second, retried after 3 s, 750 a second spread from 1000 leases on.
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
    /// The lease has its whole TTL again, in seconds.
    Renewed(i64),
    /// The same, but the log holds a checkpoint with less time. Answer the client only after a checkpoint of 0 has been
    /// applied. Otherwise the next leader would end the lease too early.
    AfterCheckpoint(i64),
    /// The lease has expired, and its revocation is under way. Until that has been applied, nobody may hear that the
    /// lease is gone: its keys are still there, and if the leader changes first, it has its whole TTL again.
    Ending,
    /// There is no such lease.
    NotFound,
}

#[derive(Clone, Copy, Debug)]
struct Clock {
    ttl: i64,
    expiry: Instant,
    /// When to look at the lease again: at its expiry, or when its revocation must be proposed again.
    wake: Instant,
    /// Whether its revocation has been proposed.
    ending: bool,
    /// Whether the log holds a checkpoint of the lease.
    checkpointed: bool,
    /// Whether a pause of the leader has extended the lease since its last renewal.
    extended: bool,
    /// When the lease is checkpointed next.
    checkpoint: Option<Instant>,
}

impl Clock {
    fn new(ttl: i64, expiry: Instant, checkpointed: bool) -> Self {
        Self { ttl, expiry, wake: expiry, ending: false, checkpointed, extended: false, checkpoint: None }
    }
}

/// When each lease expires, on one leader in one term. Only a leader has an expirer.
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
    /// The expirer of a new leader. `leases` are all leases, each with the seconds granted and the seconds left at the
    /// last checkpoint (0 for none). Each lasts as long as it has left, and `extend_ms` (the election timeout) longer.
    /// If many leases would end together, their ends are spread.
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

    /// Sorts leases by their expiry. If there are many, each ends at least a second after the one that is `spread_per_second_max`
    /// places before it.
    fn spread(&self, leases: &mut [(Instant, LeaseId, i64, bool)]) {
        leases.sort_unstable();
        let ExpirerOptions { spread_leases_min, spread_per_second_max, .. } = self.options;
        if leases.len() >= spread_leases_min {
            for at in spread_per_second_max..leases.len() {
                leases[at].0 = leases[at].0.max(leases[at - spread_per_second_max].0.after(1000));
            }
        }
    }

    /// The leader was paused from `paused` until `now`. As with [`Expirer::new`], each lease that had not expired before lasts for
    /// its TTL and `extend_ms` longer. One with a checkpoint gets only the time that it had left. Until a lease is renewed, further
    /// pauses only stop its clock, or else they could keep the lease of a dead client for ever.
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

    /// Records a change of a lease that has been applied.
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

    /// The leases whose revocation must be proposed now: at most `max`, and in one window at most as many as
    /// configured. A lease that is not revoked in time is returned again.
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
            // Round up, because the next leader must not end the lease before its time.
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

    /// Plans the next checkpoint of a lease. Only leases that last longer than the interval get one.
    fn plan_checkpoint(&mut self, id: LeaseId, now: Instant) {
        let Some(interval) = self.options.checkpoint_ms else { return };
        let Some(clock) = self.clocks.get_mut(&id) else { return };
        if clock.ttl as u64 * 1000 > interval {
            let at = now.after(interval);
            clock.checkpoint = Some(at);
            self.checkpoints.insert((at, id));
        }
    }

    /// How many whole seconds a lease has left; 0 if it has expired and is not revoked yet; None if it does not exist.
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

    /// Panics unless just these leases, by id and with their granted seconds, have clocks, and the queues follow the clocks.
    #[cfg(feature = "internals")]
    pub(crate) fn audit(&self, leases: impl Iterator<Item = (LeaseId, i64)>) {
        let (clocks, leases) =
            (|| self.clocks.iter(), leases.map(|(id, ttl)| (id, ttl.max(self.options.ttl_min))));
        assert!(clocks().map(|(id, clock)| (*id, clock.ttl)).eq(leases), "derived/expiry: {self:?}");
        assert_eq!(self.wakes, clocks().map(|(id, clock)| (clock.wake, *id)).collect(), "derived/expiry");
        let checkpoints = clocks().filter_map(|(id, clock)| Some((clock.checkpoint?, *id)));
        assert_eq!(self.checkpoints, checkpoints.collect(), "derived/expiry");
    }

    /// A lease that is not looked at would never end.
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
