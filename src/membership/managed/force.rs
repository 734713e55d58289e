//! Decides whether a member that starts forces a new cluster. The operator's request may be older than the cluster's recovery.

use std::collections::BTreeSet;

use super::report::{Reports, Urls, has_quorum, report_of, running_in, urls_of};
use crate::{
    membership::Member,
    types::{ClusterId, NodeId},
};

/// A member that is asked to force a new cluster, as its data directory describes it.
pub(crate) struct Survivor {
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The members and the removed ones, as far as it knows the log to be committed.
    pub members: Vec<Member>,
    pub removed: Vec<NodeId>,
    /// Whether it has stopped because its data are damaged, outdated or of another history.
    pub needs_repair: bool,
}

impl Survivor {
    /// The other members that it or a peer knows, and that are not probed yet.
    pub fn targets(&self, reports: &Reports) -> BTreeSet<Urls> {
        let known =
            self.members.iter().chain(running_in(reports, self.cluster).flat_map(|(_, peer)| &peer.members));
        let others = known.filter(|member| member.id != self.id).map(urls_of);
        others.filter(|urls| !reports.contains_key(urls)).collect()
    }

    /// Each peer with each member that it lacks. It has either removed that member, or missed its addition.
    pub fn absences(&self, reports: &Reports) -> Vec<(Urls, NodeId)> {
        let of_peers = running_in(reports, self.cluster).flat_map(|(urls, peer)| {
            let ids = self.members.iter().map(|member| member.id);
            ids.filter(|id| peer.members.iter().all(|member| member.id != *id)).map(|id| (urls.clone(), id))
        });
        of_peers.collect()
    }

    /// Whether a peer that lists `member` so has missed its removal or its promotion.
    fn is_outdated(&self, member: &Member) -> bool {
        self.removed.contains(&member.id)
            || member.learner && self.members.iter().any(|own| own.id == member.id && !own.learner)
    }

    /// Why it must not be forced, and what to do. Of its own members and a peer's, the newer ones say what a quorum is.
    pub fn objection(&self, reports: &Reports, missed_addition: &BTreeSet<Urls>) -> Option<&'static str> {
        let responds =
            |member: &Member| member.id == self.id || report_of(reports, self.cluster, member).is_some();
        running_in(reports, self.cluster).find_map(|(urls, peer)| {
            if self.needs_repair && peer.established {
                return Some("this member needs a repair, and a running peer does not. Force that peer instead");
            }
            let lags = missed_addition.contains(urls) || peer.members.iter().any(|m| self.is_outdated(m));
            let members = if lags { &self.members } else { &peer.members };
            let voters = members.iter().filter(|member| !member.learner);
            let managed = peer.managed.as_ref();
            // A leader may reach voters that this member does not.
            if managed.is_some_and(|peer| peer.leads) || peer.established && has_quorum(voters, responds) {
                return Some("the running members are a quorum, if this one can start. If it can't, force another. To force this \
                     one anyway, stop the others and ask again");
            }
            managed?
                .caller_removed
                .then_some("a running peer has removed this member, and may have newer data. Force that peer instead")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::managed::fixtures::{member, peer};

    fn survivor(ids: &[u64]) -> Survivor {
        let members = ids.iter().copied().map(member).collect();
        Survivor {
            id: NodeId(1),
            cluster: ClusterId::default(),
            members,
            removed: Vec::new(),
            needs_repair: false,
        }
    }

    #[test]
    fn a_force_is_withdrawn_beside_a_quorum_or_a_remover() {
        // The peers that run, their voters, and whether they lead; whether member 1 needs a repair.
        for (peers, voters, leads, needs_repair, expected) in [
            (&[][..], &[1, 2, 3][..], false, false, "None"),
            (&[2], &[1, 2, 3], false, false, "quorum"),
            (&[], &[1, 2, 3], false, true, "None"),
            (&[2], &[1, 2, 3, 4, 5], false, true, "repair"),
            (&[2], &[1, 2, 3, 4, 5], false, false, "None"),
            (&[2], &[1, 2, 3, 4, 5], true, false, "quorum"),
            (&[2], &[2, 3], false, false, "removed"),
        ] {
            let reports = peers.iter().map(|id| peer(*id, voters, leads)).collect();
            let own = Survivor { needs_repair, ..survivor(&[1, 2, 3]) };
            let objection = format!("{:?}", own.objection(&reports, &[].into()));
            assert!(objection.contains(expected), "{peers:?} of {voters:?}: {objection}");
            assert_eq!(Survivor { cluster: ClusterId(2), ..own }.objection(&reports, &[].into()), None);
        }
    }

    #[test]
    fn the_newer_members_say_what_a_quorum_is() {
        let (reports, urls) = (Reports::from([peer(2, &[1, 2, 3], false)]), member(2).peer_urls);
        let of_four = survivor(&[1, 2, 3, 4]);
        assert_eq!(of_four.absences(&reports), [(urls.clone(), NodeId(4))]);
        assert!(of_four.objection(&reports, &[].into()).is_some(), "the peer has removed member 4");
        assert_eq!(of_four.objection(&reports, &[urls].into()), None);
        assert!(of_four.is_outdated(&Member { learner: true, ..member(4) }));

        let without_peer = Survivor { removed: vec![NodeId(2)], ..survivor(&[1, 3]) };
        assert_eq!(without_peer.objection(&reports, &[].into()), None);
    }

    #[test]
    fn members_that_only_a_peer_knows_are_probed() {
        let targets = survivor(&[1, 2, 3]).targets(&[peer(2, &[1, 2, 4], false)].into());
        assert_eq!(targets, [member(3).peer_urls, member(4).peer_urls].into());
    }
}
