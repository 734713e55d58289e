//! Implements `HttpService` and `PeerService` for the member's `Handle`. Through these traits, the HTTP endpoints and
//! the peer port's routes query the member.

use std::time::Duration;

use tokio::time::timeout;

use bytes::Bytes;

use super::http::{HttpService, RaftVars};
use crate::{
    auth::Need,
    error::Refusal,
    membership::Member,
    mvcc::RangeRequest,
    node::{Request, Response},
    runtime::Runtime,
    server::{
        api::{self, Connection, LeaseInfo, LocalMember as _, Reservation},
        member::Handle,
        net::responses::Versions,
        peer::{HashKv, PeerService},
        settings::config::COMPAT_VERSION,
    },
    state::Alarm,
    types::{KeyRange, LeaseId, NodeId, Revision},
};

/// The key that health checks read, as in etcd.
const HEALTH_KEY: &[u8] = b"health";

impl<R: Runtime> Handle<R> {
    fn versions_as(&self, server: &str) -> Versions {
        let cluster = self.view().roster.version().map(str::to_owned);
        Versions { server: server.to_owned(), cluster, storage: None }
    }
}

#[tonic::async_trait]
impl<R: Runtime> HttpService for Handle<R> {
    fn versions(&self) -> Versions {
        self.versions_as(self.reported_version().as_str())
    }

    fn alarms(&self) -> Vec<Alarm> {
        self.view().alarms.clone()
    }

    fn has_leader(&self) -> bool {
        self.known_leader().is_some()
    }

    fn relay_target(&self) -> Option<NodeId> {
        Handle::relay_target(self)
    }

    fn stand_in(&self) -> Option<NodeId> {
        Handle::relay_target(self)
    }

    fn is_learner(&self) -> bool {
        api::LocalMember::is_learner(self)
    }

    async fn is_root(&self, token: &str) -> bool {
        if self.auth_revision().is_none() {
            return true;
        }
        let Ok(who) = self.who(token).await else { return false };
        self.permits(&who, &[Need::Root]).await.is_ok()
    }

    async fn probe_read(&self, linearizable: bool) -> Result<(), String> {
        if linearizable {
            self.check_progress()?;
            let limit = Duration::from_millis(self.settings().request_timeout_ms());
            let barrier = timeout(limit, self.read_barrier()).await.unwrap_or(Err(Refusal::Timeout));
            barrier.map_err(|refusal| refusal.to_string())?;
        }
        let key = KeyRange::single(HEALTH_KEY.into());
        self.range(&RangeRequest::of(key), String::new(), &mut Reservation::unmetered())
            .await
            .map(drop)
            .map_err(|refusal| refusal.to_string())
    }

    async fn raft_vars(&self) -> RaftVars {
        let id = self.id();
        let Ok(Response::Status(status)) = self.request(|waiter| Request::Status { waiter }).await else {
            // The member is stopping.
            return RaftVars { id, ..RaftVars::default() };
        };
        let peers = status.peers.into_iter();
        RaftVars {
            id,
            term: status.term,
            commit: status.commit,
            applied: status.applied,
            lead: status.leader.unwrap_or_default(),
            vote: status.vote.unwrap_or_default(),
            transferee: status.transferee.unwrap_or_default(),
            // Roles and states have the names that they have in etcd's raft.
            state: format!("State{:?}", status.role),
            progress: peers
                .map(|(id, peer)| (id, peer.matched, peer.next, format!("State{:?}", peer.state)))
                .collect(),
        }
    }
}

#[tonic::async_trait]
impl<R: Runtime> PeerService for Handle<R> {
    fn versions(&self) -> Versions {
        self.versions_as(COMPAT_VERSION)
    }

    fn members(&self) -> Vec<Member> {
        self.members_known()
    }

    async fn promote(&self, id: NodeId) -> Result<Vec<Member>, Refusal> {
        self.promote_here(id).await
    }

    async fn require_root(&self, token: Option<&str>) -> Result<(), Refusal> {
        if self.auth_revision().is_none() {
            return Ok(());
        }
        let token = token.ok_or(Refusal::UserEmpty)?;
        let who = self.who(token).await?;
        self.permits(&who, &[Need::Root]).await
    }

    async fn check_promotion(&self, id: NodeId) -> Result<(), Refusal> {
        self.check_promotion_here(id).await
    }

    async fn renew_leases(&self, ids: Vec<LeaseId>) -> Result<Vec<Option<i64>>, Refusal> {
        self.renew_here(ids).await
    }

    async fn lease_info(&self, id: LeaseId, keys: bool) -> Result<LeaseInfo, Refusal> {
        self.lease_info_here(id, keys).await?.ok_or(Refusal::LeaseNotFound)
    }

    async fn hash_kv(&self, revision: Revision) -> Result<HashKv, Refusal> {
        if self.settings().on_trial {
            return Err(Refusal::NotSupportedForLearner);
        }
        let hash = api::LocalMember::hash_kv(self, revision, Connection::default()).await?;
        Ok(HashKv { revision: self.header().revision, hash: hash.hash, compact_revision: hash.compacted })
    }

    async fn answer_call(&self, request: Bytes) -> Option<Bytes> {
        Some(self.respond_to_member(&request).await)
    }

    async fn downgrade_enabled(&self) -> Result<bool, Refusal> {
        self.read_barrier().await?;
        Ok(self.downgrade_target().is_some())
    }
}
