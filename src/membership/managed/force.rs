//! Decides whether a member that starts forces a new cluster. The operator's request may be older than the cluster's recovery.

use super::report::{Reports, has_quorum, report_of, running};
use crate::{
    membership::{Member, majority},
    types::{ClusterId, NodeId},
};

/// Why member `me` must not be forced, by the reports of its peers. `may_vote` is false if its data keep it from
/// taking part. It `knows` so many members: a peer that lags may know fewer.
pub(crate) fn objection_to_force(
    me: NodeId,
    cluster: ClusterId,
    may_vote: bool,
    knows: usize,
    reports: &Reports,
) -> Option<&'static str> {
    let peers = || running(reports).map(|(_, peer)| peer).filter(|peer| peer.cluster == cluster);
    let completes_quorum = may_vote && peers().count() + 1 >= majority(knows);
    let responds = |member: &Member| {
        if member.id == me { completes_quorum } else { report_of(reports, cluster, member).is_some() }
    };
    peers().find_map(|peer| {
        let managed = peer.managed.as_ref();
        let voters = peer.members.iter().filter(|member| !member.learner);
        // A leader's voters may be beyond this member's list.
        if managed.is_some_and(|peer| peer.leads) || peer.established && has_quorum(voters, responds) {
            return Some("the running members are a quorum");
        }
        managed?.caller_removed.then_some("a running peer has removed this member, and may have newer data")
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::managed::{Managed, Report, Running};

    #[test]
    fn a_force_is_withdrawn_beside_a_quorum_or_a_remover() {
        let member = |&id: &u64| Member {
            id: NodeId(id),
            peer_urls: vec![format!("http://m{id}")],
            ..Member::default()
        };
        // Member 1 asks. The peers that run, their voters, and whether they lead; whether it may vote, and how many it knows.
        for (peers, voters, leads, may_vote, knows, expected) in [
            (&[][..], &[1, 2, 3][..], false, true, 3, "None"),
            (&[2], &[1, 2, 3], false, true, 3, "quorum"),
            (&[2], &[1, 2, 3], false, false, 3, "None"),
            (&[2, 3], &[1, 2, 3], false, false, 3, "quorum"),
            (&[2], &[1, 2, 3, 4, 5], false, true, 3, "None"),
            (&[2], &[1, 2, 3, 4, 5], true, true, 3, "quorum"),
            (&[2], &[1, 2, 3], false, true, 5, "None"),
            (&[2], &[2, 3], false, true, 3, "removed"),
        ] {
            let report = |id: &u64| {
                let caller_removed = !voters.contains(&1);
                let managed = Some(Managed { id: NodeId(*id), leads, caller_removed, ..Managed::default() });
                let members = voters.iter().map(member).collect();
                let running = Running { cluster: ClusterId(1), members, established: true, managed };
                (member(id).peer_urls, Some(Report::Running(running)))
            };
            let reports = peers.iter().map(report).collect();
            let objection =
                format!("{:?}", objection_to_force(NodeId(1), ClusterId(1), may_vote, knows, &reports));
            assert!(objection.contains(expected), "{peers:?} of {voters:?}: {objection}");
            assert_eq!(objection_to_force(NodeId(1), ClusterId(2), may_vote, knows, &reports), None);
        }
    }
}
