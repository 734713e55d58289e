//! Draws which members a run loses for good, and when.

use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::Exemption,
    cluster::simulated::{Loss, SimCluster},
    drivers::host::Host,
    plan::Plan,
};

/// The permanent loss of a minority of the members, which is not healed with the other faults. The remaining members
/// must keep the cluster available.
pub(super) struct Lost {
    rng: Rng,
    /// Whether the run loses any members.
    loses_members: bool,
    pub how: Loss,
    /// When the members are lost: either during the fault phase, while the others still have faults, or at its end.
    pub from: Micros,
}

impl Lost {
    pub fn draw(plan: &Plan, is_allowed: bool) -> Self {
        let rng = Rng::of(plan.seed, "lost");
        let loses_members = rng.chance(400_000) && is_allowed;
        let how = *rng.pick(&Loss::ALL);
        let early = !plan.changes_members() && rng.chance(500_000);
        let from = if early { rng.between(plan.calm_from / 3, plan.calm_from) } else { plan.calm_from };
        Self { rng, loses_members, how, from }
    }

    /// Whether a lost member may disrupt elections: without pre-vote, one that can send but not receive campaigns
    /// forever in rising terms. Members ignore it while they have a leader, but it may abort a leadership transfer.
    pub fn disturbs_elections(&self, plan: &Plan) -> bool {
        Exemption::DeafCampaigner
            .applies(self.loses_members && self.how == Loss::OnlySends && !plan.knobs.pre_vote)
    }

    /// If this run loses members, takes some of the `voters` out permanently, but leaves a healthy majority. Returns
    /// the lost members.
    pub fn inject<H: Host>(&self, cluster: &SimCluster<H>, voters: &[Address]) -> Vec<Address> {
        let exempt = cluster.exempt_members();
        let mut sound = cluster.living();
        sound.retain(|member| {
            voters.contains(member)
                && !exempt.contains(member)
                && cluster.process(*member).is_some()
                && !cluster.waits(*member)
        });
        let spare = sound.len().saturating_sub(voters.len() / 2 + 1);
        let mut gone = Vec::new();
        if !self.loses_members || Exemption::KeepMajority.applies(spare == 0) {
            return gone;
        }

        for _ in 0..self.rng.between(1, spare as u64) {
            let leader_position =
                cluster.leader().and_then(|leader| sound.iter().position(|member| *member == leader));
            let position = match leader_position {
                Some(position) if self.rng.chance(500_000) => position,
                _ => self.rng.below(sound.len() as u64) as usize,
            };
            let member = sound.remove(position);
            cluster.lose_by(member, self.how);
            gone.push(member);
        }
        gone
    }
}
