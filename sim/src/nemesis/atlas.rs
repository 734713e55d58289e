//! The fault atlas: who holds a good copy of what is committed, and so what may be lost.

use super::Nemesis;
use crate::{
    base::{lock::lock, units::Address},
    check::Excuse,
    drivers::host::Host,
};

impl<H: Host> Nemesis<H> {
    /// Whether the others hold all that is committed, now and when this member has lost everything.
    pub(super) fn may_lose(&self, member: Address) -> bool {
        let is_spare = self.views_without(member).iter().all(|voters| self.do_without(member, voters));
        !Excuse::KeepMajority.applies(!is_spare)
    }

    /// The sets of voters that the others act on, or will once they have replayed their logs. One that does not know yet
    /// that a member is out goes on asking it for its vote.
    fn views_without(&self, member: Address) -> Vec<Vec<Address>> {
        let (world, mut views) = (&self.world, vec![self.world.voters()]);
        for other in world.living().into_iter().filter(|other| *other != member && self.is_sound(*other)) {
            let own = [world.voters_known_to(other), world.voters_after_replay(other)];
            views.extend(own.into_iter().filter(|voters| voters.contains(&other)));
        }
        views
    }

    /// Whether most of these voters are sound, and another one than this.
    fn do_without(&self, member: Address, voters: &[Address]) -> bool {
        // Who may become a voter at any time takes part in a majority, and may not be there to make one.
        let promoting = lock(&self.promoting).clone();
        let coming = |address: &Address| {
            !voters.contains(address) && self.world.id(*address).is_some_and(|id| promoting.contains(&id))
        };
        let coming = self.world.living().into_iter().filter(coming).count();
        let sound = |voter: &&Address| **voter != member && self.is_sound(**voter);
        voters.iter().filter(sound).count() * 2 > voters.len() + coming
    }

    /// Whether those who vote then hold all that is committed, now and when this member is gone.
    pub(super) fn may_remove(&self, member: Address) -> bool {
        let is_spare = self.views_without(member).into_iter().all(|mut left| {
            left.retain(|voter| *voter != member);
            left.iter().filter(|voter| self.is_sound(**voter)).count() * 2 > left.len()
        });
        !Excuse::KeepMajority.applies(!is_spare)
    }

    /// Whether a member is counted on: it has been admitted, runs on a sound disk, and nobody has asked for its removal.
    fn is_sound(&self, member: Address) -> bool {
        let leaving = lock(&self.leaving).clone();
        self.world.runs(member)
            && !self.world.waits(member)
            && self.world.living().contains(&member)
            && !self.world.excused().contains(&member)
            && self.world.id(member).is_some_and(|id| !leaving.contains(&id))
    }
}
