//! Recovers the id of a member whose damaged files no longer contain it, by finding the member's name and peer URLs in
//! its peers' member lists. This is pure logic, which `fetch` calls before it requests a snapshot.

use crate::{
    membership::{Member, majority},
    server::member::{PeerResponses, lists, sorted},
    storage::wal::Identity,
};

/// Finds the member with `name` and `peer_urls` in the peers' member lists. Returns its identity, and whether a
/// majority of the voters list it. A minority is not proof: those peers may all lag, and list a removed predecessor
/// with the same URLs.
pub(super) fn find(name: &str, peer_urls: &[String], heard: &PeerResponses) -> Option<(Identity, bool)> {
    let is_me = |member: &&Member| {
        // A member that has just joined is listed without a name.
        (member.name == name || member.name.is_empty()) && sorted(&member.peer_urls) == sorted(peer_urls)
    };
    let named = heard.values().filter_map(|(cluster, members)| {
        let node = members.iter().find(is_me)?.id;
        let voters = members.iter().filter(|member| !member.learner);
        let witnesses = voters.clone().filter(|voter| lists(heard, &sorted(&voter.peer_urls), node)).count();
        Some((Identity { node, cluster: *cluster }, witnesses >= majority(voters.count())))
    });
    named.max_by_key(|(_, is_certain)| *is_certain)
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
        find("m5", &urls(5), &heard).map(|(identity, is_certain)| (identity.node.0, is_certain))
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
