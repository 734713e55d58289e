//! Runs lease expiry on the leader: starts it in a new term, advances it at each tick, and renews leases. The work of
//! one step has a limit that does not depend on the number of leases.

use super::Node;
use crate::{
    error::Refusal,
    knob::Knob,
    lease::{Expirer, ExpirerOptions},
    node::{Effect, Response, leases::Outcome},
    types::{Instant, LeaseId, Term},
};

/// How many leases the node may schedule for each millisecond of a tick. That takes about a tenth of the tick.
const LEASES_PER_MILLISECOND: usize = 200;

/// The maximum number of leases that the node schedules in one tick, however long the tick is.
const LEASES_PER_TICK_MAX: Knob<usize> = Knob::new("node.leases_per_tick_max", 20_000, 2..=8);

impl<W> Node<W> {
    /// Stops the leases' countdown for the time by which the tick scheduled for `due` is late, if that is at least an
    /// election timeout. The process was then paused, so no client could renew.
    #[doc(hidden)]
    pub fn extend_leases_after_pause(&mut self, due: Instant, now: Instant) {
        let paused_ms = now.since(due);
        if paused_ms >= self.options.election_ms()
            && let Some(expirer) = self.leases.expirer()
        {
            expirer.note_pause(paused_ms);
        }
    }

    /// Starts lease expiry on a leader once it has applied an entry of its own term, and so all earlier entries. What a
    /// previous leader told a client about a lease may depend on one of those.
    pub(super) fn start_lease_expiry(&mut self) {
        let applied_in_term = self.raft.term_at(self.raft.applied()) == Some(self.raft.term());
        if !self.is_leader() || !applied_in_term || self.leases.expirer().is_some() {
            return;
        }
        // The node's clock advances only at ticks, so it may lag by one tick.
        let options = ExpirerOptions { slack_ms: self.options.tick_ms, ..self.options.expirer };
        // An etcd leader may have renewed a lease without clearing its checkpoint: see the module `mixed`.
        let trusts_checkpoints = !self.has_etcd_members();
        self.leases.start_expiry(options, self.options.election_ms(), self.now, trusts_checkpoints);
        self.leases.schedule_batch(self.leases_per_tick());
    }

    /// Returns how many leases the node may schedule or sort in one step.
    pub(super) fn leases_per_tick(&self) -> usize {
        let in_time = LEASES_PER_MILLISECOND * self.options.tick_ms as usize;
        in_time.min(LEASES_PER_TICK_MAX.get())
    }

    pub(super) fn tick_leases(&mut self) {
        // A leader that has just stepped down must not expire leases, because its successor extends them.
        if !self.is_leader() {
            return;
        }
        self.leases.schedule_batch(self.leases_per_tick());
        // A renewal that arrived in time must not lose its lease while it waits for a slow disk or quorum.
        for lease in self.reads.renewals() {
            if let Some(expirer) = self.leases.expirer_of(lease) {
                expirer.renew(lease, self.now);
            }
        }

        let term = self.raft.term();
        let Some(expirer) = self.leases.expirer() else { return };
        let due = expirer.due(self.now, usize::MAX);
        let checkpoints = expirer.checkpoint(self.now);
        if !due.is_empty() {
            self.effects.push(Effect::RevokeLeases(term, due));
        }
        if !checkpoints.is_empty() {
            self.effects.push(Effect::CheckpointLeases(term, checkpoints));
        }
    }

    pub(super) fn renew(&mut self, leases: &[LeaseId], waiter: W, deadline: Instant) {
        let Outcome { response, undo } = self.leases.renew(leases, waiter, deadline, self.now);
        if let Some((waiter, seconds)) = response {
            self.effects.push(Effect::Answer(waiter, Ok(Response::Leases(seconds))));
        }
        for chunk in undo.chunks(self.options.expirer.checkpoint_leases_max) {
            self.effects.push(Effect::CheckpointLeases(self.raft.term(), chunk.to_vec()));
        }
    }

    /// Returns the lease expirer if this member is still the leader of `term` and has one, or else `NotLeader`.
    pub(super) fn expirer_in_term(&mut self, term: Term) -> Result<&mut Expirer, Refusal> {
        if !self.is_leader() || self.raft.term() != term {
            return Err(Refusal::NotLeader);
        }
        self.leases.expirer().ok_or(Refusal::NotLeader)
    }
}
