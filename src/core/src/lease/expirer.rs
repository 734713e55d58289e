//! Tracks lease expiry on the leader. The node asks the [`Expirer`] which revocations and lease checkpoints to propose,
//! and passes renewals to it.
//!
//! The expirer stores all times on the *lease clock*, which stands still while the leader's process is paused. No
//! client can renew then. Callers pass and receive times of their own clock.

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
    is_checkpointed: bool,
    /// When the lease is checkpointed next.
    checkpoint: Option<Instant>,
}

impl Clock {
    fn new(ttl: i64, expiry: Instant, is_checkpointed: bool) -> Self {
        Self { ttl, expiry, wake: expiry, ending: false, is_checkpointed, checkpoint: None }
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
    /// How far the lease clock is behind the caller's clock: the sum of all pauses, in milliseconds.
    paused_ms: u64,
    /// When this leader's term began. The TTLs of the leases from earlier terms run from then, plus `extend_ms`.
    began: Instant,
    extend_ms: u64,
    /// How many leases from earlier terms were scheduled to expire in each second of this term.
    expiries_by_second: BTreeMap<i64, usize>,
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
            paused_ms: 0,
            began: now,
            extend_ms,
            expiries_by_second: BTreeMap::new(),
        };
        let leases: Vec<_> = leases.collect();
        let spreads = leases.len() >= options.spread_leases_min;
        expirer.inherit(leases.into_iter(), spreads);
        expirer
    }

    /// Schedules `leases` from earlier terms as [`Expirer::new`] does, except those that are scheduled already. If
    /// `spreads` is set, they are delayed so that at most `spread_per_second_max` expire within any second.
    pub(crate) fn inherit(&mut self, leases: impl Iterator<Item = (LeaseId, i64, i64)>, spreads: bool) {
        let mut inherited = Vec::new();
        for (id, ttl, remaining) in leases.filter(|(id, ..)| !self.is_scheduled(*id)) {
            let ttl = ttl.max(self.options.ttl_min);
            let is_checkpointed = remaining > 0;
            let seconds_left = if is_checkpointed { remaining } else { ttl };
            inherited.push((seconds_left, id, ttl, is_checkpointed));
        }
        inherited.sort_unstable();
        let mut second = 0;
        for (seconds_left, id, ttl, is_checkpointed) in inherited {
            second = second.max(seconds_left);
            if spreads {
                second = self.take_free_second(second);
            }
            let expiry = after_seconds(self.began, second).after(self.extend_ms);
            self.set(id, Clock::new(ttl, expiry, is_checkpointed));
            self.plan_checkpoint(id, self.began);
        }
    }

    /// Returns the first second of this term, from `earliest` on, in which one more lease may expire, and counts that
    /// lease.
    fn take_free_second(&mut self, earliest: i64) -> i64 {
        let mut second = earliest;
        loop {
            let expiries = self.expiries_by_second.entry(second).or_default();
            if *expiries < self.options.spread_per_second_max.max(1) {
                *expiries += 1;
                return second;
            }
            second += 1;
        }
    }

    pub(crate) fn is_scheduled(&self, id: LeaseId) -> bool {
        self.clocks.contains_key(&id)
    }

    /// Delays the expiry of all leases by `millis`, for which the leader's process was paused.
    pub(crate) fn note_pause(&mut self, millis: u64) {
        self.paused_ms += millis;
    }

    /// Converts a time of the caller's clock to the lease clock.
    fn lease_time(&self, now: Instant) -> Instant {
        Instant(now.0.saturating_sub(self.paused_ms))
    }

    /// Updates the expiry schedule for a grant, revocation or lease checkpoint that has been applied.
    pub fn applied(&mut self, change: LeaseChange, now: Instant) {
        let now = self.lease_time(now);
        match change {
            LeaseChange::Granted(id, ttl) => {
                let ttl = ttl.max(self.options.ttl_min);
                self.set(id, Clock::new(ttl, self.expiry(now, ttl), false));
                self.plan_checkpoint(id, now);
            }
            LeaseChange::Revoked(id) => {
                if let Some(clock) = self.clocks.remove(&id) {
                    self.wakes.remove(&(clock.wake, id));
                    if let Some(at) = clock.checkpoint {
                        self.checkpoints.remove(&(at, id));
                    }
                    self.check();
                }
            }
            LeaseChange::Checkpointed(id, remaining) => {
                if let Some(clock) = self.clocks.get_mut(&id) {
                    clock.is_checkpointed = remaining > 0;
                }
            }
        }
    }

    /// Renews a lease for a client.
    pub fn renew(&mut self, id: LeaseId, now: Instant) -> Renewal {
        let now = self.lease_time(now);
        let Some(clock) = self.clocks.get(&id).copied() else { return Renewal::NotFound };
        // An expired lease stays expired, even if its revocation has not been proposed yet.
        if clock.ending || clock.expiry <= now {
            return Renewal::Ending;
        }
        let expiry = self.expiry(now, clock.ttl).max(clock.expiry);
        self.set(id, Clock { expiry, wake: expiry, ..clock });
        if clock.is_checkpointed { Renewal::AfterCheckpoint(clock.ttl) } else { Renewal::Renewed(clock.ttl) }
    }

    /// Returns the expired leases whose revocation must be proposed now: at most `max`, and at most
    /// `window_revokes_max` per window. A lease that is not revoked within `retry_ms` is returned again.
    pub fn due(&mut self, now: Instant, max: usize) -> Vec<LeaseId> {
        let now = self.lease_time(now);
        if now.since(self.window) >= self.options.window_ms {
            self.window = now;
            self.window_revokes = 0;
        }

        let capacity = self.options.window_revokes_max.saturating_sub(self.window_revokes).min(max);
        let due: Vec<LeaseId> = self
            .wakes
            .iter()
            .take(capacity)
            .take_while(|(wake, _)| *wake <= now)
            .map(|(_, id)| *id)
            .collect();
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
        let next_checkpoint = self.checkpoints.first().map(|(at, _)| *at);
        let wake = match (self.next_revocation(), next_checkpoint) {
            (Some(revocation), Some(checkpoint)) => revocation.min(checkpoint),
            (Some(wake), None) | (None, Some(wake)) => wake,
            (None, None) => return None,
        };
        // The result is a time of the caller's clock, which is ahead of the lease clock by the pauses.
        Some(wake.after(self.paused_ms))
    }

    /// Returns when, on the lease clock, the next revocation is due and the rate limit allows it.
    fn next_revocation(&self) -> Option<Instant> {
        let &(wake, _) = self.wakes.first()?;
        if self.window_revokes < self.options.window_revokes_max {
            return Some(wake);
        }
        let next_window = self.window.after(self.options.window_ms);
        Some(wake.max(next_window))
    }

    /// The leases to checkpoint now, with their remaining seconds. The caller proposes them.
    pub fn checkpoint(&mut self, now: Instant) -> Vec<(LeaseId, i64)> {
        let now = self.lease_time(now);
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
                    clock.is_checkpointed = true;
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
        let now = self.lease_time(now);
        let clock = self.clocks.get(&id)?;
        // The slack was added to the expiry time, and is not part of the TTL that clients see.
        let remaining_ms = clock.expiry.since(now.after(self.options.slack_ms));
        Some((remaining_ms / 1000) as i64)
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
        let tracked = self.clocks.iter().map(|(id, clock)| (*id, clock.ttl));
        let expected = leases.map(|(id, ttl)| (id, ttl.max(self.options.ttl_min)));
        assert!(tracked.eq(expected), "derived/expiry: {self:?}");

        let mut wakes = BTreeSet::new();
        let mut checkpoints = BTreeSet::new();
        for (&id, clock) in &self.clocks {
            wakes.insert((clock.wake, id));
            if let Some(at) = clock.checkpoint {
                checkpoints.insert((at, id));
            }
        }
        assert_eq!(self.wakes, wakes, "derived/expiry");
        assert_eq!(self.checkpoints, checkpoints, "derived/expiry");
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
    fn pause_delays_expiry_by_its_own_duration() {
        let id = LeaseId(1);
        let mut expirer = Expirer::new(ExpirerOptions::default(), [(id, 10, 0)].into_iter(), 0, Instant(0));
        expirer.note_pause(20_000);
        assert_eq!(expirer.remaining(id, Instant(26_000)), Some(4));
        assert_eq!(expirer.renew(id, Instant(26_000)), Renewal::Renewed(10));
        expirer.note_pause(2_000);
        assert_eq!(expirer.next_wake(), Some(Instant(38_000)));
        assert_eq!(expirer.due(Instant(37_999), 9), []);
        assert_eq!(expirer.due(Instant(38_000), 9), [id]);
    }

    #[test]
    fn leases_are_spread_across_batches() {
        let options = ExpirerOptions { spread_per_second_max: 2, ..ExpirerOptions::default() };
        let mut expirer = Expirer::new(options, std::iter::empty(), 0, Instant(0));
        for batch in [1..=3, 3..=5] {
            expirer.inherit(batch.map(|id| (LeaseId(id), 10, 0)), true);
        }
        let remaining = [1, 2, 3, 4, 5].map(|id| expirer.remaining(LeaseId(id), Instant(0)));
        assert_eq!(remaining, [10, 10, 11, 11, 12].map(Some));
    }
}
