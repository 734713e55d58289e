//! The part of the `Invariants` oracle that checks each successful response as it leaves a member for its client. For
//! example, a write must be committed and applied, and a linearizable read needs a confirmed read index.

use kontiki::wire::etcdserverpb::{self as pb, request_op};

use super::{
    Invariants, Kept,
    commits::{AUTH, CHANGE},
    is_voter,
    reads::Arrival,
};
use crate::{
    check::Exemption,
    history::{Call, Micros, Reply},
};

/// The precondition that must hold before a member may respond successfully to a request.
#[derive(Clone, Copy, Debug)]
enum Basis {
    /// No precondition: the member may respond from its own state, however stale.
    Local,
    /// The member must have applied everything that was committed when the request arrived.
    Current,
    /// The member must have applied everything that was committed when the request arrived, and have a read index
    /// confirmed after that.
    ReadIndex,
    /// An entry with this kind of command must have been committed after the request arrived, and the member must have
    /// applied beyond the earlier commit index.
    Entry(&'static str),
    /// For a lease renewal or TTL query: a quorum must have confirmed a leader after the request arrived. The field is
    /// the time until which the lease was already guaranteed, if any.
    Lease(Option<Micros>),
    /// Some member must have applied a configuration that no longer has the member with this id.
    Without(u64),
    /// Some member must have applied a configuration in which the member with this id is a voter.
    Voter(u64),
    /// The serving member must be the transferee with this id, or have heard from it as the leader.
    Leader(u64),
}

/// The oracle's record of a client request, with the cluster's commit index and revision when it arrived. The response
/// is checked against it.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    node: u64,
    at: Micros,
    arrival: Arrival,
    revision: i64,
    term: u64,
    basis: Basis,
}

impl Request {
    /// Returns the node id of the member that received the request.
    pub fn node(&self) -> u64 {
        self.node
    }
}

fn basis_of_txn(txn: &pb::TxnRequest) -> Basis {
    let mut basis = Basis::Local;
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(request_op::Request::RequestRange(range)) if range.serializable => {}
            Some(request_op::Request::RequestRange(_)) => basis = Basis::ReadIndex,
            _ => return Basis::Entry("Txn"),
        }
    }
    basis
}

impl Invariants {
    /// Records that a client's `call` arrives at the member `node`. Pass the result to [`Invariants::response`] if the
    /// call succeeds.
    pub fn request(&mut self, now: Micros, node: u64, call: &Call) -> Request {
        let basis = match call {
            Call::Range(range) if !range.serializable => Basis::ReadIndex,
            Call::MemberList(list) if list.linearizable => Basis::ReadIndex,
            Call::Txn(txn) => basis_of_txn(txn),
            Call::Put(_) => Basis::Entry("Put"),
            Call::DeleteRange(_) => Basis::Entry("DeleteRange"),
            Call::Compact(_) => Basis::Entry("Compaction"),
            Call::LeaseGrant(_) => Basis::Entry("LeaseGrant"),
            Call::LeaseRevoke(_) => Basis::Entry("LeaseRevoke"),
            Call::LeaseKeepAlive(pb::LeaseKeepAliveRequest { id })
            | Call::LeaseTimeToLive(pb::LeaseTimeToLiveRequest { id, .. }) => {
                Basis::Lease(self.leases.promised(*id))
            }
            Call::MemberAdd(_) | Call::MemberUpdate(_) => Basis::Entry(CHANGE),
            Call::MemberRemove(remove) => Basis::Without(remove.id),
            Call::MemberPromote(promote) => Basis::Voter(promote.id),
            Call::MoveLeader(transfer) => Basis::Leader(transfer.target_id),
            Call::AuthEnable(_)
            | Call::AuthDisable(_)
            | Call::UserAdd(_)
            | Call::UserDelete(_)
            | Call::UserChangePassword(_)
            | Call::UserGrantRole(_)
            | Call::UserRevokeRole(_)
            | Call::RoleAdd(_)
            | Call::RoleDelete(_)
            | Call::RoleGrantPermission(_)
            | Call::RoleRevokePermission(_) => Basis::Entry(AUTH),
            Call::AuthStatus(_)
            | Call::Authenticate(_)
            | Call::UserGet(_)
            | Call::UserList(_)
            | Call::RoleGet(_)
            | Call::RoleList(_)
            | Call::Alarm(_)
            | Call::Lock(_)
            | Call::Unlock(_)
            | Call::Campaign(_)
            | Call::Proclaim(_)
            | Call::Leader(_)
            | Call::Resign(_) => Basis::Current,
            _ => Basis::Local,
        };
        let arrival = Arrival { step: self.next_step(), committed: self.committed.index() };
        let term = self.members[&node].log.term();
        Request { node, at: now, arrival, revision: self.committed.revision, term, basis }
    }

    /// Checks the successful response `reply` to `request` as it leaves the member: its precondition, its header, and
    /// any lease TTL or status in it.
    pub fn response(&mut self, now: Micros, request: &Request, reply: &Reply) -> Kept {
        let Request { node, at, arrival, .. } = *request;
        // The request went to an earlier process of the member, whose state the oracle no longer has.
        if self.members[&node].start_step.is_none_or(|started| started > arrival.step) {
            return Ok(());
        }
        self.check_basis(request, reply.name())?;
        if let Some(header) = reply.header() {
            self.check_header(request, reply.name(), header)?;
        }
        let options = &self.members[&node].options;
        match (reply, request.basis) {
            (Reply::LeaseGrant(pb::LeaseGrantResponse { id, ttl, .. }), _)
            | (Reply::LeaseKeepAlive(pb::LeaseKeepAliveResponse { id, ttl: ttl @ 1.., .. }), _) => {
                self.leases.record_guarantee(now, at, *id, *ttl, options)
            }
            (Reply::LeaseKeepAlive(renewed), Basis::Lease(Some(promised))) => {
                self.leases.check_remaining_ttl(now, at, renewed.id, -1, promised, options)
            }
            (Reply::LeaseTimeToLive(response), Basis::Lease(Some(promised))) => {
                self.leases.check_remaining_ttl(now, at, response.id, response.ttl, promised, options)
            }
            (Reply::Status(status), _) => self.check_status(node, status),
            _ => Ok(()),
        }
    }

    fn check_basis(&self, &Request { node, arrival, term, basis, .. }: &Request, name: &str) -> Kept {
        let member = &self.members[&node];
        let mut configs = self.committed.configs(arrival.committed.saturating_sub(1), u64::MAX);
        match basis {
            Basis::Local => {}
            Basis::Current | Basis::ReadIndex => {
                demand!(
                    member.applied >= arrival.committed,
                    "read/applied",
                    "{node:x} responds to {name} with index {} applied, and {} was committed when it came",
                    member.applied,
                    arrival.committed
                );
                if matches!(basis, Basis::ReadIndex) {
                    demand!(
                        self.has_read_index(node, arrival),
                        "read/confirmed",
                        "{node:x} responds to {name} without a read index that was confirmed after it came"
                    );
                }
            }
            Basis::Entry(kind) => demand!(
                member.applied > arrival.committed
                    && self.committed.newest_index_by_kind.get(kind) > Some(&arrival.committed),
                "response/committed",
                "{node:x} acknowledges {name}, and has applied no such entry that was committed after it came"
            ),
            Basis::Lease(_) => demand!(
                self.is_confirmed(arrival, |_| true),
                "lease/confirmed",
                "{node:x} responds to {name}, and no quorum has confirmed a leader after it came"
            ),
            Basis::Without(id) => demand!(
                configs.any(|config| !is_voter(config, id) && !config.learners.contains(&id)),
                "response/committed",
                "{node:x} acknowledges the removal of {id:x}, which nobody has applied"
            ),
            Basis::Voter(id) => {
                let was_learner = configs.next().is_some_and(|config| config.learners.contains(&id));
                demand!(
                    self.committed
                        .configs(arrival.committed.saturating_sub(1), u64::MAX)
                        .any(|config| is_voter(config, id)),
                    "response/committed",
                    "{node:x} acknowledges the promotion of {id:x}, which nobody has applied"
                );
                if was_learner {
                    demand!(
                        self.leaderships.values().any(|leadership| leadership.has_caught_up(id)),
                        "members/promoted",
                        "{node:x} acknowledges the promotion of {id:x}, which has never caught up with a leader"
                    );
                }
            }
            Basis::Leader(id) => {
                let leads_later =
                    self.leaderships.range(term + 1..).any(|(_, leadership)| leadership.leader == id);
                let has_heard_leader = id == node
                    || member.last_heard_from.get(&id).is_some_and(|step| {
                        *step > arrival.step || Exemption::QueuedHeartbeat.applies(leads_later)
                    });
                demand!(
                    has_heard_leader,
                    "response/leader",
                    "{node:x} acknowledges a transfer to {id:x}, and has not heard it as the leader since"
                );
            }
        }
        Ok(())
    }

    fn check_header(&self, request: &Request, name: &str, header: &pb::ResponseHeader) -> Kept {
        let node = request.node;
        let revision = header.revision;
        let term = header.raft_term;
        demand!(
            header.member_id == node,
            "header/sane",
            "{node:x} responds to {name} as {:x}",
            header.member_id
        );
        // A member that has only just started reports no term, and the cluster service reports no revision.
        if term != 0 {
            demand!(
                term >= request.term,
                "header/term",
                "{node:x} responds to {name} in term {term}, and had term {} on its disk",
                request.term
            );
        }
        let is_current = matches!(request.basis, Basis::ReadIndex | Basis::Entry(_));
        let least = if is_current && revision != 0 { request.revision } else { 0 };
        demand!(
            (least..=self.committed.revision).contains(&revision),
            "header/revision",
            "{node:x} responds to {name} at revision {revision}; the cluster was at {} when it came, and is at {}",
            request.revision,
            self.committed.revision
        );
        Ok(())
    }

    fn check_status(&self, node: u64, status: &pb::StatusResponse) -> Kept {
        let member = &self.members[&node];
        let leader = status.leader;
        let term = status.raft_term;
        let has_led = match self.leaderships.get(&term) {
            Some(leadership) => leadership.leader == leader,
            // A leader without peers sends nothing.
            None => leader == node && member.log.term() >= term,
        };
        if leader != 0 {
            demand!(
                has_led,
                "response/leader",
                "{node:x} names {leader:x} as the leader of term {term}, which it has not been"
            );
        }
        demand!(
            status.raft_applied_index <= member.applied,
            "response/status",
            "{node:x} says that it has applied index {}, and its backend is at {}",
            status.raft_applied_index,
            member.applied
        );
        Ok(())
    }
}
