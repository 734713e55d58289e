//! Matches peer URLs that are spelled differently when a member joins: `--initial-cluster` may use a host name where
//! the cluster's member list has an IP address, or the other way round. This module pairs them, so that `admission`
//! sees each member under the URLs of the member list.

use std::collections::{BTreeMap, BTreeSet};

use super::admission::{PeerResponses, Urls, sorted_urls};
use crate::membership::{
    resolved::{self, Resolved},
    urls::Url,
};

/// The peer URLs of each member in `--initial-cluster`, keyed by member name.
type Cluster = BTreeMap<String, Urls>;

/// Returns the host names that must be resolved to match `--initial-cluster` with the peers' member lists. The result
/// is empty if the URLs are spelled alike.
pub(super) fn names_to_resolve(cluster: &Cluster, responses: &PeerResponses) -> Vec<String> {
    let Unmatched { given, known } = find_unmatched(cluster, responses);
    let mut names = BTreeSet::new();
    for given_urls in &given {
        for known_urls in &known {
            names.extend(resolved::names_to_resolve(&parse(given_urls), &parse(known_urls)));
        }
    }
    names.into_iter().collect()
}

/// Replaces each member's URLs in `--initial-cluster` with the URLs from the peers' member lists that resolve to the
/// same addresses. The keys of `responses` are rewritten in the same way.
pub(super) fn use_listed_urls(
    cluster: &Cluster,
    responses: PeerResponses,
    resolved: &Resolved,
) -> (Cluster, PeerResponses) {
    let Unmatched { given, mut known } = find_unmatched(cluster, &responses);
    let mut aliases = BTreeMap::new();
    for urls in given {
        let same =
            known.iter().find(|other| resolved::compare(&parse(&urls), &parse(other), resolved).is_ok());
        if let Some(other) = same.cloned() {
            // Each listed member is matched at most once.
            known.remove(&other);
            aliases.insert(urls, other);
        }
    }

    let listed_spelling = |urls: &Urls| aliases.get(&sorted_urls(urls)).unwrap_or(urls).clone();
    let cluster = cluster.iter().map(|(name, urls)| (name.clone(), listed_spelling(urls))).collect();
    let responses =
        responses.into_iter().map(|(urls, response)| (listed_spelling(&urls), response)).collect();
    (cluster, responses)
}

/// The members' URLs that are spelled in only one of the two sources.
struct Unmatched {
    /// Those that appear only in `--initial-cluster`.
    given: BTreeSet<Urls>,
    /// Those that appear only in the peers' member lists.
    known: BTreeSet<Urls>,
}

/// Compares `--initial-cluster` with the peers' member lists. Lists of another length are ignored.
fn find_unmatched(cluster: &Cluster, responses: &PeerResponses) -> Unmatched {
    let given: BTreeSet<Urls> = cluster.values().map(|urls| sorted_urls(urls)).collect();
    let lists =
        responses.values().map(|(_, members)| members).filter(|members| members.len() == cluster.len());
    let known: BTreeSet<Urls> = lists.flatten().map(|member| sorted_urls(&member.peer_urls)).collect();
    Unmatched { given: &given - &known, known: &known - &given }
}

/// Parses a member's peer URLs. If any is malformed, the result is empty and so matches no member of
/// `--initial-cluster`. This can happen because a member update does not validate its URLs.
fn parse(urls: &Urls) -> Vec<Url> {
    urls.iter().map(|url| Url::parse(url)).collect::<Result<_, _>>().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        membership::Member,
        server::member::admission::join,
        types::{ClusterId, NodeId},
    };

    /// Returns the id with which member 2 joins if `--initial-cluster` has the hosts `given`, and member 1 responds
    /// with a member list that has the hosts `known`.
    fn joins_as(given: [&str; 2], known: [&str; 2]) -> Result<NodeId, String> {
        let urls = |host: &str| vec![format!("http://{host}:2380")];
        let cluster = Cluster::from([("1".into(), urls(given[0])), ("2".into(), urls(given[1]))]);
        let member = |id, host| Member { id: NodeId(id), peer_urls: urls(host), ..Member::default() };
        let responses = PeerResponses::from([(
            urls(given[0]),
            (ClusterId(9), vec![member(1, known[0]), member(2, known[1])]),
        )]);
        let address = |name: &str| Ok(vec![if name == "b" { "10.0.0.2" } else { "10.0.0.1" }.to_owned()]);
        let resolved = names_to_resolve(&cluster, &responses)
            .into_iter()
            .map(|name| (name.clone(), address(&name)))
            .collect();
        let (cluster, responses) = use_listed_urls(&cluster, responses, &resolved);
        join("2", true, &cluster, &responses, &BTreeSet::new()).map(|joined| joined.id)
    }

    #[test]
    fn a_member_may_be_given_by_name_or_by_address() {
        assert_eq!(joins_as(["a", "b"], ["10.0.0.1", "10.0.0.2"]), Ok(NodeId(2)));
        assert_eq!(joins_as(["10.0.0.1", "[::ffff:10.0.0.2]"], ["a", "b"]), Ok(NodeId(2)));
        assert_eq!(joins_as(["alias", "[FD00:0::A]"], ["a", "[fd00::a]"]), Ok(NodeId(2)));
    }

    #[test]
    fn urls_that_resolve_to_the_wrong_member_are_rejected() {
        for given in [["a", "10.0.0.3"], ["a", "alias"], ["10.0.0.1", "a"]] {
            let error = joins_as(given, ["10.0.0.1", "10.0.0.2"]).unwrap_err();
            assert!(error.starts_with("error validating peerURLs"), "{given:?}: {error}");
        }
    }
}
