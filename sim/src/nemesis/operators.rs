//! The membership changes that the nemesis performs as a simulated operator: adding, promoting, replacing, updating and
//! removing members through the cluster API, with retries. It also starts members whose disk is missing.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::MutexGuard,
};

use kontiki::{server::api::MemberApi as _, types::NodeId, wire::etcdserverpb as pb};

use super::{Nemesis, OPERATOR_MAX};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros, peer_url},
    },
    check::Exemption,
    cluster::{
        probe::Event,
        simulated::{End, name},
    },
    drivers::host::Host,
    history::{Call, Outcome, Reply},
    plan::{Fault, Moment},
};

/// The maximum number of attempts of one membership change request.
const TRIES_MAX: usize = 12;

/// The maximum number of attempts, a second apart, to start an added member until it has joined.
const JOIN_TRIES_MAX: usize = 40;

/// The number of members beyond which operators don't grow a cluster.
const MEMBERS_MAX: usize = 7;

/// Substrings of the error messages after which an operator retries a membership change.
const RETRIED: [&str; 6] = [
    "unhealthy",
    "not enough started members",
    "too many",
    "in sync with leader",
    // The operator's client has logged in again meanwhile.
    "user name is empty",
    "invalid auth token",
];

/// Substrings of the error messages that settle the outcome of a membership change, even if an earlier attempt had an
/// unknown outcome.
const CONCLUSIVE: [&str; 2] = ["already exist", "not found"];

/// The members of the cluster, as one member has reported them.
#[derive(Clone, Default)]
struct MemberList {
    /// The id of the member that has reported the list, or 0 if none has.
    responder: u64,
    members: Vec<pb::Member>,
}

impl MemberList {
    fn new(header: Option<pb::ResponseHeader>, members: Vec<pb::Member>) -> Self {
        Self { responder: header.map_or(0, |header| header.member_id), members }
    }
}

/// Returns whether `outcome` is a rejection whose message contains one of `texts`.
fn is_refused_with(outcome: &Outcome, texts: &[&str]) -> bool {
    let Outcome::Refused { message, .. } = outcome else { return false };
    texts.iter().any(|text| message.contains(text))
}

impl<H: Host> Nemesis<H> {
    fn changing(&self) -> MutexGuard<'_, BTreeSet<Address>> {
        lock(&self.changing)
    }

    /// Runs `change`, an operator's action on `member`, unless another one is in progress for that member. With
    /// `one_operator`, a change of any member blocks it. A blocked change is skipped.
    pub(super) async fn run_exclusively(&self, member: Address, change: impl Future<Output = ()>) {
        {
            let mut changing = self.changing();
            let is_operator_busy = self.cluster.knobs.one_operator && !changing.is_empty();
            if is_operator_busy || !changing.insert(member) {
                Exemption::OneOperator.count();
                return;
            }
        }
        change.await;
        self.changing().remove(&member);
    }

    /// Sends a `MemberUpdate` that sets the peer URLs of `member` to its current URL.
    pub(super) async fn update_peer_urls(&self, member: Address) {
        if let Some(NodeId(id)) = self.cluster.id(member) {
            self.request_change(pb::MemberUpdateRequest {
                id,
                peer_ur_ls: vec![self.cluster.peer_url(member)],
            })
            .await;
        }
    }

    /// Returns the address of a random member that is expected to serve, or address 1 if there is none.
    pub(super) fn any_member(&self) -> Address {
        let living = self.cluster.living();
        if living.is_empty() { 1 } else { *self.rng.pick(&living) }
    }

    /// Sends the membership change `call` to members, with retries, and returns its definite outcome. Returns `None` if
    /// the attempts or the time run out, or if an earlier attempt may have taken effect.
    pub(super) async fn request_change(&self, call: impl Into<Call>) -> Option<Outcome> {
        let call = call.into();
        let mut may_have_taken_effect = false;
        for _ in 0..TRIES_MAX {
            if self.cluster.host.now() > self.calm_from + OPERATOR_MAX {
                break;
            }
            // Any member can forward the request to the leader.
            let member = match self.cluster.leader() {
                Some(leader) if self.rng.chance(750_000) => leader,
                _ => self.any_member(),
            };
            let outcome = self.operator.call(member, call.clone()).await;

            // The added member's id depends on the time, so a retry in another second avoids a removed id.
            let has_removed_id =
                matches!(call, Call::MemberAdd(_)) && is_refused_with(&outcome, &["not found"]);
            if outcome.is_unknown() {
                may_have_taken_effect = true;
            } else if !is_refused_with(&outcome, &RETRIED) && !has_removed_id {
                let is_conclusive = outcome.reply().is_some() || is_refused_with(&outcome, &CONCLUSIVE);
                if may_have_taken_effect && !is_conclusive {
                    return None;
                }
                return Some(outcome);
            }
            self.cluster.host.sleep(500_000).await;
        }
        None
    }

    /// Requests the removal of the member `id` from the cluster. Returns `true` only if it is certainly removed.
    async fn remove(&self, member: Address, id: NodeId) -> bool {
        lock(&self.leaving).insert(id);
        self.cluster.moments.come(Moment::Asked, member);
        match self.request_change(pb::MemberRemoveRequest { id: id.0 }).await {
            Some(Outcome::Ok(_)) => true,
            Some(Outcome::Refused { message, .. }) => message.contains("not found"),
            Some(Outcome::Unknown(_)) | None => false,
        }
    }

    /// Adds a member at `address` to the cluster, and starts it there on an empty disk, repeatedly, until it has
    /// joined. Returns its id, or `None` on failure.
    async fn add(&self, address: Address, learner: bool) -> Option<NodeId> {
        let url = peer_url(address);
        let added = self
            .request_change(pb::MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner: learner })
            .await;
        if matches!(&added, Some(Outcome::Refused { message, .. }) if !message.contains("already exist")) {
            return None;
        }
        // Keep the member list from the response: if the quorum needs the added member, nobody may respond later.
        let list_after_add = match added {
            Some(Outcome::Ok(Reply::MemberAdd(reply))) => Some(MemberList::new(reply.header, reply.members)),
            _ => None,
        };

        for attempt in 0..JOIN_TRIES_MAX {
            if self.cluster.host.now() > self.calm_from + 2 * OPERATOR_MAX {
                break;
            }
            // Fetch the current list: a change that got no response may have taken effect since.
            let mut list = self.fetch_members().await;
            // The member may have come up meanwhile, started by another task. Then its disk must not be wiped.
            if let Some(id) = self.cluster.id(address) {
                return Some(id);
            }
            let is_odd_attempt = attempt % 2 == 1;
            if list.members.is_empty() {
                list = match &list_after_add {
                    Some(list) => list.clone(),
                    None => {
                        MemberList { responder: 0, members: self.assumed_members(address, is_odd_attempt) }
                    }
                };
            }

            let joining = list.members.iter().find(|member| member.peer_ur_ls.contains(&url));
            if let Some(joining) = joining
                && !self.cluster.runs(address)
            {
                // A joining member queries its peers in the order of their names, and trusts the first response. Vary
                // the order, so that a peer which lags until there is a quorum is not always first.
                let mut initial_cluster = BTreeMap::new();
                for member in &list.members {
                    let name = match member.id {
                        own if own == joining.id => name(address),
                        first if first == list.responder && is_odd_attempt => format!("a{first:x}"),
                        other => format!("x{other:x}"),
                    };
                    initial_cluster.insert(name, member.peer_ur_ls.clone());
                }
                self.cluster.wipe(address, initial_cluster);
                self.cluster.start(address);
            }
            self.cluster.host.sleep(1_000_000).await;
        }
        None
    }

    /// Guesses the member list for when no member reports it, assuming that the member at `address` was added. With
    /// `all`, it includes the members that have never started.
    fn assumed_members(&self, address: Address, all: bool) -> Vec<pb::Member> {
        let mut addresses = self.cluster.living();
        addresses.retain(|other| *other != address && (all || self.cluster.id(*other).is_some()));
        addresses.push(address);

        let mut members = Vec::with_capacity(addresses.len());
        for at in addresses {
            members.push(pb::Member {
                // Any number will do for a member whose id is unknown.
                id: self.cluster.id(at).map_or(at.into(), |id| id.0),
                peer_ur_ls: vec![self.cluster.peer_url(at)],
                ..Default::default()
            });
        }
        members
    }

    /// Requests the member list from the leader, or else from any member. Returns an empty list on failure.
    async fn fetch_members(&self) -> MemberList {
        let member = self.cluster.leader().unwrap_or_else(|| self.any_member());
        // A member that does not know its cluster yet has not opened its client port.
        if self.cluster.handle(member).is_some_and(|handle| handle.members().is_empty()) {
            return MemberList::default();
        }
        match self.operator.call(member, pb::MemberListRequest { linearizable: false }).await {
            Outcome::Ok(Reply::MemberList(reply)) => MemberList::new(reply.header, reply.members),
            _ => MemberList::default(),
        }
    }

    /// Sometimes starts a stopped initial member with an empty disk, as if its volume were not mounted, and afterwards
    /// restores the disk. Fails the run if the member rejoins, since it would have forgotten its votes and acknowledged
    /// entries.
    pub(super) async fn start_without_disk(&self, member: Address) {
        let is_known = self.cluster.id(member).is_some_and(|id| self.is_known_to_all(id));
        let is_damaged_or_running =
            self.cluster.exempt_members().contains(&member) || self.cluster.runs(member);
        // A member that began alone would bootstrap another cluster: its flags name no peer that could object.
        let has_peers = self.cluster.is_told_of_others(member);
        // Two members without disks at once may be a majority, and then nobody is left to object.
        let is_a_disk_missing = self.cluster.lacks_a_disk();
        if is_damaged_or_running
            || Exemption::UnknownToPeers.applies(!is_known || !has_peers)
            || Exemption::KeepMajority.applies(is_a_disk_missing)
            || !self.rng.chance(200_000)
        {
            return;
        }
        // A second bootstrap could not be distinguished from a fresh cluster whose other members start later.
        if self.cluster.could_found_anew(member) {
            Exemption::UnknownToPeers.count();
            return;
        }

        self.cluster.probe.count("founder started without its disk");
        self.cluster.probe.event(|| Event::Fault { member, text: "started without its disk".into() });
        self.cluster.give_up(member);
        let Some(disk) = self.cluster.unmount(member) else { return };
        self.cluster.start(member);
        self.wait(self.rng.between(10_000, 3_000_000)).await;
        judge::judged!("members/forgetful");
        if let Some(handle) = self.cluster.handle(member)
            && !handle.members().is_empty()
        {
            self.cluster
                .fail(format!("members/forgetful: {member} rejoined under its old id after losing its disk"));
        }
        self.cluster.crash(member, End::Kill);
        self.cluster.mount(member, disk);
        self.cluster.take_back(member);
    }

    /// Returns whether at least one member is serving, and all serving members list the member `id` as started.
    pub(super) fn is_known_to_all(&self, id: NodeId) -> bool {
        let mut is_any_serving = false;
        for other in self.cluster.living() {
            let Some(handle) = self.cluster.handle(other) else { continue };
            if !handle.members().iter().any(|member| member.id == id && member.has_published()) {
                return false;
            }
            is_any_serving = true;
        }
        is_any_serving
    }

    async fn promote(&self, member: Address, id: NodeId) {
        if self.cluster.exempt_members().contains(&member) {
            // The learner's disk is damaged, which may not have shown yet.
            Exemption::AlreadyDamaged.count();
            return;
        }
        self.cluster.moments.come(Moment::Asked, member);
        lock(&self.promoting).insert(id);
        let outcome = self.request_change(pb::MemberPromoteRequest { id: id.0 }).await;
        if matches!(outcome, Some(Outcome::Refused { .. })) {
            lock(&self.promoting).remove(&id);
        }
    }

    pub(super) async fn replace(&self, member: Address, learner: bool, down: Micros) {
        let Some(id) = self.cluster.id(member) else { return };
        if !self.may_lose(member) || Exemption::KeepMajority.applies(self.cluster.living().len() < 3) {
            return;
        }
        self.cluster.crash(member, End::Power);
        self.cluster.give_up(member);
        if !self.remove(member, id).await {
            // The removal may or may not have happened. The member still has its disk, so it can restart and find out.
            self.cluster.take_back(member);
            self.cluster.start(member);
            return;
        }
        self.wait(down).await;
        // The end of another fault may have restarted the removed member. From here on, this address belongs to its
        // replacement.
        self.cluster.crash(member, End::Kill);
        self.cluster.wipe(member, BTreeMap::new());
        self.cluster.give_up(member);
        match self.add(member, learner).await {
            Some(id) if learner => self.promote(member, id).await,
            Some(_) => {}
            None => self.cluster.give_up(member),
        }
    }

    pub(super) async fn join(&self, fault: &Fault, address: Address, learner: bool, promote: bool) {
        if self.cluster.living().len() >= MEMBERS_MAX {
            return;
        }
        self.note(0, fault);
        self.cluster.add_slot(address, BTreeMap::new(), true);
        self.cluster.give_up(address);
        let Some(id) = self.add(address, learner).await else { return };
        if self.rng.chance(300_000) {
            self.update_peer_urls(address).await;
        }
        if learner && promote {
            self.promote(address, id).await;
        }
    }

    pub(super) async fn leave(&self, member: Address, linger: Micros) {
        // The others count on the member until they learn of its removal. If they can't do without it, it must exit by
        // itself.
        let is_spare = self.may_lose(member);
        let Some(id) = self.cluster.id(member) else { return };
        if self.cluster.living().len() <= 1 || !self.may_remove(member) {
            return;
        }

        let is_removed = self.remove(member, id).await;
        if is_removed && is_spare {
            self.cluster.give_up(member);
            self.wait(linger).await;
            self.cluster.crash(member, End::Kill);
        }
    }
}
