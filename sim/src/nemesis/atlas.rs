//! Limits which members the nemesis may damage or remove. A majority of the voters must keep intact data, under every
//! configuration that any member may act on, so that no committed entry is lost.

use super::Nemesis;
use crate::{
    base::{lock::lock, units::Address},
    check::Exemption,
    drivers::host::Host,
};

impl<H: Host> Nemesis<H> {
    /// Returns whether `member` may lose all its data, because the other members would still form an intact majority
    /// that holds every committed entry.
    pub(super) fn may_lose(&self, member: Address) -> bool {
        let is_spare =
            self.views_without(member).iter().all(|voters| self.has_majority_without(member, voters));
        !Exemption::KeepMajority.applies(!is_spare)
    }

    /// Returns the voter sets that the intact members other than `member` use now, or will use after replaying their
    /// logs. All of them matter, because a member that has not learned of a removal still asks the removed member for
    /// its vote.
    fn views_without(&self, member: Address) -> Vec<Vec<Address>> {
        let cluster = &self.cluster;
        let mut views = vec![self.cluster.voters()];
        for other in cluster.living().into_iter().filter(|other| *other != member && self.is_sound(*other)) {
            let own = [cluster.voters_known_to(other), cluster.voters_after_replay(other)];
            views.extend(own.into_iter().filter(|voters| voters.contains(&other)));
        }
        views
    }

    /// Returns whether a majority of `voters` is intact without counting `member`.
    fn has_majority_without(&self, member: Address, voters: &[Address]) -> bool {
        // A learner that may be promoted at any time raises the quorum, but may not be able to contribute to it.
        let promoting = lock(&self.promoting).clone();
        let mut voters_max = voters.len();
        for address in self.cluster.living() {
            if !voters.contains(&address)
                && self.cluster.id(address).is_some_and(|id| promoting.contains(&id))
            {
                voters_max += 1;
            }
        }

        let sound = voters.iter().filter(|voter| **voter != member && self.is_sound(**voter)).count();
        sound * 2 > voters_max
    }

    /// Returns whether `member` may be removed from the cluster, because a majority of the remaining voters is intact
    /// and so holds every committed entry.
    pub(super) fn may_remove(&self, member: Address) -> bool {
        let is_spare = self.views_without(member).into_iter().all(|mut voters| {
            voters.retain(|voter| *voter != member);
            let sound = voters.iter().filter(|voter| self.is_sound(**voter)).count();
            sound * 2 > voters.len()
        });
        !Exemption::KeepMajority.applies(!is_spare)
    }

    /// Returns whether `member` counts toward an intact majority: it has been admitted, is running on an undamaged
    /// disk, and nobody has requested its removal.
    fn is_sound(&self, member: Address) -> bool {
        let leaving = lock(&self.leaving).clone();
        self.cluster.runs(member)
            && !self.cluster.waits(member)
            && self.cluster.living().contains(&member)
            && !self.cluster.exempt_members().contains(&member)
            && self.cluster.id(member).is_some_and(|id| !leaving.contains(&id))
    }
}
