//! Checks one gRPC response against the state of the member that served it. The simulator captures that state just
//! before the request arrives and just after the response leaves, and passes both in a [`Served`].

use kontiki::{
    error::Refusal,
    membership::Member,
    server::{
        api::{self, Header},
        settings::ReportedVersion,
    },
    state::AlarmKind,
    types::NodeId,
    wire::etcdserverpb as pb,
};
use tonic::{Code, Status};

use super::{
    alarms,
    refusals::{Error, any_range, is, is_circumstantial},
};
use crate::{
    check::{Exemption, kv::request::txn_is_serializable},
    history::{Call, Reply},
};

/// The error that a member without a leader returns for a request that requires one.
pub const NO_LEADER: Error = (Code::Unavailable, "etcdserver: no leader");

/// The error for a read at a compacted revision.
pub const COMPACTED: Error = (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted");

const FUTURE: Error = (Code::OutOfRange, "etcdserver: mvcc: required revision is a future revision");

/// The state of a member at one moment, as far as it is needed to check a response.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct State {
    /// The member's cluster id, member id, revision and Raft term.
    pub header: Header,
    /// The leader according to this member, if it has one.
    pub leader: Option<NodeId>,
    /// Whether the member is a learner.
    pub learner: bool,
    /// The member's auth revision. `None` while auth is disabled.
    pub auth_revision: Option<u64>,
    /// The member's own view of its status. Needed only to check a `Status` call.
    pub status: Option<api::Status>,
    /// The cluster's members according to this member. Needed only to check a `MemberList` call.
    pub members: Vec<Member>,
    /// For a `Compact` call: whether the member has physically removed all the revisions that the call compacts.
    pub has_compacted: bool,
}

/// The circumstances in which one member process served one request. Its methods check the response against them.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Served {
    /// The member's state just before the request arrived.
    pub before: State,
    /// The member's state just after the response left.
    pub after: State,
    /// Whether the member saw a leader change while it served the request.
    pub leader_changed: bool,
    /// Whether the member had a relay target during the request, so that another member may have served it.
    pub may_be_relayed: bool,
    /// Whether the request had the gRPC metadata `hasleader: true`.
    pub wants_leader: bool,
    /// If the request [`is_linearizable`], the newest revision that any member had applied before it arrived; otherwise
    /// 0.
    pub committed: i64,
    /// The newest revision that any member had compacted to when the response left; -1 if there was no compaction.
    pub compacted: i64,
    /// The member's backend quota, in bytes.
    pub quota_bytes: u64,
    /// The member's request size limit, in bytes.
    pub request_bytes_max: usize,
}

/// Returns true if `call` is a linearizable read, which a member serves from its own state after catching up with the
/// cluster.
pub fn is_linearizable(call: &Call) -> bool {
    match call {
        Call::Range(range) => !range.serializable,
        Call::Txn(txn) => !txn_is_serializable(txn),
        Call::MemberList(list) => list.linearizable,
        _ => false,
    }
}

impl Served {
    /// Checks `hasleader` and returns any violation. A request with that metadata must be rejected at once if the
    /// member has no leader, and no other request may get the "no leader" error. `status` is `None` if the request
    /// succeeded.
    pub fn leader(&self, status: Option<&Status>) -> Option<String> {
        const AT_ADMISSION: [Refusal; 3] =
            [Refusal::NotSupportedForLearner, Refusal::InvalidClientApiVersion, Refusal::Stopped];
        if Exemption::RelayedCall.applies(self.may_be_relayed) {
            return None;
        }
        let steady = !self.leader_changed;
        Exemption::ChangingLeader.applies(self.wants_leader && !steady);
        if self.wants_leader && steady {
            crate::judged!("api/has-leader");
        }
        if status.is_some_and(|status| is(status, NO_LEADER)) {
            let why = if self.wants_leader { "its member had one" } else { "it had not asked for one" };
            return (!self.wants_leader || steady && self.before.leader.is_some())
                .then(|| format!("it failed for want of a leader, and {why}"));
        }
        let later = |refusal| !AT_ADMISSION.contains(&refusal);
        let admitted = status.is_none_or(|status| Refusal::of_text(status.message()).is_some_and(later));
        (admitted && self.wants_leader && steady && self.before.leader.is_none())
            .then(|| "it asked for a leader, and was admitted without one".to_owned())
    }

    /// Checks a request that needs a role but came from a user without roles. Returns a violation if auth was enabled
    /// and unchanged throughout, and the request was not denied. `status` is `None` if the request succeeded.
    pub fn forbidden(&self, status: Option<&Status>) -> Option<String> {
        let enforced = !self.may_be_relayed
            && self.before.auth_revision.is_some()
            && self.before.auth_revision == self.after.auth_revision;
        if enforced {
            crate::judged!("api/forbidden");
        }
        (enforced && !status.is_some_and(is_circumstantial)).then(|| {
            format!("a user without roles was not denied it; its error is {:?}", status.map(Status::message))
        })
    }

    /// Checks a `RangeStream` that failed with the "compacted" error, and returns a violation if no member had
    /// compacted the revision that it read. `revision` is the requested revision, or 0 for the current one.
    pub fn compacted_under(&self, revision: i64) -> Option<String> {
        let read = if revision > 0 { revision } else { self.before.header.revision.0 };
        let compacted = self.compacted;
        crate::judged!("api/revision");
        (read >= compacted)
            .then(|| format!("it failed as compacted at revision {read}, which is kept from {compacted} on"))
    }

    /// Returns a violation unless the response header names the serving member and a revision that this member had
    /// while it served the request.
    pub fn header(&self, header: Option<&pb::ResponseHeader>) -> Option<String> {
        crate::judged!("api/header");
        let before = self.before.header;
        let after = self.after.header;
        let Some(header) = header else { return Some("it has no header".to_owned()) };
        let newest = if self.may_be_relayed { i64::MAX } else { after.revision.0 };
        let revisions = before.revision.0.max(self.committed)..=newest;
        self.ids(header).or_else(|| {
            (!revisions.contains(&header.revision)).then(|| {
                format!("its header has revision {}, which is not in {revisions:?}", header.revision)
            })
        })
    }

    fn ids(&self, header: &pb::ResponseHeader) -> Option<String> {
        let own = (self.before.header.cluster.0, self.before.header.member.0);
        let named = (header.cluster_id, header.member_id);
        (named != own).then(|| format!("its header names the cluster and member {named:x?}, not {own:x?}"))
    }

    /// Checks the response or error of a unary call against the member's state. Returns the name of the first violated
    /// rule and a description.
    pub fn call(&self, call: &Call, answer: Result<&Reply, &Status>) -> Option<(&'static str, String)> {
        let rule = |rule, wrong: Option<String>| wrong.map(|wrong| (rule, wrong));
        // These wait for a leader even without `hasleader`, and fail with "no leader" if none is elected.
        let forwarded =
            matches!(call, Call::LeaseKeepAlive(_) | Call::LeaseTimeToLive(_) | Call::MemberPromote(_));
        let leader = (!forwarded || answer.is_ok()).then(|| self.leader(answer.err())).flatten();
        rule("api/has-leader", leader)
            .or_else(|| rule("api/learner", self.learner(call, answer.err())))
            .or_else(|| match answer {
                Ok(reply) => rule("api/header", self.header_of(reply))
                    .or_else(|| rule("api/maintenance", self.maintenance(call, reply)))
                    .or_else(|| rule("api/members", self.members(call, reply))),
                Err(status) => rule("api/revision", self.revision(call, status)),
            })
    }

    fn header_of(&self, reply: &Reply) -> Option<String> {
        match (reply, reply.header()) {
            // As in etcd, these have no header, and the headers of the cluster service have no revision.
            (Reply::Defragment(_) | Reply::MoveLeader(_), _) => None,
            (
                Reply::MemberAdd(_)
                | Reply::MemberRemove(_)
                | Reply::MemberUpdate(_)
                | Reply::MemberPromote(_)
                | Reply::MemberList(_),
                Some(header),
            ) => self.ids(header).or_else(|| {
                let applied = self.after.header.revision.0;
                let committed = self.committed;
                (applied < committed && !self.may_be_relayed).then(|| {
                    format!("it is linearizable, and was served at revision {applied} of {committed}")
                })
            }),
            (_, header) => self.header(header),
        }
    }

    /// Returns a violation unless a learner serves exactly `Status` and serializable `Range` calls. `status` is `None`
    /// if the call succeeded.
    fn learner(&self, call: &Call, status: Option<&Status>) -> Option<String> {
        let allowed =
            matches!(call, Call::Status(_) | Call::Range(pb::RangeRequest { serializable: true, .. }));
        if self.before.learner && self.after.learner {
            crate::judged!("api/learner");
        }
        let wrong = match status {
            Some(status) => {
                allowed && Refusal::of_text(status.message()) == Some(Refusal::NotSupportedForLearner)
            }
            None => !allowed && self.before.learner && self.after.learner,
        };
        wrong.then(|| format!("a learner must {} it", if allowed { "serve" } else { "refuse" }))
    }

    /// Returns a violation if a read wrongly failed as "compacted" or "future revision". The current revision is never
    /// compacted, and a revision that the member already has is not in the future.
    fn revision(&self, call: &Call, status: &Status) -> Option<String> {
        let asked = match call {
            Call::Range(range) => range.revision,
            Call::HashKv(hash) => hash.revision,
            Call::Txn(txn) if !any_range(txn, |range| range.revision != 0) => 0,
            _ => return None,
        };
        let had = self.before.header.revision.0;
        let compacted = self.compacted;
        if is(status, FUTURE) || is(status, COMPACTED) {
            crate::judged!("api/revision");
        }
        let wrong =
            is(status, FUTURE) && asked <= had || is(status, COMPACTED) && (asked <= 0 || asked >= compacted);
        wrong.then(|| {
            format!("it asks for revision {asked} of {compacted} to {had}, and got {:?}", status.message())
        })
    }

    fn maintenance(&self, call: &Call, reply: &Reply) -> Option<String> {
        match (call, reply) {
            (_, Reply::Status(status)) => {
                let before = self.before.status.as_ref()?;
                let after = self.after.status.as_ref()?;
                crate::judged!("api/maintenance");
                self.status(status, before, after).map(|field| format!("{field} is wrong in {status:?}"))
            }
            (Call::HashKv(request), Reply::HashKv(hash)) => {
                let now = hash.header.as_ref()?.revision;
                crate::judged!("api/maintenance");
                let asked = if request.revision == 0 { now } else { request.revision };
                let compacted = -1..=self.compacted.min(if asked < 0 { now } else { asked }).max(0);
                (hash.hash_revision != asked || asked > now || !compacted.contains(&hash.compact_revision))
                    .then(|| format!("revision {} was asked for, and it says {hash:?}", request.revision))
            }
            (Call::Alarm(request), Reply::Alarm(told)) => alarms::unrelated(request, &told.alarms),
            (Call::Compact(request), _) => {
                (request.physical && !self.may_be_relayed && !self.after.has_compacted)
                    .then(|| "it is physical, and was answered before the revisions were removed".to_owned())
            }
            (Call::MoveLeader(request), _) => self.moved(NodeId(request.target_id)),
            _ => None,
        }
    }

    /// Checks a successful `MoveLeader` call. A transfer takes one term, so unless further terms have passed, no member
    /// but `target` may be the leader.
    fn moved(&self, target: NodeId) -> Option<String> {
        let terms = self.after.header.term.0.saturating_sub(self.before.header.term.0);
        let needed = u64::from(target != self.before.header.member);
        let other = self.after.leader.filter(|leader| *leader != target && terms <= needed)?;
        Some(format!("the leadership was to go to {target}, and {other} has it"))
    }

    /// Returns a violation if the member list in a cluster service response does not reflect the call's change or, for
    /// `MemberList`, differs from the serving member's own list.
    fn members(&self, call: &Call, reply: &Reply) -> Option<String> {
        let find = |members: &[pb::Member], id: u64| members.iter().find(|member| member.id == id).cloned();
        let has = |member: &pb::Member, urls: &[String]| {
            member.peer_ur_ls.len() == urls.len() && urls.iter().all(|url| member.peer_ur_ls.contains(url))
        };
        let right = match (call, reply) {
            (Call::MemberAdd(add), Reply::MemberAdd(told)) => told.member.as_ref().is_some_and(|added| {
                has(added, &add.peer_ur_ls) && find(&told.members, added.id).as_ref() == Some(added)
            }),
            (Call::MemberRemove(remove), Reply::MemberRemove(told)) => {
                find(&told.members, remove.id).is_none()
            }
            (Call::MemberUpdate(update), Reply::MemberUpdate(told)) => {
                find(&told.members, update.id).is_some_and(|member| has(&member, &update.peer_ur_ls))
            }
            (Call::MemberPromote(promote), Reply::MemberPromote(told)) => {
                find(&told.members, promote.id).is_some_and(|member| !member.is_learner)
            }
            (_, Reply::MemberList(told))
                if self.before.members == self.after.members && !self.may_be_relayed =>
            {
                crate::judged!("api/members");
                let known = self
                    .after
                    .members
                    .iter()
                    .map(|m| (m.id.0, &m.name, &m.peer_urls, &m.client_urls, m.learner));
                known.eq(told
                    .members
                    .iter()
                    .map(|m| (m.id, &m.name, &m.peer_ur_ls, &m.client_ur_ls, m.is_learner)))
            }
            _ => true,
        };
        if matches!(
            reply,
            Reply::MemberAdd(_) | Reply::MemberRemove(_) | Reply::MemberUpdate(_) | Reply::MemberPromote(_)
        ) {
            crate::judged!("api/members");
        }
        (!right).then(|| format!("{call:?} was answered with {reply:?}"))
    }

    /// Returns the name of the first field of the `Status` response `told` that contradicts the member's status
    /// `before` and `after` the call.
    fn status(
        &self,
        told: &pb::StatusResponse,
        before: &api::Status,
        after: &api::Status,
    ) -> Option<&'static str> {
        let same_state = before.applied == after.applied && before.alarms == after.alarms;
        let sizes = |status: &api::Status| (status.db_size as i64, status.db_size_in_use as i64);
        let same_size = same_state && sizes(before) == sizes(after);
        Exemption::ChangingStatus.applies(!same_size);
        let no_leader = (told.leader == 0).then(|| NO_LEADER.1.to_owned());
        let alarms = before.alarms.iter().map(|alarm| {
            let kind = if alarm.kind == AlarmKind::Corrupt {
                pb::AlarmType::Corrupt
            } else {
                pb::AlarmType::Nospace
            };
            alarms::text(alarm.member.0, kind)
        });
        let errors: Vec<String> = no_leader.into_iter().chain(alarms).collect();
        let fields = [
            ("version", told.version == ReportedVersion::default().as_str()),
            ("storageVersion", told.storage_version == "3.5.0"),
            ("raftTerm", (before.term.0..=after.term.0).contains(&told.raft_term)),
            ("raftIndex", (before.committed.0..=after.committed.0).contains(&told.raft_index)),
            ("raftAppliedIndex", (before.applied.0..=after.applied.0).contains(&told.raft_applied_index)),
            ("leader", self.leader_changed || told.leader == before.leader.unwrap_or_default().0),
            ("isLearner", !same_state || [before.learner, after.learner].contains(&told.is_learner)),
            ("errors", !same_state || told.errors == errors),
            ("dbSize", !same_size || told.db_size == sizes(before).0),
            (
                "dbSizeInUse",
                told.db_size_in_use <= told.db_size && (!same_size || told.db_size_in_use == sizes(before).1),
            ),
            ("dbSizeQuota", told.db_size_quota == i64::try_from(self.quota_bytes).unwrap_or(-1)),
            ("downgradeInfo", told.downgrade_info == Some(pb::DowngradeInfo::default())),
        ];
        fields.into_iter().find(|(_, right)| !right).map(|(field, _)| field)
    }
}
