//! Leases as a member knows them, and a leader's renewals that wait for the log.

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    lease::{Expirer, ExpirerOptions, LeaseChange, Renewal},
    types::{Instant, LeaseId},
};

/// The seconds of each lease of a renewal, as in [`super::Answer::Leases`].
type Renewed = Vec<Option<i64>>;

/// All leases, and on a leader their clock and the renewals that wait.
pub(super) struct Leases<W> {
    /// All: seconds granted, seconds left at the last checkpoint (0 for none).
    all: BTreeMap<LeaseId, (i64, i64)>,
    /// Those that have a checkpoint.
    checkpointed: BTreeSet<LeaseId>,
    /// When they end; a leader's alone.
    expirer: Option<Expirer>,
    /// Renewals that wait, because a checkpoint in the log still says that the lease has less time left. If they were
    /// answered now, the next leader could end the lease before the time that the client was told.
    held: Vec<Held<W>>,
}

struct Held<W> {
    waiter: W,
    leases: Vec<(LeaseId, Option<i64>)>,
    /// The leases whose checkpoints are still to be undone.
    awaited: BTreeSet<LeaseId>,
    deadline: Instant,
}

impl<W> Held<W> {
    fn answer(self) -> (W, Renewed) {
        (self.waiter, self.leases.into_iter().map(|(_, seconds)| seconds).collect())
    }
}

/// What comes of a renewal.
pub(super) struct Outcome<W> {
    /// Who gets an answer at once.
    pub answer: Option<(W, Renewed)>,
    /// Checkpoints to be undone: to be proposed as having 0 seconds left, which stands for all.
    pub undo: Vec<(LeaseId, i64)>,
}

impl<W> Leases<W> {
    /// All leases, with seconds granted and remaining.
    pub fn new(all: Vec<(LeaseId, i64, i64)>) -> Self {
        let checkpointed = all.iter().filter(|(_, _, left)| *left > 0).map(|(id, ..)| *id).collect();
        let all = all.into_iter().map(|(id, ttl, left)| (id, (ttl, left))).collect();
        Self { all, checkpointed, expirer: None, held: Vec::new() }
    }

    /// A snapshot brought other leases.
    pub fn replace(&mut self, all: Vec<(LeaseId, i64, i64)>) {
        assert!(self.expirer.is_none(), "leases reloaded from a snapshot on an active leader");
        Self { all: self.all, checkpointed: self.checkpointed, .. } = Self::new(all);
    }

    /// Panics unless these are the leases that are known, and those that a leader lets expire.
    #[cfg(feature = "internals")]
    pub fn audit(&self, all: Vec<(LeaseId, i64, i64)>) {
        let fresh = Self::new(all);
        assert_eq!((&self.all, &self.checkpointed), (&fresh.all, &fresh.checkpointed), "derived/node-leases");
        if let Some(expirer) = &self.expirer {
            expirer.audit(self.all.iter().map(|(id, (ttl, _))| (*id, *ttl)));
        }
    }

    /// How many requests for renewals wait until a checkpoint is cleared.
    #[cfg(feature = "internals")]
    pub fn held_renewals(&self) -> usize {
        self.held.len()
    }

    /// The leases that have a checkpoint.
    pub fn checkpointed(&self) -> impl Iterator<Item = LeaseId> {
        self.checkpointed.iter().copied()
    }

    /// This member leads from now on: each lease lasts as long as it has left, and `extend_ms` more. If the checkpoints are
    /// not `trusted`, each has its whole TTL left.
    pub fn lead(&mut self, options: ExpirerOptions, extend_ms: u64, now: Instant, trusted: bool) {
        let left = |ttl, left| if trusted || left == 0 { left } else { ttl };
        let leases = self.all.iter().map(|(&id, &(ttl, checkpoint))| (id, ttl, left(ttl, checkpoint)));
        self.expirer = Some(Expirer::new(options, leases, extend_ms, now));
    }

    /// It leads no more: who waited for a renewal.
    pub fn follow(&mut self) -> Vec<W> {
        self.expirer = None;
        std::mem::take(&mut self.held).into_iter().map(|held| held.waiter).collect()
    }

    /// The leader's clock.
    pub fn expirer(&mut self) -> Option<&mut Expirer> {
        self.expirer.as_mut()
    }

    /// What has been applied; the renewals that this answers.
    pub fn applied(&mut self, change: LeaseChange, now: Instant) -> Vec<(W, Renewed)> {
        match change {
            LeaseChange::Granted(id, ttl) => {
                assert!(self.all.insert(id, (ttl, 0)).is_none(), "granted lease {id} already exists");
            }
            LeaseChange::Revoked(id) => {
                assert!(self.all.remove(&id).is_some(), "revoked lease {id} does not exist");
                self.checkpointed.remove(&id);
            }
            LeaseChange::Checkpointed(id, left) => {
                self.all.get_mut(&id).expect("checkpointed lease does not exist").1 = left;
                if left > 0 {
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
            LeaseChange::Revoked(id) => self.settle(id, true),
            LeaseChange::Checkpointed(id, 0) => self.settle(id, false),
            LeaseChange::Granted(..) | LeaseChange::Checkpointed(..) => Vec::new(),
        }
    }

    /// Nothing of `lease` has to be undone any more.
    fn settle(&mut self, lease: LeaseId, gone: bool) -> Vec<(W, Renewed)> {
        for held in &mut self.held {
            held.awaited.remove(&lease);
            if gone {
                held.leases
                    .iter_mut()
                    .filter(|(id, _)| *id == lease)
                    .for_each(|(_, seconds)| *seconds = None);
            }
        }
        self.held.extract_if(.., |held| held.awaited.is_empty()).map(Held::answer).collect()
    }

    /// Renews leases, on a leader. One that is over stays so, though its revocation may not have been applied yet.
    pub fn renew(&mut self, leases: &[LeaseId], waiter: W, deadline: Instant, now: Instant) -> Outcome<W> {
        let mut awaited = BTreeSet::new();
        let mut renewed = Vec::with_capacity(leases.len());
        for &id in leases {
            let seconds = match self.expirer.as_mut().map_or(Renewal::NotFound, |e| e.renew(id, now)) {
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
        let held = Held { waiter, leases: renewed, awaited, deadline };
        if held.awaited.is_empty() {
            return Outcome { answer: Some(held.answer()), undo };
        }
        self.held.push(held);
        Outcome { answer: None, undo }
    }

    /// Takes the renewals whose time is up.
    pub fn expire(&mut self, now: Instant) -> Vec<W> {
        self.held.extract_if(.., |held| held.deadline <= now).map(|held| held.waiter).collect()
    }
}
