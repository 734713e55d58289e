//! The roster: the cluster's members with their ids, names and URLs. As in etcd, it is replicated in addition to Raft's
//! configuration.
//!
//! A [`Roster`] is a replicated state machine of its own. Committed configuration changes go through
//! [`Roster::apply_change`], which has the same result on every member, and writes to the backend tables `Members`,
//! `MembersRemoved` and `Cluster` in etcd's format. Before a change is proposed, the leader checks that it is safe with
//! [`Roster::may_add`], [`Roster::may_remove`] or [`Roster::may_promote`]. These checks depend on which peers are
//! reachable, which differs between members, so they never run when a change is applied.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sha1::{Digest, Sha1};

use super::{
    Change, ChangeKind, ChangeStep, Member,
    quorum::majority,
    roster_json::{self as json, ChangeContext},
    urls,
};
use crate::{
    error::{Fault, Refusal},
    table::{Batch, Scan, Table, Tables},
    types::{ClusterId, Index, NodeId},
};

/// The key of the cluster's version in [`Table::Cluster`].
const VERSION_KEY: &[u8] = b"clusterVersion";
/// The key in [`Table::Cluster`] of the downgrade state: the target version, and whether the downgrade is enabled.
const DOWNGRADE_KEY: &[u8] = b"downgrade";
/// The value stored under a removed member's id in [`Table::MembersRemoved`].
const REMOVED_VALUE: &[u8] = b"removed";

impl Member {
    /// Creates an initial member of a new cluster. Its id is derived from its peer URLs and the cluster token, so that
    /// all members compute the same id.
    pub fn initial(name: &str, peer_urls: &[String], token: &str) -> Self {
        let peer_urls = sorted(peer_urls);
        Self { id: member_id(&peer_urls, token), name: name.into(), peer_urls, ..Self::default() }
    }

    /// Creates a member to add to a running cluster. Its id is derived from its peer URLs and the time `unix_seconds`,
    /// so that it differs from that of an earlier member with the same URLs. It has no name until it starts.
    ///
    /// Fails with [`Refusal::BadMemberUrls`] unless `peer_urls` is a list of valid URLs.
    pub fn added(peer_urls: &[String], unix_seconds: u64, learner: bool) -> Result<Self, Refusal> {
        let peer_urls = urls::normalize(peer_urls).map_err(|_| Refusal::BadMemberUrls)?;
        let id = member_id(&peer_urls, &unix_seconds.to_string());
        Ok(Self { id, peer_urls, learner, ..Self::default() })
    }

    /// Returns the configuration change that adds this member to a running cluster. `request` is the request id.
    pub fn to_add(&self, request: u64) -> Change {
        let kind = if self.learner { ChangeKind::AddLearner } else { ChangeKind::AddVoter };
        self.change(request, kind)
    }

    fn change(&self, request: u64, kind: ChangeKind) -> Change {
        let context = json::encode_member(self, false).into();
        Change::Single { id: request, step: ChangeStep { kind, node: self.id }, context }
    }
}

/// Returns the configuration change that removes the member `node`. `request` is the request id.
pub fn removal(request: u64, node: NodeId) -> Change {
    let step = ChangeStep { kind: ChangeKind::Remove, node };
    Change::Single { id: request, step, context: Bytes::new() }
}

/// Returns the configuration change that promotes the learner `node` to a voter. `request` is the request id.
pub fn promotion(request: u64, node: NodeId) -> Change {
    let member = Member { id: node, ..Member::default() };
    let step = ChangeStep { kind: ChangeKind::AddVoter, node };
    Change::Single { id: request, step, context: json::encode_member(&member, true).into() }
}

/// Returns the configuration change that replaces the peer URLs of the member `node`. As in etcd, the URLs are not
/// validated.
pub fn update(request: u64, node: NodeId, peer_urls: &[String]) -> Change {
    let member = Member { id: node, peer_urls: peer_urls.to_vec(), ..Member::default() };
    member.change(request, ChangeKind::Update)
}

fn sorted(urls: &[String]) -> Vec<String> {
    let mut urls = urls.to_vec();
    urls.sort();
    urls
}

/// Computes a member id as etcd does: the first 8 bytes of the SHA-1 of the sorted peer URLs and `salt`. The salt is
/// the cluster token, or the Unix time at which the member was added.
fn member_id(sorted_urls: &[String], salt: &str) -> NodeId {
    let mut hash = Sha1::new();
    for url in sorted_urls {
        hash.update(url.as_bytes());
    }
    hash.update(salt.as_bytes());
    NodeId(first_u64(&hash.finalize()))
}

/// Computes a cluster id as etcd does: the first 8 bytes of the SHA-1 of the initial members' ids, in ascending order.
fn cluster_id(members: &BTreeMap<NodeId, Member>) -> ClusterId {
    let mut hash = Sha1::new();
    for id in members.keys() {
        hash.update(id.0.to_be_bytes());
    }
    ClusterId(first_u64(&hash.finalize()))
}

fn first_u64(hash: &[u8]) -> u64 {
    hash.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Why a cluster can't be bootstrapped with the given initial members.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BootstrapError {
    /// Two members have the same peer URLs, and so would both get this id.
    #[error("member exists with identical ID {0}")]
    SameId(NodeId),
    /// A member would get id 0, which is reserved to mean "no member".
    #[error("cannot use 0 as member id")]
    NobodysId,
}

/// The peers to which the leader is connected, as input to the safety checks before a membership change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Connectivity {
    /// The id of the local member.
    pub local: NodeId,
    /// The peers that are connected now.
    pub connected: BTreeSet<NodeId>,
    /// The peers that have been connected for about [`HEALTHY_AFTER_MS`] or longer.
    pub healthy: BTreeSet<NodeId>,
}

/// How long a peer must have been connected before it counts as healthy.
pub const HEALTHY_AFTER_MS: u64 = 5_000;

impl Connectivity {
    /// Returns how many of `members` are healthy. The local member always counts as healthy.
    fn healthy_among<'a>(&self, members: impl Iterator<Item = &'a Member>) -> usize {
        members.filter(|member| member.id == self.local || self.healthy.contains(&member.id)).count()
    }
}

/// The replicated membership state: the cluster's members, the removed ids, the cluster version, and the target of a
/// downgrade in progress.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    pub(super) members: BTreeMap<NodeId, Member>,
    pub(super) removed: BTreeSet<NodeId>,
    pub(super) version: Option<String>,
    pub(super) downgrade: Option<String>,
}

impl Roster {
    /// Creates the roster of a new cluster from each initial member's name and peer URLs, and the cluster token.
    pub fn initial(cluster: &BTreeMap<String, Vec<String>>, token: &str) -> Result<Self, BootstrapError> {
        let mut members = BTreeMap::new();
        for (name, peer_urls) in cluster {
            let member = Member::initial(name, peer_urls, token);
            if member.id == NodeId(0) {
                return Err(BootstrapError::NobodysId);
            }
            let id = member.id;
            if members.insert(id, member).is_some() {
                return Err(BootstrapError::SameId(id));
            }
        }
        Ok(Self { members, ..Self::default() })
    }

    /// Returns the roster with all member names cleared. Each member then publishes its own name when it starts.
    pub fn without_names(mut self) -> Self {
        for member in self.members.values_mut() {
            member.name.clear();
        }
        self
    }

    /// Returns the id of a cluster that is bootstrapped with these members. Later membership changes do not change a
    /// cluster's id.
    pub fn initial_cluster_id(&self) -> ClusterId {
        cluster_id(&self.members)
    }

    /// Returns the configuration changes that begin a new cluster's log: one that adds each member, in order of id.
    /// They are stored from index 1 with term 1, and are all committed.
    pub fn bootstrap_changes(&self) -> Vec<Change> {
        self.members.values().map(|member| member.change(0, ChangeKind::AddVoter)).collect()
    }

    /// Reads the roster from the backend.
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let mut roster = Self::default();
        tables.scan(Table::Members, b"", None, &mut |key, value| match json::parse_member(value) {
            Ok(member) if hex_key(member.id).as_bytes() == key => {
                roster.members.insert(member.id, member);
                Ok(Scan::Continue)
            }
            Ok(_) => Err(Table::Members.unreadable(key, "member ID does not match its key")),
            Err(why) => Err(Table::Members.unreadable(key, &why.to_string())),
        })?;
        tables.scan(Table::MembersRemoved, b"", None, &mut |key, _| match parse_hex(key) {
            Some(id) => {
                roster.removed.insert(id);
                Ok(Scan::Continue)
            }
            None => Err(Table::MembersRemoved.unreadable(key, "invalid member ID")),
        })?;

        let version = tables.get(Table::Cluster, VERSION_KEY)?;
        roster.version = version.map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
        if let Some(row) = tables.get(Table::Cluster, DOWNGRADE_KEY)? {
            roster.downgrade = json::parse_downgrade(&row)
                .map_err(|why| Table::Cluster.unreadable(DOWNGRADE_KEY, &why.to_string()))?;
        }
        Ok(roster)
    }

    /// Writes the whole roster to `batch`, for a backend that holds no roster yet.
    pub fn store(&self, batch: &mut Batch) {
        for member in self.members.values() {
            put_member(member, batch);
        }
        for id in &self.removed {
            batch.put(Table::MembersRemoved, hex_key(*id), REMOVED_VALUE);
        }
        if let Some(version) = &self.version {
            batch.put(Table::Cluster, VERSION_KEY, version.clone());
        }
        if let Some(target) = &self.downgrade {
            batch.put(Table::Cluster, DOWNGRADE_KEY, json::encode_downgrade(target, true));
        }
    }

    /// The members in order of id.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.members.values()
    }

    /// Returns the member with this id, if it is in the cluster.
    pub fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.get(&id)
    }

    /// The member with exactly these peer URLs, in any order.
    pub fn member_by_peer_urls(&self, peer_urls: &[String]) -> Option<&Member> {
        let wanted = sorted(peer_urls);
        self.members.values().find(|member| sorted(&member.peer_urls) == wanted)
    }

    /// The members that vote, in order of id.
    pub fn voters(&self) -> impl Iterator<Item = &Member> {
        self.members.values().filter(|member| !member.learner)
    }

    /// Whether the member `id` was removed from the cluster. A removed id is never reused.
    pub fn is_removed(&self, id: NodeId) -> bool {
        self.removed.contains(&id)
    }

    /// Whether the removed member `me` may stop, given that the peers in `aware` have rejected it as removed.
    ///
    /// A voter that has not learned of the removal still counts `me`, and may need it for a quorum. So a member that
    /// has applied its own removal keeps running until every quorum contains a voter that knows of it. A member that
    /// has not applied its removal may have a long-outdated member list, so one voter's rejection is enough.
    pub fn may_leave(&self, me: NodeId, aware: &BTreeSet<NodeId>) -> bool {
        let aware_voters =
            aware.iter().filter(|id| self.member(**id).is_none_or(|peer| !peer.learner)).count();
        let needed = if self.is_removed(me) { self.voters().count().div_ceil(2) } else { 1 };
        aware_voters >= needed
    }

    /// Returns the ids of the members that were removed from the cluster.
    pub fn removed(&self) -> impl Iterator<Item = NodeId> {
        self.removed.iter().copied()
    }

    /// Returns the cluster version, such as `3.5.0`, or `None` until the leader has set it.
    pub fn version(&self) -> Option<&str> {
        self.version.as_deref()
    }

    /// Sets the cluster version, and writes it to `batch`.
    pub fn set_version(&mut self, version: &str, batch: &mut Batch) {
        self.version = Some(version.into());
        batch.put(Table::Cluster, VERSION_KEY, version.to_owned());
    }

    /// Returns the target version of the downgrade in progress, if there is one.
    pub fn downgrade_target(&self) -> Option<&str> {
        self.downgrade.as_deref()
    }

    /// Enables or cancels a downgrade to the version `target`, and writes that to `batch`.
    pub fn set_downgrade(&mut self, target: &str, enabled: bool, batch: &mut Batch) {
        self.downgrade = if enabled { Some(target.to_owned()) } else { None };
        batch.put(Table::Cluster, DOWNGRADE_KEY, json::encode_downgrade(target, enabled));
    }

    /// Stores the name and client URLs that a member has published. Returns false and changes nothing if the member
    /// does not exist; it may have been removed since it proposed them.
    pub fn set_attributes(
        &mut self,
        id: NodeId,
        name: &str,
        client_urls: &[String],
        batch: &mut Batch,
    ) -> bool {
        let Some(member) = self.members.get_mut(&id) else { return false };
        name.clone_into(&mut member.name);
        member.client_urls = client_urls.to_vec();
        put_member(member, batch);
        true
    }

    /// Checks whether applying `change` would succeed, without applying it. The result is the same on every member,
    /// provided that `learners_max` is.
    pub fn check(&self, change: &Change, learners_max: usize) -> Result<(), Refusal> {
        self.validate_change(change, learners_max).map(|_| ())
    }

    /// Applies a committed configuration change. Returns the resulting members or the reason for a rejection, and the
    /// change to pass to Raft. A rejected change is passed on with member id 0, which makes it a no-op.
    pub fn apply_change(
        &mut self,
        change: &Change,
        learners_max: usize,
        batch: &mut Batch,
    ) -> (Result<Vec<Member>, Refusal>, Change) {
        match self.validate_change(change, learners_max) {
            Ok(action) => {
                self.apply_action(action, batch);
                (Ok(self.members.values().cloned().collect()), change.clone())
            }
            Err(refusal) => (Err(refusal), neutralized(change)),
        }
    }

    /// Validates `change` against the roster, and returns the update that it requires.
    fn validate_change(&self, change: &Change, learners_max: usize) -> Result<Action, Refusal> {
        let (step, context) = match change {
            Change::Single { step, context, .. } => (*step, context),
            // etcd writes no joint changes, and each step would need its own context. Raft may still propose an empty
            // one to leave a joint configuration.
            Change::Joint { steps, .. } if steps.is_empty() => return Ok(Action::Nothing),
            Change::Joint { .. } => return Err(Refusal::NotCapable),
        };
        let id = step.node;
        if id == NodeId(0) || self.removed.contains(&id) {
            return Err(Refusal::MemberNotFound);
        }
        match step.kind {
            ChangeKind::AddVoter | ChangeKind::AddLearner => {
                let ChangeContext { member, promote } = self.parse_context(id, context)?;
                match (promote, step.kind) {
                    (false, kind) => self.validate_addition(member, kind, learners_max),
                    (true, ChangeKind::AddVoter) => self.validate_promotion(id),
                    // Raft would make the member a learner, while the roster would make it a voter.
                    (true, ChangeKind::AddLearner | ChangeKind::Remove | ChangeKind::Update) => {
                        Err(Refusal::MemberNotLearner)
                    }
                }
            }
            ChangeKind::Remove | ChangeKind::Update if !self.members.contains_key(&id) => {
                Err(Refusal::MemberNotFound)
            }
            ChangeKind::Remove => Ok(Action::Remove(id)),
            ChangeKind::Update => {
                let member = self.parse_context(id, context)?.member;
                self.check_urls(&member, Some(id))?;
                Ok(Action::Update(id, member.peer_urls))
            }
        }
    }

    /// Parses the JSON context of a configuration change into the member and whether it is a promotion. Rejects a
    /// context that is malformed, on which etcd would panic, or that describes a member other than `id`.
    fn parse_context(&self, id: NodeId, context: &[u8]) -> Result<ChangeContext, Refusal> {
        match json::parse_context(context) {
            Ok(context) if context.member.id == id => Ok(context),
            Ok(_) | Err(_) => Err(Refusal::BadMemberUrls),
        }
    }

    fn validate_promotion(&self, id: NodeId) -> Result<Action, Refusal> {
        let member = self.members.get(&id).ok_or(Refusal::MemberNotFound)?;
        if member.learner { Ok(Action::Promote(id)) } else { Err(Refusal::MemberNotLearner) }
    }

    fn validate_addition(
        &self,
        mut member: Member,
        kind: ChangeKind,
        learners_max: usize,
    ) -> Result<Action, Refusal> {
        if self.members.contains_key(&member.id) {
            return Err(Refusal::MemberExists);
        }
        self.check_urls(&member, None)?;
        // The kind of the step overrides the JSON. The two always agree in entries that etcd writes.
        member.learner = kind == ChangeKind::AddLearner;
        let learners = self.members.values().filter(|member| member.learner).count();
        if member.learner && learners >= learners_max {
            return Err(Refusal::TooManyLearners);
        }
        Ok(Action::Add(member))
    }

    /// Fails if one of `member`'s peer URLs is already used by a member other than `except`.
    fn check_urls(&self, member: &Member, except: Option<NodeId>) -> Result<(), Refusal> {
        let others = self.members.values().filter(|other| Some(other.id) != except);
        let in_use: BTreeSet<&String> = others.flat_map(|other| &other.peer_urls).collect();
        if member.peer_urls.iter().any(|url| in_use.contains(url)) {
            return Err(Refusal::PeerUrlExists);
        }
        Ok(())
    }

    fn apply_action(&mut self, action: Action, batch: &mut Batch) {
        let changed = match action {
            Action::Nothing => return,
            Action::Add(member) => {
                assert!(!self.removed.contains(&member.id), "removed member ID is reused");
                assert!(!self.members.contains_key(&member.id), "member is added twice");
                self.members.entry(member.id).or_insert(member)
            }
            Action::Remove(id) => {
                assert!(self.members.remove(&id).is_some(), "removing an unknown member");
                assert!(self.removed.insert(id), "member is removed twice");
                batch.delete(Table::Members, hex_key(id));
                batch.put(Table::MembersRemoved, hex_key(id), REMOVED_VALUE);
                return;
            }
            Action::Promote(id) => {
                let member = self.members.get_mut(&id).expect("validated member is missing");
                assert!(member.learner, "promoting a member that is not a learner");
                member.learner = false;
                member
            }
            // etcd up to 3.5.30 turns a learner into a voter here, in its member list but not in Raft.
            Action::Update(id, peer_urls) => {
                let member = self.members.get_mut(&id).expect("validated member is missing");
                member.peer_urls = peer_urls;
                member
            }
        };
        put_member(changed, batch);
    }
}

/// The update to the roster that a validated configuration change makes.
enum Action {
    Nothing,
    Add(Member),
    Remove(NodeId),
    Promote(NodeId),
    Update(NodeId, Vec<String>),
}

/// A number of voters, and how many of them have started.
struct VoterCount {
    voters: usize,
    started: usize,
}

/// The safety checks that the leader runs before it proposes a membership change, if `--strict-reconfig-check` is on.
impl Roster {
    /// Checks that adding a member is safe: enough voters must have started, and be reachable, to form a quorum of the
    /// enlarged cluster.
    pub fn may_add(&self, learner: bool, connectivity: &Connectivity) -> Result<(), Refusal> {
        let VoterCount { voters, started } = self.count_voters(None);
        if !learner {
            // Growing from one voter to two is allowed, or a restored cluster could never grow.
            let lone = voters == 1 && started == 1;
            if !lone && started < majority(voters + 1) {
                return Err(Refusal::NotEnoughStartedMembers);
            }
        }
        // The enlarged quorum of a single voter is two, but only that one voter can be healthy yet.
        let healthy_needed = majority(voters + 1).min(voters);
        if connectivity.healthy_among(self.voters()) < healthy_needed {
            return Err(Refusal::Unhealthy);
        }
        Ok(())
    }

    /// Checks that removing the member `id` is safe: a quorum of the remaining voters must have started, and removing a
    /// reachable voter must leave a reachable quorum. A learner may always be removed.
    pub fn may_remove(&self, id: NodeId, connectivity: &Connectivity) -> Result<(), Refusal> {
        if self.members.get(&id).is_some_and(|member| member.learner) {
            return Ok(());
        }
        let VoterCount { voters, started } = self.count_voters(Some(id));
        if started < majority(voters) {
            return Err(Refusal::NotEnoughStartedMembers);
        }
        // A member that is down is not part of any working quorum, so its removal breaks none.
        if id != connectivity.local && !connectivity.connected.contains(&id) {
            return Ok(());
        }
        let healthy = connectivity.healthy_among(self.voters());
        let others = self.voters().count().saturating_sub(1);
        if healthy.saturating_sub(1) < majority(others) {
            return Err(Refusal::Unhealthy);
        }
        Ok(())
    }

    /// Checks that promoting a learner is safe: the started voters, counting the promoted learner as one, must form a
    /// quorum.
    pub fn may_promote(&self) -> Result<(), Refusal> {
        let VoterCount { voters, started } = self.count_voters(None);
        if started + 1 < majority(voters + 1) { Err(Refusal::NotEnoughStartedMembers) } else { Ok(()) }
    }

    /// Counts the voters other than `except`.
    fn count_voters(&self, except: Option<NodeId>) -> VoterCount {
        let mut count = VoterCount { voters: 0, started: 0 };
        for member in self.voters().filter(|member| Some(member.id) != except) {
            count.voters += 1;
            if member.is_started() {
                count.started += 1;
            }
        }
        count
    }
}

/// Whether a learner has caught up enough to be promoted. As in etcd, 90 % of the leader's log is enough. `known` has
/// each member's match index.
pub fn has_caught_up(learner: NodeId, leader: NodeId, known: &BTreeMap<NodeId, Index>) -> bool {
    let learner_index = known.get(&learner).copied().unwrap_or_default();
    let leader_index = known.get(&leader).copied().unwrap_or_default();
    learner_index.0 * 10 >= leader_index.0 * 9
}

/// Whether the voters among `members` can commit without the member `id`.
#[doc(hidden)]
pub fn have_quorum_without<'m>(id: NodeId, members: impl IntoIterator<Item = &'m Member>) -> bool {
    let voters: Vec<_> = members.into_iter().filter(|member| !member.learner).collect();
    voters.iter().filter(|member| member.id != id).count() >= majority(voters.len())
}

/// Returns a version of `change` that is a no-op for Raft, for a change that the roster has rejected.
fn neutralized(change: &Change) -> Change {
    match change {
        Change::Single { id, step, context } => {
            let step = ChangeStep { kind: step.kind, node: NodeId(0) };
            Change::Single { id: *id, step, context: context.clone() }
        }
        // Even with node 0, a `Joint` change could enter or leave a joint configuration, so use a `Single` one.
        Change::Joint { .. } => {
            let step = ChangeStep { kind: ChangeKind::Update, node: NodeId(0) };
            Change::Single { id: 0, step, context: Bytes::new() }
        }
    }
}

fn put_member(member: &Member, batch: &mut Batch) {
    let row = json::encode_member(member, false);
    let decoded = json::parse_member(row.as_bytes());
    assert!(decoded.is_ok_and(|decoded| decoded == *member), "stored membership does not decode");
    batch.put(Table::Members, hex_key(member.id), row);
}

/// Returns a member's backend key as etcd writes it: the id in lowercase hex, not padded.
fn hex_key(id: NodeId) -> String {
    id.to_string()
}

fn parse_hex(key: &[u8]) -> Option<NodeId> {
    let text = std::str::from_utf8(key).ok()?;
    text.parse().ok()
}
