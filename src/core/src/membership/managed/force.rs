//! Decides whether a managed member that has data may start, and whether it may force a new cluster. The operator's
//! request to force is checked against the peers' reports, because the cluster may have recovered since.
//! `server::managed` calls this before it starts the member.

use std::collections::BTreeSet;

use super::report::{
    Reports, Urls, has_quorum, has_reported, report_of, running_in, share_url, urls_of, voters,
};
use crate::{
    membership::Member,
    types::{ClusterId, Index, NodeId, Term},
};

/// A member that is about to start, as its data directory describes it.
#[derive(Default)]
#[doc(hidden)]
pub struct Survivor {
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The peer URLs at which the member's process responds now.
    pub peer_urls: Urls,
    /// The cluster's members as of the commit index in the data directory. `removed` has the ids removed up to that
    /// index.
    pub members: Vec<Member>,
    pub removed: Vec<NodeId>,
    /// The term and index of the last entry in the member's log.
    pub last: (Term, Index),
    /// Whether the member has stopped because its data is damaged, outdated, or from another cluster history.
    pub needs_repair: bool,
}

/// The state of a member's log, as reported to a peer that must decide whether it may force a new cluster.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct LogReport {
    /// The term and index of the last entry in the reporting member's log.
    #[doc(hidden)]
    pub last: (Term, Index),
    /// Whether the reporting member is itself about to force a new cluster.
    #[doc(hidden)]
    pub is_forcing: bool,
}

impl LogReport {
    #[doc(hidden)]
    pub fn new(last: (Term, Index), is_forcing: bool) -> Self {
        Self { last, is_forcing }
    }
}

/// The results of the connectivity probes of a member that is waiting to start.
#[derive(Clone, Copy)]
#[doc(hidden)]
pub struct Contact {
    /// Whether the member reaches itself at the peer URLs stored in its data directory. If so, only its newly
    /// advertised URLs are unreachable.
    pub reaches_old_urls: bool,
    pub reaches_peer: bool,
    pub was_called: bool,
}

impl Survivor {
    /// Returns the peer URLs still to probe: those of the other members that this member or a running peer lists,
    /// unless `reports` has them already. A list may have another id at this member's URLs, which lead to this process.
    pub fn targets(&self, reports: &Reports) -> BTreeSet<Urls> {
        let listed_by_peers = running_in(reports, self.cluster).flat_map(|(_, peer)| &peer.members);
        self.members
            .iter()
            .chain(listed_by_peers)
            .filter(|member| member.id != self.id && !share_url(&member.peer_urls, &self.peer_urls))
            .map(urls_of)
            .filter(|urls| !reports.contains_key(urls))
            .collect()
    }

    /// Returns a pair of peer URLs and member id for each member that this member lists and a running peer does not.
    /// That peer has either removed the member or missed its addition.
    pub fn absences(&self, reports: &Reports) -> Vec<(Urls, NodeId)> {
        let mut absences = Vec::new();
        for (urls, peer) in running_in(reports, self.cluster) {
            for member in &self.members {
                if !peer.members.iter().any(|listed| listed.id == member.id) {
                    absences.push((urls.clone(), member.id));
                }
            }
        }
        absences
    }

    /// Whether `member`, taken from a peer's member list, shows that the peer has missed that member's removal or
    /// promotion.
    fn is_outdated(&self, member: &Member) -> bool {
        let was_promoted = member.learner && voters(&self.members).any(|voter| voter.id == member.id);
        self.removed.contains(&member.id) || was_promoted
    }

    /// Returns why this member must not force a new cluster, with advice for the operator, or `None` if the peers'
    /// reports show no reason. A quorum is counted in the newer of this member's and each peer's member list.
    /// `missed_addition` has the peers that are known to have missed a member's addition.
    pub fn objection(&self, reports: &Reports, missed_addition: &BTreeSet<Urls>) -> Option<&'static str> {
        for (urls, peer) in running_in(reports, self.cluster) {
            if self.needs_repair && peer.established {
                return Some(
                    "this member needs a repair, and a running peer does not. Force that peer instead",
                );
            }

            let peer_lags =
                missed_addition.contains(urls) || peer.members.iter().any(|member| self.is_outdated(member));
            let members = if peer_lags { &self.members } else { &peer.members };
            let quorum_responds = has_quorum(voters(members), |member| {
                member.id == self.id || report_of(reports, self.cluster, member).is_some()
            });
            // A leader may reach voters that this member does not.
            if peer.is_leader() || (peer.established && quorum_responds) {
                return Some("the running members are a quorum, with this one or without it");
            }

            if peer.has_removed_caller() {
                return Some(
                    "a running peer has removed this member, and may have newer data. Force that peer instead",
                );
            }
        }
        None
    }

    /// Returns the peers from which to request a [`LogReport`]: the running members of this cluster, and the peers that
    /// sent no report, which may be waiting to start.
    pub fn peers_with_logs(&self, reports: &Reports) -> Vec<Urls> {
        let silent = reports.iter().filter(|(_, report)| report.is_none()).map(|(urls, _)| urls);
        running_in(reports, self.cluster).map(|(urls, _)| urls).chain(silent).cloned().collect()
    }

    /// Returns an objection to forcing a new cluster if a peer's log is newer than this member's. As in Raft elections,
    /// the last term is compared before the index, because a former leader may have many entries that were never
    /// committed.
    pub fn newer_log_objection(&self, reports: &Reports, logs: &[(LogReport, Urls)]) -> Option<String> {
        let (newest, urls) = logs.iter().max_by_key(|(log, urls)| (log.last, has_reported(reports, urls)))?;
        if newest.last <= self.last {
            return None;
        }

        let (term, index) = newest.last;
        let (own_term, own_index) = self.last;
        Some(format!(
            "the member at {} has a newer log: term {term} and index {index}, against {own_term} and {own_index} here. Force that \
             member instead",
            urls.join(",")
        ))
    }

    /// Whether at least one peer has reported its log, and all reported logs are older than this member's.
    pub fn has_newest_log(&self, logs: &[(LogReport, Urls)]) -> bool {
        logs.iter().map(|(log, _)| log.last).max().is_some_and(|newest| newest < self.last)
    }

    /// Returns an objection to forcing a new cluster if a peer with the same last entry is being forced, too. A peer
    /// with an older log needs no objection here, because it refuses to force.
    pub fn other_force_objection(&self, logs: &[(LogReport, Urls)]) -> Option<String> {
        let (_, urls) = logs.iter().find(|(log, _)| log.is_forcing && log.last == self.last)?;
        Some(format!(
            "the member at {} is being forced at the same time. Force only one of them",
            urls.join(",")
        ))
    }

    /// Returns the peer URLs at which the other members expect this member, preferring a running leader's member list
    /// to the stored one. Returns `None` if the stored list has no peers, or the chosen list lacks this member.
    pub fn urls_for_peers(&self, reports: &Reports) -> Option<Urls> {
        if self.members.len() <= 1 {
            return None;
        }
        let members = self.members_from_leader(reports).unwrap_or(&self.members);
        members.iter().find(|member| member.id == self.id).map(urls_of)
    }

    /// Returns the member list that a running leader has reported, if there is one.
    fn members_from_leader<'r>(&self, reports: &'r Reports) -> Option<&'r Vec<Member>> {
        let (_, leader) = running_in(reports, self.cluster).find(|(_, peer)| peer.is_leader())?;
        Some(&leader.members)
    }

    /// Returns why a member that could not reach itself over the network must not start, or `None` if it may.
    /// `own_urls` are the peer URLs that it advertises.
    ///
    /// A member becomes ready even if connections work in only one direction. Without this check, a rolling update
    /// would continue until no member reaches another, and a copy of a volume would replace the original member.
    pub fn obstacle(
        &self,
        own_urls: &Urls,
        reports: &Reports,
        contact: Contact,
        data_dir: &str,
    ) -> Option<String> {
        let expected = self.urls_for_peers(reports)?;
        let peer_knows_own_urls = running_in(reports, self.cluster)
            .flat_map(|(_, peer)| &peer.members)
            .any(|member| member.id == self.id && share_url(&member.peer_urls, own_urls));
        let has_moved = !share_url(&expected, own_urls) && !peer_knows_own_urls;
        let has_other_scheme = share_url(&without_schemes(&expected), &without_schemes(own_urls));

        let id = self.id;
        let expected = expected.join(",");
        let own = own_urls.join(",");
        if !has_moved || contact.reaches_old_urls {
            // Without a leader, the others may need this member's vote.
            let has_leader = self.members_from_leader(reports).is_some();
            let is_connected = contact.reaches_peer && (contact.was_called || !has_leader);
            if is_connected && !has_moved {
                return None;
            }
            return Some(format!(
                "it can't reach itself at {own}, so members with its settings may not reach each other. If this lasts longer than \
                 DNS needs, revert the last change of its --listen-peer-urls or peer certificate"
            ));
        }
        Some(if has_other_scheme {
            format!(
                "its peers call it at {expected}, and it now has {own}. Give it the peer certificates and both schemes in \
                 --listen-peer-urls. When all members have these, run `kontiki ctl member update ID --peer-urls URL` for each"
            )
        } else {
            format!(
                "its data is that of member {id} at {expected}, and it runs at {own}. If the volume is a copy, make a cluster of its \
                 own with `kontiki utl backup --data-dir {data_dir} --backup-dir NEW`, and start on NEW. If the member has moved, run \
                 `kontiki ctl member update {id} --peer-urls {own}`"
            )
        })
    }
}

/// Returns the part of each URL after `://`, and skips URLs that have no scheme.
fn without_schemes(urls: &[String]) -> Vec<String> {
    urls.iter().filter_map(|url| url.split_once("://")).map(|(_, address)| address.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::membership::managed::fixtures::{member, peer};

    fn survivor(ids: &[u64]) -> Survivor {
        let members = ids.iter().copied().map(member).collect();
        Survivor { id: NodeId(1), members, ..Survivor::default() }
    }

    #[test]
    fn force_is_refused_if_peers_have_a_quorum_or_removed_the_member() {
        // Columns: the running peers, their voters, whether they lead, whether member 1 needs a repair, and the
        // expected objection.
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
    fn quorum_is_counted_in_the_newer_member_list() {
        let reports = Reports::from([peer(2, &[1, 2, 3], false)]);
        let urls = member(2).peer_urls;
        let of_four = survivor(&[1, 2, 3, 4]);
        assert_eq!(of_four.absences(&reports), [(urls.clone(), NodeId(4))]);
        assert!(of_four.objection(&reports, &[].into()).is_some(), "the peer has removed member 4");
        assert_eq!(of_four.objection(&reports, &[urls].into()), None);
        assert!(of_four.is_outdated(&Member { learner: true, ..member(4) }));

        let without_peer = Survivor { removed: vec![NodeId(2)], ..survivor(&[1, 3]) };
        assert_eq!(without_peer.objection(&reports, &[].into()), None);
    }

    #[test]
    fn a_later_term_is_newer_than_a_higher_index() {
        let own = Survivor { last: (Term(2), Index(70)), ..survivor(&[1, 2, 3]) };
        let objects = |(term, index)| {
            own.newer_log_objection(
                &Reports::new(),
                &[(LogReport { last: (Term(term), Index(index)), is_forcing: false }, Urls::new())],
            )
            .is_some()
        };
        assert_eq!([(3, 20), (2, 71), (2, 70), (1, 99)].map(objects), [true, true, false, false]);
    }

    #[test]
    fn unreachable_member_starts_only_at_its_own_url_and_if_needed() {
        let waits = |at: u64, voters: &[u64], leads, was_called| {
            let reports = [peer(2, voters, leads)].into();
            let contact = Contact { reaches_old_urls: false, reaches_peer: true, was_called };
            survivor(&[1, 2, 3]).obstacle(&member(at).peer_urls, &reports, contact, "").is_some()
        };
        assert!(waits(1, &[1, 2, 3], true, false) && waits(9, &[1, 2, 3], false, true));
        assert!(!waits(1, &[1, 2, 3], true, true) && !waits(1, &[1, 2, 3], false, false));
        assert!(!waits(9, &[2, 3], true, false), "it was removed, and goes on to move its data aside");
    }

    #[test]
    fn another_id_at_the_members_own_url_is_not_probed() {
        let own = Survivor { peer_urls: member(4).peer_urls, ..survivor(&[1, 2, 3]) };
        assert_eq!(own.targets(&[peer(2, &[2, 3, 4], false)].into()), [member(3).peer_urls].into());
    }

    #[test]
    fn members_that_only_a_peer_knows_are_probed() {
        let targets = survivor(&[1, 2, 3]).targets(&[peer(2, &[1, 2, 4], false)].into());
        assert_eq!(targets, [member(3).peer_urls, member(4).peer_urls].into());
    }
}
