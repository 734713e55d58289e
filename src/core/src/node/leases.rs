//! The node's copy of the lease table, from which a new leader builds its `Expirer`. On the leader, it also holds back
//! renewals until the lease's checkpoint has been cleared in the log.
//!
//! A new leader that scheduled a million leases at once would miss its heartbeats, and so would the next one. So it
//! schedules one batch at each tick, and any other lease as soon as a client asks about it.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    lease::{Expirer, ExpirerOptions, LeaseChange, Renewal},
    types::{Instant, LeaseId},
};

/// The TTL in seconds for each lease of a renewal request, as in [`super::Response::Leases`].
type Renewed = Vec<Option<i64>>;

/// The node's copy of the lease table. On the leader, it also has the expirer and the renewals that wait for a log
/// entry.
pub(super) struct Leases<W> {
    /// Each lease's granted TTL and checkpointed remaining TTL (0 if none), in seconds.
    all: BTreeMap<LeaseId, (i64, i64)>,
    /// The leases that have a checkpointed remaining TTL.
    checkpointed: BTreeSet<LeaseId>,
    /// Tracks when each lease expires. Only a leader has an expirer.
    expirer: Option<Expirer>,
    /// The lowest id of the leases that a new leader may not have scheduled yet. `None` once it has scheduled all.
    unscheduled_from: Option<LeaseId>,
    /// Whether this leader relies on the lease checkpoints of earlier terms.
    trusts_checkpoints: bool,
    /// Whether this leader has inherited so many leases that it spreads their expiry.
    spreads: bool,
    /// The renewals that wait because a lease checkpoint in the log still gives the lease less time. If they were
    /// answered now, the next leader could expire the lease sooner than the client was told.
    held_renewals: Vec<HeldRenewal<W>>,
}

struct HeldRenewal<W> {
    waiter: W,
    leases: Vec<(LeaseId, Option<i64>)>,
    /// The leases whose checkpoints must be cleared before the renewal is answered.
    awaited: BTreeSet<LeaseId>,
    deadline: Instant,
}

impl<W> HeldRenewal<W> {
    fn into_response(self) -> (W, Renewed) {
        (self.waiter, self.leases.into_iter().map(|(_, seconds)| seconds).collect())
    }
}

/// The result of a renewal request: an immediate response, or lease checkpoints to clear first.
pub(super) struct Outcome<W> {
    /// The waiter and its response, if the renewal can be answered immediately.
    pub response: Option<(W, Renewed)>,
    /// The lease checkpoints to propose before responding. Each has 0 seconds, which restores the full TTL.
    pub undo: Vec<(LeaseId, i64)>,
}

impl<W> Leases<W> {
    /// Creates the table from each lease's id, granted TTL and checkpointed remaining TTL, in seconds.
    pub fn new(all: Vec<(LeaseId, i64, i64)>) -> Self {
        let checkpointed =
            all.iter().filter(|(_, _, remaining)| *remaining > 0).map(|(id, ..)| *id).collect();
        let all = all.into_iter().map(|(id, ttl, remaining)| (id, (ttl, remaining))).collect();
        Self {
            all,
            checkpointed,
            expirer: None,
            unscheduled_from: None,
            trusts_checkpoints: false,
            spreads: false,
            held_renewals: Vec::new(),
        }
    }

    /// Replaces all leases with those of an installed snapshot. Panics if this member has an expirer, as only a leader
    /// does.
    pub fn replace(&mut self, all: Vec<(LeaseId, i64, i64)>) {
        assert!(self.expirer.is_none(), "leases reloaded from a snapshot on an active leader");
        let installed = Self::new(all);
        self.all = installed.all;
        self.checkpointed = installed.checkpointed;
    }

    /// Panics unless the lease table, and on a leader the expirer, hold exactly the leases in `all`.
    #[cfg(feature = "internals")]
    pub fn audit(&self, all: Vec<(LeaseId, i64, i64)>) {
        let fresh = Self::new(all);
        assert_eq!((&self.all, &self.checkpointed), (&fresh.all, &fresh.checkpointed), "derived/node-leases");
        if let Some(expirer) = &self.expirer {
            let scheduled = self.all.iter().filter(|(id, _)| {
                let may_be_unscheduled = self.unscheduled_from.is_some_and(|first| **id >= first);
                expirer.is_scheduled(**id) || !may_be_unscheduled
            });
            expirer.audit(scheduled.map(|(id, (ttl, _))| (*id, *ttl)));
        }
    }

    /// Returns the number of renewal requests that wait for a lease checkpoint to be cleared.
    #[cfg(feature = "internals")]
    pub fn held_renewals(&self) -> usize {
        self.held_renewals.len()
    }

    /// Returns the leases that have a checkpointed remaining TTL.
    pub fn checkpointed(&self) -> impl Iterator<Item = LeaseId> {
        self.checkpointed.iter().copied()
    }

    /// Starts lease expiry on a new leader: each lease expires after its remaining TTL plus `extend_ms`. Unless lease
    /// checkpoints are `trusted`, every lease gets its full TTL. [`Self::schedule_batch`] must follow.
    pub fn start_expiry(&mut self, options: ExpirerOptions, extend_ms: u64, now: Instant, trusted: bool) {
        self.expirer = Some(Expirer::new(options, std::iter::empty(), extend_ms, now));
        self.unscheduled_from = self.all.keys().next().copied();
        self.trusts_checkpoints = trusted;
        self.spreads = self.all.len() >= options.spread_leases_min;
    }

    /// Schedules up to `count` more of the leases that this leader has inherited.
    pub fn schedule_batch(&mut self, count: usize) {
        let Some(expirer) = &mut self.expirer else { return };
        let Some(first) = self.unscheduled_from else { return };
        let mut unscheduled = self.all.range(first..);
        let batch = unscheduled.by_ref().take(count);
        expirer.inherit(batch.map(|lease| inherited(lease, self.trusts_checkpoints)), self.spreads);
        self.unscheduled_from = unscheduled.next().map(|(id, _)| *id);
    }

    /// Returns the expirer like [`Self::expirer`], with the lease `id` scheduled if it exists.
    pub fn expirer_of(&mut self, id: LeaseId) -> Option<&mut Expirer> {
        let expirer = self.expirer.as_mut()?;
        if self.unscheduled_from.is_some() {
            let lease = self.all.get_key_value(&id).map(|lease| inherited(lease, self.trusts_checkpoints));
            expirer.inherit(lease.into_iter(), false);
        }
        Some(expirer)
    }

    /// Returns the leases in the order of their expiry. Returns none if there are more than `count_max`, because
    /// sorting them would delay heartbeats.
    pub fn by_remaining(&self, count_max: usize) -> Vec<LeaseId> {
        match &self.expirer {
            Some(expirer) if self.all.len() <= count_max => expirer.by_remaining(),
            _ => Vec::new(),
        }
    }

    /// Stops lease expiry after a leadership change. Returns the waiters of the pending renewals, which the caller must
    /// fail.
    pub fn stop_expiry(&mut self) -> Vec<W> {
        self.expirer = None;
        std::mem::take(&mut self.held_renewals).into_iter().map(|held| held.waiter).collect()
    }

    /// Returns the expirer, or `None` unless this member is a leader that has started lease expiry.
    pub fn expirer(&mut self) -> Option<&mut Expirer> {
        self.expirer.as_mut()
    }

    /// Records an applied lease change. Returns the pending renewals that it completes, each with its response.
    pub fn apply_change(&mut self, change: LeaseChange, now: Instant) -> Vec<(W, Renewed)> {
        match change {
            LeaseChange::Granted(id, ttl) => {
                assert!(self.all.insert(id, (ttl, 0)).is_none(), "granted lease {id} already exists");
            }
            LeaseChange::Revoked(id) => {
                assert!(self.all.remove(&id).is_some(), "revoked lease {id} does not exist");
                self.checkpointed.remove(&id);
            }
            LeaseChange::Checkpointed(id, remaining) => {
                let (_, checkpoint) = self.all.get_mut(&id).expect("checkpointed lease does not exist");
                *checkpoint = remaining;
                if remaining > 0 {
                    self.checkpointed.insert(id);
                } else {
                    self.checkpointed.remove(&id);
                }
            }
        }
        if let Some(expirer) = &mut self.expirer {
            expirer.applied(change, now);
        }
        match change {
            LeaseChange::Revoked(id) => self.release_renewals(id, true),
            LeaseChange::Checkpointed(id, 0) => self.release_renewals(id, false),
            LeaseChange::Granted(..) | LeaseChange::Checkpointed(..) => Vec::new(),
        }
    }

    /// Records that `lease` no longer has a checkpoint to clear, and returns the renewals that this completes.
    fn release_renewals(&mut self, lease: LeaseId, is_revoked: bool) -> Vec<(W, Renewed)> {
        for held in &mut self.held_renewals {
            held.awaited.remove(&lease);
            if is_revoked {
                for (id, seconds) in &mut held.leases {
                    if *id == lease {
                        *seconds = None;
                    }
                }
            }
        }
        self.held_renewals
            .extract_if(.., |held| held.awaited.is_empty())
            .map(HeldRenewal::into_response)
            .collect()
    }

    /// Renews leases on the leader. An expired lease stays expired, even if its revocation has not been applied yet.
    pub fn renew(&mut self, leases: &[LeaseId], waiter: W, deadline: Instant, now: Instant) -> Outcome<W> {
        let mut awaited = BTreeSet::new();
        let mut renewed = Vec::with_capacity(leases.len());
        for &id in leases {
            let renewal = match self.expirer_of(id) {
                Some(expirer) => expirer.renew(id, now),
                None => Renewal::NotFound,
            };
            let seconds = match renewal {
                Renewal::Renewed(ttl) => Some(ttl),
                Renewal::AfterCheckpoint(ttl) => {
                    awaited.insert(id);
                    Some(ttl)
                }
                Renewal::Ending => Some(0),
                Renewal::NotFound => None,
            };
            renewed.push((id, seconds));
        }

        let undo = awaited.iter().map(|&id| (id, 0)).collect();
        let held = HeldRenewal { waiter, leases: renewed, awaited, deadline };
        if held.awaited.is_empty() {
            return Outcome { response: Some(held.into_response()), undo };
        }
        self.held_renewals.push(held);
        Outcome { response: None, undo }
    }

    /// Removes the pending renewals whose deadline has passed, and returns their waiters.
    pub fn expire(&mut self, now: Instant) -> Vec<W> {
        self.held_renewals.extract_if(.., |held| held.deadline <= now).map(|held| held.waiter).collect()
    }
}

/// Converts a row of the lease table to what a new leader schedules: the id, the TTL and the remaining TTL. A
/// checkpoint that is not trusted counts as one of the full TTL, so that a renewal still clears it.
fn inherited(
    (id, (ttl, checkpoint)): (&LeaseId, &(i64, i64)),
    trusts_checkpoints: bool,
) -> (LeaseId, i64, i64) {
    let remaining = if trusts_checkpoints || *checkpoint == 0 { *checkpoint } else { *ttl };
    (*id, *ttl, remaining)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_leader_schedules_leases_in_batches_and_renews_the_others_meanwhile() {
        let mut leases = Leases::new((1..=5).map(|id| (LeaseId(id), 10, 0)).collect());
        leases.start_expiry(ExpirerOptions::default(), 1_000, Instant(0), true);
        leases.schedule_batch(2);
        assert_eq!(leases.by_remaining(5), [1, 2].map(LeaseId));

        let renewed = leases.renew(&[LeaseId(4), LeaseId(9)], (), Instant(9_000), Instant(5_000));
        assert_eq!(renewed.response, Some(((), vec![Some(10), None])));
        leases.apply_change(LeaseChange::Revoked(LeaseId(3)), Instant(5_000));
        leases.schedule_batch(2);
        assert_eq!(leases.by_remaining(3), []);

        let expirer = leases.expirer().expect("it leads");
        assert_eq!(expirer.due(Instant(10_999), 9), []);
        assert_eq!(expirer.due(Instant(11_000), 9), [1, 2, 5].map(LeaseId));
        assert_eq!(expirer.remaining(LeaseId(4), Instant(11_000)), Some(4));
    }
}
