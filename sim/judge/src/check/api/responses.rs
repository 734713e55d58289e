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
            let had_leader = steady && self.before.leader.is_some();
            if !self.wants_leader || had_leader {
                return Some(format!("it failed for want of a leader, and {why}"));
            }
            return None;
        }

        let admitted = match status {
            Some(status) => {
                Refusal::of_text(status.message()).is_some_and(|refusal| !AT_ADMISSION.contains(&refusal))
            }
            None => true,
        };
        if admitted && self.wants_leader && steady && self.before.leader.is_none() {
            return Some("it asked for a leader, and was admitted without one".to_owned());
        }
        None
    }

    /// Checks a request that needs a role but came from a user without roles. Returns a violation if auth was enabled
    /// and unchanged throughout, and the request was not denied. `status` is `None` if the request succeeded.
    pub fn forbidden(&self, status: Option<&Status>) -> Option<String> {
        let enforced = !self.may_be_relayed
            && self.before.auth_revision.is_some()
            && self.before.auth_revision == self.after.auth_revision;
        if !enforced {
            return None;
        }

        crate::judged!("api/forbidden");
        if status.is_some_and(is_circumstantial) {
            return None;
        }
        Some(format!(
            "a user without roles was not denied it; its error is {:?}",
            status.map(Status::message)
        ))
    }

    /// Checks a `RangeStream` that failed with the "compacted" error, and returns a violation if no member had
    /// compacted the revision that it read. `revision` is the requested revision, or 0 for the current one.
    pub fn compacted_under(&self, revision: i64) -> Option<String> {
        let read = if revision > 0 { revision } else { self.before.header.revision.0 };
        let compacted = self.compacted;
        crate::judged!("api/revision");
        if read >= compacted {
            return Some(format!(
                "it failed as compacted at revision {read}, which is kept from {compacted} on"
            ));
        }
        None
    }

    /// Returns a violation unless the response header names the serving member and a revision that this member had
    /// while it served the request.
    pub fn header(&self, header: Option<&pb::ResponseHeader>) -> Option<String> {
        crate::judged!("api/header");
        let before = self.before.header;
        let after = self.after.header;
        let Some(header) = header else { return Some("it has no header".to_owned()) };
        if let Some(wrong) = self.check_ids(header) {
            return Some(wrong);
        }

        let oldest = before.revision.0.max(self.committed);
        let newest = if self.may_be_relayed { i64::MAX } else { after.revision.0 };
        let revisions = oldest..=newest;
        if !revisions.contains(&header.revision) {
            return Some(format!(
                "its header has revision {}, which is not in {revisions:?}",
                header.revision
            ));
        }
        None
    }

    fn check_ids(&self, header: &pb::ResponseHeader) -> Option<String> {
        let own = (self.before.header.cluster.0, self.before.header.member.0);
        let named = (header.cluster_id, header.member_id);
        if named != own {
            return Some(format!("its header names the cluster and member {named:x?}, not {own:x?}"));
        }
        None
    }

    /// Checks the response or error of a unary call against the member's state. Returns the name of the first violated
    /// rule and a description.
    pub fn call(&self, call: &Call, result: Result<&Reply, &Status>) -> Option<(&'static str, String)> {
        // Calls that are forwarded to the leader wait for one even without `hasleader`, and fail with "no leader" if
        // none is elected.
        let forwarded =
            matches!(call, Call::LeaseKeepAlive(_) | Call::LeaseTimeToLive(_) | Call::MemberPromote(_));
        if (!forwarded || result.is_ok())
            && let Some(wrong) = self.leader(result.err())
        {
            return Some(("api/has-leader", wrong));
        }
        if let Some(wrong) = self.check_learner(call, result.err()) {
            return Some(("api/learner", wrong));
        }

        let reply = match result {
            Ok(reply) => reply,
            Err(status) => {
                return self.check_revision_error(call, status).map(|wrong| ("api/revision", wrong));
            }
        };
        if let Some(wrong) = self.check_reply_header(reply) {
            return Some(("api/header", wrong));
        }
        if let Some(wrong) = self.check_maintenance(call, reply) {
            return Some(("api/maintenance", wrong));
        }
        self.check_member_list(call, reply).map(|wrong| ("api/members", wrong))
    }

    fn check_reply_header(&self, reply: &Reply) -> Option<String> {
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
            ) => {
                if let Some(wrong) = self.check_ids(header) {
                    return Some(wrong);
                }
                let applied = self.after.header.revision.0;
                let committed = self.committed;
                if applied < committed && !self.may_be_relayed {
                    return Some(format!(
                        "it is linearizable, and was served at revision {applied} of {committed}"
                    ));
                }
                None
            }
            (_, header) => self.header(header),
        }
    }

    /// Returns a violation unless a learner serves exactly `Status` and serializable `Range` calls. `status` is `None`
    /// if the call succeeded.
    fn check_learner(&self, call: &Call, status: Option<&Status>) -> Option<String> {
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
        if wrong {
            return Some(format!("a learner must {} it", if allowed { "serve" } else { "refuse" }));
        }
        None
    }

    /// Returns a violation if a read wrongly failed as "compacted" or "future revision". The current revision is never
    /// compacted, and a revision that the member already has is not in the future.
    fn check_revision_error(&self, call: &Call, status: &Status) -> Option<String> {
        let requested = match call {
            Call::Range(range) => range.revision,
            Call::HashKv(hash) => hash.revision,
            Call::Txn(txn) if !any_range(txn, |range| range.revision != 0) => 0,
            _ => return None,
        };
        let current = self.before.header.revision.0;
        let compacted = self.compacted;
        if is(status, FUTURE) || is(status, COMPACTED) {
            crate::judged!("api/revision");
        }
        let wrongly_future = is(status, FUTURE) && requested <= current;
        let wrongly_compacted = is(status, COMPACTED) && (requested <= 0 || requested >= compacted);
        if wrongly_future || wrongly_compacted {
            return Some(format!(
                "it asks for revision {requested} of {compacted} to {current}, and got {:?}",
                status.message()
            ));
        }
        None
    }

    fn check_maintenance(&self, call: &Call, reply: &Reply) -> Option<String> {
        match (call, reply) {
            (_, Reply::Status(status)) => {
                let before = self.before.status.as_ref()?;
                let after = self.after.status.as_ref()?;
                crate::judged!("api/maintenance");
                self.wrong_status_field(status, before, after)
                    .map(|field| format!("{field} is wrong in {status:?}"))
            }
            (Call::HashKv(request), Reply::HashKv(hash)) => {
                let now = hash.header.as_ref()?.revision;
                crate::judged!("api/maintenance");
                let requested = if request.revision == 0 { now } else { request.revision };
                let hashed = if requested < 0 { now } else { requested };
                let compacted = -1..=self.compacted.min(hashed).max(0);
                if hash.hash_revision != requested
                    || requested > now
                    || !compacted.contains(&hash.compact_revision)
                {
                    return Some(format!(
                        "revision {} was asked for, and it says {hash:?}",
                        request.revision
                    ));
                }
                None
            }
            (Call::Alarm(request), Reply::Alarm(response)) => {
                alarms::check_listed_alarms(request, &response.alarms)
            }
            (Call::Compact(request), _) => {
                if request.physical && !self.may_be_relayed && !self.after.has_compacted {
                    return Some(
                        "it is physical, and was answered before the revisions were removed".to_owned(),
                    );
                }
                None
            }
            (Call::MoveLeader(request), _) => self.check_move_leader(NodeId(request.target_id)),
            _ => None,
        }
    }

    /// Checks a successful `MoveLeader` call. A transfer takes one term, so unless further terms have passed, no member
    /// but `target` may be the leader.
    fn check_move_leader(&self, target: NodeId) -> Option<String> {
        let terms = self.after.header.term.0.saturating_sub(self.before.header.term.0);
        let needed = u64::from(target != self.before.header.member);
        let leader = self.after.leader?;
        if leader != target && terms <= needed {
            return Some(format!("the leadership was to go to {target}, and {leader} has it"));
        }
        None
    }

    /// Returns a violation if the member list in a cluster service response does not reflect the call's change or, for
    /// `MemberList`, differs from the serving member's own list.
    fn check_member_list(&self, call: &Call, reply: &Reply) -> Option<String> {
        let right = match (call, reply) {
            (Call::MemberAdd(add), Reply::MemberAdd(response)) => {
                response.member.as_ref().is_some_and(|added| {
                    has_peer_urls(added, &add.peer_ur_ls)
                        && find_member(&response.members, added.id) == Some(added)
                })
            }
            (Call::MemberRemove(remove), Reply::MemberRemove(response)) => {
                find_member(&response.members, remove.id).is_none()
            }
            (Call::MemberUpdate(update), Reply::MemberUpdate(response)) => {
                find_member(&response.members, update.id)
                    .is_some_and(|member| has_peer_urls(member, &update.peer_ur_ls))
            }
            (Call::MemberPromote(promote), Reply::MemberPromote(response)) => {
                find_member(&response.members, promote.id).is_some_and(|member| !member.is_learner)
            }
            (_, Reply::MemberList(response))
                if self.before.members == self.after.members && !self.may_be_relayed =>
            {
                crate::judged!("api/members");
                let known = self
                    .after
                    .members
                    .iter()
                    .map(|m| (m.id.0, &m.name, &m.peer_urls, &m.client_urls, m.learner));
                let listed = response
                    .members
                    .iter()
                    .map(|m| (m.id, &m.name, &m.peer_ur_ls, &m.client_ur_ls, m.is_learner));
                known.eq(listed)
            }
            _ => true,
        };
        if matches!(
            reply,
            Reply::MemberAdd(_) | Reply::MemberRemove(_) | Reply::MemberUpdate(_) | Reply::MemberPromote(_)
        ) {
            crate::judged!("api/members");
        }
        if !right {
            return Some(format!("{call:?} was answered with {reply:?}"));
        }
        None
    }

    /// Returns the name of the first field of the `Status` `response` that contradicts the member's status
    /// `before` and `after` the call.
    fn wrong_status_field(
        &self,
        response: &pb::StatusResponse,
        before: &api::Status,
        after: &api::Status,
    ) -> Option<&'static str> {
        let same_state = before.applied == after.applied && before.alarms == after.alarms;
        let same_size =
            same_state && before.db_size == after.db_size && before.db_size_in_use == after.db_size_in_use;
        Exemption::ChangingStatus.applies(!same_size);

        let mut errors = Vec::new();
        if response.leader == 0 {
            let (_, message) = NO_LEADER;
            errors.push(message.to_owned());
        }
        for alarm in &before.alarms {
            let kind = if alarm.kind == AlarmKind::Corrupt {
                pb::AlarmType::Corrupt
            } else {
                pb::AlarmType::Nospace
            };
            errors.push(alarms::text(alarm.member.0, kind));
        }

        let fields = [
            ("version", response.version == ReportedVersion::default().as_str()),
            ("storageVersion", response.storage_version == "3.5.0"),
            ("raftTerm", (before.term.0..=after.term.0).contains(&response.raft_term)),
            ("raftIndex", (before.committed.0..=after.committed.0).contains(&response.raft_index)),
            ("raftAppliedIndex", (before.applied.0..=after.applied.0).contains(&response.raft_applied_index)),
            ("leader", self.leader_changed || response.leader == before.leader.unwrap_or_default().0),
            ("isLearner", !same_state || [before.learner, after.learner].contains(&response.is_learner)),
            ("errors", !same_state || response.errors == errors),
            ("dbSize", !same_size || response.db_size == before.db_size as i64),
            (
                "dbSizeInUse",
                response.db_size_in_use <= response.db_size
                    && (!same_size || response.db_size_in_use == before.db_size_in_use as i64),
            ),
            ("dbSizeQuota", response.db_size_quota == i64::try_from(self.quota_bytes).unwrap_or(-1)),
            ("downgradeInfo", response.downgrade_info == Some(pb::DowngradeInfo::default())),
        ];
        fields.into_iter().find(|(_, right)| !right).map(|(field, _)| field)
    }
}

/// Returns the first of `members` that has this `id`.
fn find_member(members: &[pb::Member], id: u64) -> Option<&pb::Member> {
    members.iter().find(|member| member.id == id)
}

/// Returns true if the peer URLs of `member` are `urls`, in any order.
fn has_peer_urls(member: &pb::Member, urls: &[String]) -> bool {
    member.peer_ur_ls.len() == urls.len() && urls.iter().all(|url| member.peer_ur_ls.contains(url))
}
