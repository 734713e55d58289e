//! The gRPC proxy's Lock and Election services, used when it has a `--namespace`. They add the namespace prefix to
//! names and keys, so that these services and clients that build locks from plain keys exclude each other, and so that
//! `Unlock` cannot delete a key outside the namespace.

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream::BoxStream};
use tonic::{Request, Response, Status};

use super::{caller::Caller, namespace::Namespace, upstream::Upstream};
use crate::wire::{
    v3electionpb::{self as election, election_client::ElectionClient, election_server::Election},
    v3lockpb::{self as lock, lock_client::LockClient, lock_server::Lock},
};

/// Implements the Lock and Election gRPC services for a proxy with a namespace, by rewriting names and keys and
/// forwarding each call.
#[derive(Clone)]
pub(super) struct ConcurrencyProxy {
    pub(super) upstream: Upstream,
    pub(super) namespace: Namespace,
}

impl ConcurrencyProxy {
    /// Adds the namespace prefix to `key`. An empty key stays empty, so that the cluster rejects it.
    fn prefix_key(&self, key: &mut Bytes) {
        if !key.is_empty() {
            *key = self.namespace.prefixed(key);
        }
    }

    fn prefix_leader(&self, leader: Option<&mut election::LeaderKey>) {
        if let Some(leader) = leader {
            leader.name = self.namespace.prefixed(&leader.name);
            self.prefix_key(&mut leader.key);
        }
    }
}

#[tonic::async_trait]
impl Lock for ConcurrencyProxy {
    async fn lock(
        &self,
        request: Request<lock::LockRequest>,
    ) -> Result<Response<lock::LockResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        request.name = self.namespace.prefixed(&request.name);
        let lock = self.upstream.call(&caller, request, |channel, request| async move {
            LockClient::new(channel).lock(request).await
        });
        let mut response = lock.await?;
        self.namespace.strip_key(&mut response.get_mut().key);
        Ok(response)
    }

    async fn unlock(
        &self,
        request: Request<lock::UnlockRequest>,
    ) -> Result<Response<lock::UnlockResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        self.prefix_key(&mut request.key);
        let unlock = self.upstream.call(&caller, request, |channel, request| async move {
            LockClient::new(channel).unlock(request).await
        });
        unlock.await
    }
}

#[tonic::async_trait]
impl Election for ConcurrencyProxy {
    async fn campaign(
        &self,
        request: Request<election::CampaignRequest>,
    ) -> Result<Response<election::CampaignResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        request.name = self.namespace.prefixed(&request.name);
        let campaign = self.upstream.call(&caller, request, |channel, request| async move {
            ElectionClient::new(channel).campaign(request).await
        });
        let mut response = campaign.await?;
        if let Some(leader) = &mut response.get_mut().leader {
            self.namespace.strip_key(&mut leader.name);
            self.namespace.strip_key(&mut leader.key);
        }
        Ok(response)
    }

    async fn proclaim(
        &self,
        request: Request<election::ProclaimRequest>,
    ) -> Result<Response<election::ProclaimResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        self.prefix_leader(request.leader.as_mut());
        let proclaim = self.upstream.call(&caller, request, |channel, request| async move {
            ElectionClient::new(channel).proclaim(request).await
        });
        proclaim.await
    }

    async fn leader(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Result<Response<election::LeaderResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        request.name = self.namespace.prefixed(&request.name);
        let leader = self.upstream.call(&caller, request, |channel, request| async move {
            ElectionClient::new(channel).leader(request).await
        });
        Ok(leader.await?.map(|response| strip_leader(&self.namespace, response)))
    }

    type ObserveStream = BoxStream<'static, Result<election::LeaderResponse, Status>>;

    async fn observe(
        &self,
        request: Request<election::LeaderRequest>,
    ) -> Result<Response<Self::ObserveStream>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        request.name = self.namespace.prefixed(&request.name);
        let observe = self.upstream.call(&caller, request, |channel, request| async move {
            ElectionClient::new(channel).observe(request).await
        });
        let leaders = observe.await?.into_inner();
        let namespace = self.namespace.clone();
        Ok(Response::new(leaders.map_ok(move |response| strip_leader(&namespace, response)).boxed()))
    }

    async fn resign(
        &self,
        request: Request<election::ResignRequest>,
    ) -> Result<Response<election::ResignResponse>, Status> {
        let caller = Caller::of(request.metadata());
        let mut request = request.into_inner();
        self.prefix_leader(request.leader.as_mut());
        let resign = self.upstream.call(&caller, request, |channel, request| async move {
            ElectionClient::new(channel).resign(request).await
        });
        resign.await
    }
}

fn strip_leader(namespace: &Namespace, mut response: election::LeaderResponse) -> election::LeaderResponse {
    if let Some(kv) = &mut response.kv {
        namespace.strip_kv(kv);
    }
    response
}
