//! Decides whether a member without a log may take part in its cluster. It may have been a member before, and have lost
//! its disk. Then it must not vote, because it has forgotten whom it voted for and which entries it acknowledged. This
//! is pure logic; `bootstrap` and `joining` send the requests.
//!
//! The member can't know this itself, so it asks the others. Each responds with the member list from its log. A member
//! publishes its client URLs as soon as it takes part, so a member with client URLs has started before.
//!
//! **How many must respond.** The fact that a member has started is a log entry, and a majority of the voters holds it.
//! With `n` voters, that majority includes at least `n / 2` of the `n - 1` other voters. So any `(n + 1) / 2` of the
//! others include one that has the entry. Adding a member needed the same number, so a joining member is kept out only
//! if others failed in between.
//!
//! **A new cluster** must be able to start without all of its members, as with etcd. So while no response names a
//! member that has started, responses from a majority, this member included, are enough.
//!
//! In the table, `new` and `existing` are the values of `--initial-cluster-state`.
//!
//! | how the member starts | what it may have forgotten | protection |
//! |---|---|---|
//! | `new`, all members for the first time | nothing | |
//! | `new`, after the disk was lost | votes and entries | another member reports the earlier start: rejected |
//! | the same, while others are down or lag behind | votes and entries | it waits until at least one response must come from a member that knows of the earlier start |
//! | the same, just before its first start was published | votes of that moment | **none** |
//! | the same, while all that respond have never heard from a leader, and are a majority with it | everything | **none**, as with etcd: it looks like a new cluster |
//! | `new`, after most members lost their disks | everything | **none**: it is a new cluster |
//! | `new`, after the disk of the only initial member was lost and others had joined | everything | **none**: its flags name no other member to ask |
//! | `existing`, an initial member that starts late | nothing | it joins like an added member, once the cluster has had a leader |
//! | `existing`, after the disk was lost | votes and entries | as for `new` |
//! | `existing`, a member that was removed | | it is not in the member list: rejected |
//! | `existing`, while a lagging peer lists a removed member at its URLs as unstarted | that member's votes and entries | a response without the id counts only if its sender has not removed that id |
//! | none of the others can be reached | anything | `new` waits, `existing` is rejected |
//! | a directory whose WAL or backend is gone | votes and entries | rejected (`directory`, `recovery`) |
//! | a directory that another member or etcd is using | | the lock on the WAL segments: rejected |
//! | a directory of another member of the cluster | nothing | it uses the ids in the log, not the flags, and logs a warning |
//! | a copy of a directory, both in use | the votes and acknowledgements of the other copy | **none** |
//! | an older copy of its own directory | everything after the copy | **none**, as with etcd: remove the member and add it anew |
//! | a restored backup | everything after the backup | all members are restored, and form a new cluster: give it a new token |
//! | one member restored again, after its cluster kept running | votes and entries | `utl snapshot restore` leaves the bootstrap marker: as for `new` |
//! | `--force-new-cluster` | entries that only others had | only the operator: the others must not start again on their old directories |

use std::collections::{BTreeMap, BTreeSet};

use crate::{
    membership::{Member, majority},
    types::{ClusterId, NodeId},
};

/// The advice that error messages give for a member that has been removed from the cluster.
pub(super) const ADD_AGAIN: &str = "add it again (member add), and start it with empty data and WAL directories, \
    the --initial-cluster that `member add` prints, and --initial-cluster-state existing";

/// The advice that error messages give for a cluster that has lost its quorum.
pub(super) const FORCE_SURVIVOR: &str =
    "force a new cluster from the member that `kontiki utl survivors` names";

/// A member's peer URLs, sorted. They identify a member before its id is known.
pub(crate) type Urls = Vec<String>;

/// The cluster id and member list that each peer has reported, keyed by the peer's URLs. Peers that did not respond, or
/// that know no members yet, are absent.
pub(crate) type PeerResponses = BTreeMap<Urls, (ClusterId, Vec<Member>)>;

/// Pairs of a peer's URLs and a member id that the peer reports as neither added nor removed. Such a peer merely lags
/// behind the addition.
pub(super) type Lagging = BTreeSet<(Urls, NodeId)>;

/// An initial member of a new cluster that has written its bootstrap log, but is not yet allowed to take part in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct InitialMember {
    pub id: NodeId,
    pub cluster: ClusterId,
    /// The cluster's initial members.
    pub members: Vec<Member>,
}

/// The decision whether an initial member of a new cluster may take part in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Admitted,
    /// The member can never take part with this data directory. The text gives the reason and advice for the operator.
    Refused(String),
    /// The member must wait for responses from this number of additional peers.
    Waits(usize),
}

pub(crate) fn sorted_urls(urls: &[String]) -> Urls {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

/// Returns the member in `members` whose peer URLs are `urls`, in any order.
fn find_by_peer_urls<'a>(members: &'a [Member], urls: &[String]) -> Option<&'a Member> {
    let urls = sorted_urls(urls);
    members.iter().find(|member| sorted_urls(&member.peer_urls) == urls)
}

/// Returns etcd's "has already been bootstrapped" error, with advice on replacing a member that may have lost votes and
/// entries.
fn already_bootstrapped_error(id: NodeId) -> String {
    format!(
        "member {id} has already been bootstrapped: it has run in this cluster before, but its data \
         directory is new, so it may have lost votes and raft log entries. Remove it from the cluster \
         (member remove {id}), {ADD_AGAIN}. If the others have lost their quorum for good, {FORCE_SURVIVOR}, \
         which removes this one"
    )
}

/// Returns how many more of the other voters must respond, so that at least one response comes from a member that would
/// know whether `me` has started before.
fn count_missing_responses(me: NodeId, members: &[Member], has_responded: impl Fn(&Urls) -> bool) -> usize {
    let others: Vec<&Member> = members.iter().filter(|member| member.id != me && !member.learner).collect();
    let responded = others.iter().filter(|member| has_responded(&sorted_urls(&member.peer_urls))).count();
    let voters = others.len() + 1;
    // Enough responses to overlap with every majority: one more than the voters outside a majority.
    (voters - majority(voters) + 1).saturating_sub(responded)
}

impl InitialMember {
    /// Returns the peer URLs of the members to query: the other initial members and those that joined later. URLs from
    /// the responses in `responses` override the initial ones.
    pub fn peers_to_query(&self, responses: &PeerResponses) -> Vec<Urls> {
        let reported = self.member_lists(responses).flatten();
        let mut urls = BTreeMap::new();
        for member in self.members.iter().chain(reported) {
            if member.id != self.id {
                urls.insert(member.id, sorted_urls(&member.peer_urls));
            }
        }
        urls.into_values().collect()
    }

    /// Returns the member lists from the peers that belong to this member's cluster.
    fn member_lists<'a>(&self, responses: &'a PeerResponses) -> impl Iterator<Item = &'a Vec<Member>> {
        responses.values().filter(|(cluster, _)| *cluster == self.cluster).map(|(_, members)| members)
    }

    /// Decides whether this initial member may take part, from all peer responses since its log was created. Responses
    /// never expire, because anything that the member may have forgotten happened before the log was created.
    pub fn judge(&self, responses: &PeerResponses) -> Verdict {
        let lists: Vec<&Vec<Member>> = self.member_lists(responses).collect();
        if lists.iter().any(|list| list.iter().any(|member| member.id == self.id && member.has_published())) {
            return Verdict::Refused(already_bootstrapped_error(self.id));
        }

        // A list in which a member has published its client URLs comes from a cluster that has had a leader.
        let established: Vec<_> =
            lists.iter().filter(|list| list.iter().any(Member::has_published)).collect();
        if established.iter().any(|list| list.iter().all(|member| member.id != self.id)) {
            return Verdict::Refused(format!(
                "member {} has been removed from the cluster: {ADD_AGAIN}",
                self.id
            ));
        }

        let mut missing_responses = 0;
        if established.is_empty() {
            // The cluster is new, so a majority that includes this member is enough.
            let voters = self.members.iter().filter(|member| !member.learner).count();
            missing_responses = majority(voters).saturating_sub(lists.len() + 1);
        }
        for list in established {
            let missing_for_list = count_missing_responses(self.id, list, |urls| {
                responses.get(urls).is_some_and(|(cluster, _)| *cluster == self.cluster)
            });
            missing_responses = missing_responses.max(missing_for_list);
        }
        if missing_responses == 0 { Verdict::Admitted } else { Verdict::Waits(missing_responses) }
    }

    /// Returns the URLs and the cluster id of a peer that responded with a different cluster id, if there is one.
    pub fn foreign_peer<'a>(&self, responses: &'a PeerResponses) -> Option<(&'a Urls, ClusterId)> {
        responses
            .iter()
            .map(|(urls, (cluster, _))| (urls, *cluster))
            .find(|(_, cluster)| *cluster != self.cluster)
    }
}

/// The identity of a member that joins a running cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Joined {
    pub id: NodeId,
    pub cluster: ClusterId,
    pub others: Vec<Member>,
}

/// Finds this member, as `--name` and `--initial-cluster` describe it, in the peers' member lists, and checks that it
/// may join. A lagging peer may not list this member yet, so each response is tried. (etcd uses only the first
/// response.)
///
/// An initial member is listed with its name before it has run. So a name counts as a sign of an earlier start only if
/// this member has no client URLs to publish.
pub(super) fn join(
    name: &str,
    has_client_urls: bool,
    cluster: &BTreeMap<String, Vec<String>>,
    responses: &PeerResponses,
    lagging: &Lagging,
) -> Result<Joined, String> {
    let mut has_run = None;
    let mut refused = None;
    for (id, members) in responses.values() {
        let me = match own_id(name, cluster, members) {
            Ok(me) => me,
            Err(why) => {
                refused.get_or_insert(why);
                continue;
            }
        };
        let is_named = all_listed(responses).any(|member| member.id == me && member.is_started());
        let has_published = all_listed(responses).any(|member| member.id == me && member.has_published());
        if has_published || (is_named && !has_client_urls) {
            // The listed member may be a predecessor at the same URLs, so try the other responses.
            has_run.get_or_insert(me);
            continue;
        }
        if is_named && !all_listed(responses).any(Member::has_published) {
            // The others may have lost their disks, and `existing` must never help to bootstrap a cluster.
            refused = Some("cannot fetch cluster info from peer urls: the members that respond have never had a leader, \
                 so there is no existing cluster to join".into());
            continue;
        }
        // A list without this id may be from after the id's removal, and then does not show whether the member has run.
        let unconfirmed = count_missing_responses(me, members, |urls| {
            is_listed_by(responses, urls, me) || lagging.contains(&(urls.clone(), me))
        });
        if unconfirmed == 0 {
            let others = members.iter().filter(|member| member.id != me).cloned().collect();
            return Ok(Joined { id: me, cluster: *id, others });
        }
        refused = Some(match count_missing_responses(me, members, |urls| responses.contains_key(urls)) {
            0 => format!(
                "error validating peerURLs: too few of the other members list member {me}: it has probably \
                 been removed. Add it again (member add); if the cluster still has it, start more of the others first"
            ),
            missing => format!(
                "cannot fetch cluster info from peer urls: {missing} more of the other members must respond to \
                 confirm that member {me} has not run before with another data directory: start them first. If they are \
                 lost for good, and the quorum with them, {FORCE_SURVIVOR}"
            ),
        });
    }

    if let Some(me) = has_run {
        return Err(already_bootstrapped_error(me));
    }
    let silence = "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs";
    Err(refused.unwrap_or_else(|| silence.into()))
}

/// Returns the members of all peers' lists. A member appears once for each list that has it.
fn all_listed(responses: &PeerResponses) -> impl Iterator<Item = &Member> {
    responses.values().flat_map(|(_, members)| members)
}

/// Returns the peers whose member lists lack an id that another peer's list assigns to this member. The keys are the
/// peer's URLs and the missing id, and the values are the id's cluster.
pub(super) fn peers_missing_id(
    name: &str,
    cluster: &BTreeMap<String, Vec<String>>,
    responses: &PeerResponses,
) -> BTreeMap<(Urls, NodeId), ClusterId> {
    let mut found = BTreeMap::new();
    for (id, members) in responses.values() {
        let Ok(node) = own_id(name, cluster, members) else { continue };
        for urls in responses.keys() {
            if !is_listed_by(responses, urls, node) {
                found.insert((urls.clone(), node), *id);
            }
        }
    }
    found
}

/// Returns whether the peer at `urls` has responded with a member list that contains `id`.
pub(crate) fn is_listed_by(responses: &PeerResponses, urls: &Urls, id: NodeId) -> bool {
    responses.get(urls).is_some_and(|(_, members)| members.iter().any(|member| member.id == id))
}

/// Returns whether all peers have reported the same set of members. If not, some of them are lagging.
pub(super) fn member_lists_agree(responses: &PeerResponses) -> bool {
    all_listed(responses).all(|member| responses.keys().all(|urls| is_listed_by(responses, urls, member.id)))
}

/// Returns this member's id in a peer's member list, if that list matches the flags.
fn own_id(name: &str, cluster: &BTreeMap<String, Vec<String>>, members: &[Member]) -> Result<NodeId, String> {
    let own_urls = sorted_urls(cluster.get(name).map_or(&[], Vec::as_slice));
    let me = find_by_peer_urls(members, &own_urls).map(|me| me.id).ok_or_else(|| {
        format!("the cluster has no member at {}: add it first (member add)", own_urls.join(","))
    });
    if members.len() != cluster.len() {
        let advice = match me {
            Err(text) if members.len() < cluster.len() => format!("; {text}"),
            Ok(_) | Err(_) => String::new(),
        };
        return Err(format!(
            "error validating peerURLs: member count is unequal: --initial-cluster has {}, the cluster has {}{}",
            cluster.len(),
            members.len(),
            advice
        ));
    }
    for (name, urls) in cluster {
        if find_by_peer_urls(members, urls).is_none() {
            return Err(format!(
                "error validating peerURLs: unmatched member while checking PeerURLs: {name} at {}",
                urls.join(",")
            ));
        }
    }
    me
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use goldenscript::{Argument, Command};

    use super::*;

    /// Runs the golden script of the admission rules, which has these commands:
    ///
    /// ```text
    /// initial_member ID MEMBERS [ID=MEMBERS|other]...    prints whether ID may take part, and whom it queries next
    /// join ID MEMBERS [ID=MEMBERS]...                    prints whether ID joins with MEMBERS as --initial-cluster
    /// ```
    /// `ID=` gives the member list with which that peer responds. MEMBERS are comma-separated ids: `1*` has started,
    /// `2~` is a learner, `3+` has only a name. `join_without_client_urls` is like `join`. A member's URL is the last
    /// digit of its id.
    struct Runner;

    fn url(number: u64) -> Urls {
        vec![format!("http://{}", number % 10)]
    }

    fn members(text: &str) -> Result<Vec<Member>, Box<dyn Error>> {
        let member = |text: &str| {
            let id: u64 = text.trim_end_matches(['*', '~', '+']).parse()?;
            let name = if text.contains(['*', '+']) { format!("m{id}") } else { String::new() };
            let client_urls = if text.contains('*') { url(id) } else { Vec::new() };
            let learner = text.contains('~');
            Ok(Member { id: NodeId(id), name, peer_urls: url(id), client_urls, learner })
        };
        text.split(',').map(member).collect()
    }

    fn responses(answers: &[Argument]) -> Result<PeerResponses, Box<dyn Error>> {
        let mut responses = PeerResponses::new();
        for answer in answers {
            let from = answer.key.as_deref().ok_or("who answers?")?.parse()?;
            let said = match answer.value.as_str() {
                "other" => (ClusterId(2), members("9*")?),
                list => (ClusterId(1), members(list)?),
            };
            responses.insert(url(from), said);
        }
        Ok(responses)
    }

    impl goldenscript::Runner for Runner {
        fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
            let [me, list, answers @ ..] = command.args.as_slice() else {
                return Err("who, among whom?".into());
            };
            let id = NodeId(me.value.parse()?);
            let list = members(&list.value)?;
            let responses = responses(answers)?;
            if command.name.starts_with("join") {
                let has_client_urls = command.name == "join";
                let cluster = list.iter().map(|m| (format!("m{}", m.id), m.peer_urls.clone())).collect();
                return Ok(
                    match join(&format!("m{id}"), has_client_urls, &cluster, &responses, &Lagging::new()) {
                        Ok(joined) => {
                            format!("joins as {}, and knows {} others", joined.id, joined.others.len())
                        }
                        Err(why) if member_lists_agree(&responses) => format!("refused: {why}"),
                        Err(why) => format!("asks again, or is refused: {why}"),
                    },
                );
            }
            let initial_member = InitialMember { id, cluster: ClusterId(1), members: list };
            let asks: Vec<String> =
                initial_member.peers_to_query(&responses).iter().map(|urls| urls.join(",")).collect();
            Ok(match initial_member.judge(&responses) {
                Verdict::Admitted => "takes part".into(),
                Verdict::Refused(why) => format!("refused: {why}"),
                Verdict::Waits(more) => format!("waits for {more} more, and asks {}", asks.join(" ")),
            })
        }
    }

    #[test]
    fn scripts() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/server/member/scripts/admission");
        goldenscript::run(&mut Runner, path).expect("the script runs");
    }
}
