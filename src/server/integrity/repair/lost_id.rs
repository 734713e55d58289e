//! Recovers the id of a member whose damaged files no longer contain it, by finding the member's name and peer URLs in
//! its peers' member lists. This is pure logic, which `fetch` calls before it requests a snapshot.

use crate::{
    membership::{Member, majority},
    server::member::{PeerResponses, is_listed_by, sorted_urls},
    storage::wal::Identity,
};

/// An identity that the member may have.
pub(super) struct Candidate {
    pub identity: Identity,
    /// Whether a majority of the voters list the member with this id. A minority is not proof: those peers may all lag,
    /// and list a removed predecessor with the same URLs.
    pub is_certain: bool,
}

/// Finds the member with `name` and `peer_urls` in the peers' member lists. A certain identity is preferred.
pub(super) fn find(name: &str, peer_urls: &[String], responses: &PeerResponses) -> Option<Candidate> {
    let mut candidates = Vec::new();
    for (cluster, members) in responses.values() {
        let Some(own) = members.iter().find(|member| is_same_member(member, name, peer_urls)) else {
            continue;
        };
        let voters = members.iter().filter(|member| !member.learner);
        let witnesses = voters
            .clone()
            .filter(|voter| is_listed_by(responses, &sorted_urls(&voter.peer_urls), own.id))
            .count();
        candidates.push(Candidate {
            identity: Identity { node: own.id, cluster: *cluster },
            is_certain: witnesses >= majority(voters.count()),
        });
    }
    candidates.into_iter().max_by_key(|candidate| candidate.is_certain)
}

fn is_same_member(listed: &Member, name: &str, peer_urls: &[String]) -> bool {
    // A member that has just joined is listed without a name.
    (listed.name == name || listed.name.is_empty())
        && sorted_urls(&listed.peer_urls) == sorted_urls(peer_urls)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, NodeId};

    /// Runs `find` for member 5, where peer `i + 1` responds with a list in which that member has the id `fifths[i]`. A
    /// member's URL is the last digit of its id.
    fn found(fifths: &[u64]) -> Option<(u64, bool)> {
        let urls = |id: u64| vec![format!("http://{}", id % 10)];
        let member = |id| Member { id: NodeId(id), peer_urls: urls(id), ..Member::default() };
        let list = |fifth| (ClusterId(1), [1, 2, 3, 4, fifth].map(member).to_vec());
        let heard = (1..).zip(fifths).map(|(from, fifth)| (urls(from), list(*fifth))).collect();
        find("m5", &urls(5), &heard).map(|found| (found.identity.node.0, found.is_certain))
    }

    #[test]
    fn lost_id_is_certain_only_if_a_majority_lists_it() {
        assert_eq!(found(&[5, 15, 15, 15]), Some((15, true)));
        assert_eq!(found(&[15, 15, 15, 5]), Some((15, true)));
        assert_eq!(found(&[5, 5]), Some((5, false)));
        assert_eq!(found(&[5, 5, 15, 15]), Some((15, false)));
        assert_eq!(found(&[6, 6, 6]), None);
    }
}
