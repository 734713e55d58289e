//! The client for v3 discovery (`--discovery-endpoints`). It implements [`Service`] over gRPC. The registry is stored
//! in another etcd cluster, under `/_etcd/registry/TOKEN`.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use tokio::time::timeout;
use tokio_stream::StreamExt;
use tonic::{Code, Request, Status, metadata::AsciiMetadataValue, transport::Channel};

use super::{
    registry::{Entry, Registry},
    service::{Failure, Service},
};
use crate::{
    server::{
        net::{Picked, Pool, Reach, Security, requests::held_open},
        settings,
    },
    types::prefix_end,
    wire::etcdserverpb::{
        self as pb, WatchCreateRequest, WatchRequest, auth_client::AuthClient, kv_client::KvClient,
        watch_client::WatchClient, watch_request::RequestUnion,
    },
};

/// A client for the etcd cluster that stores the discovery registry of a new cluster.
pub(super) struct Cluster {
    pool: Arc<Pool>,
    prefix: String,
    request_timeout: Duration,
    user: Option<pb::AuthenticateRequest>,
    token: Option<AsciiMetadataValue>,
}

impl From<Status> for Failure {
    fn from(status: Status) -> Self {
        Self::Transient(format!("{:?}: {}", status.code(), status.message()))
    }
}

impl Cluster {
    /// Creates the client and starts connecting to the discovery endpoints in the background.
    pub(super) fn new(options: &settings::Registry) -> Result<Self, String> {
        let files: [&str; 3] = [&options.cert, &options.key, &options.trusted_ca];
        let reach = Reach {
            endpoints: options.endpoints.clone(),
            security: Security::new(files, options.trust_any, !options.insecure_transport)?,
            dial_timeout: options.dial_timeout,
            keepalive_time: options.keepalive_time,
            keepalive_timeout: options.keepalive_timeout,
            keepalive_idle: false,
        };
        let (name, password) = match options.user.split_once(':') {
            Some((name, password)) if options.password.is_empty() => (name, password),
            Some(_) | None => (&*options.user, &*options.password),
        };
        let user = pb::AuthenticateRequest { name: name.into(), password: password.into() };
        Ok(Self {
            pool: Pool::open(reach),
            prefix: format!("/_etcd/registry/{}", options.token.trim_matches('/')),
            request_timeout: options.request_timeout,
            user: Some(user).filter(|user| !user.name.is_empty()),
            token: None,
        })
    }

    /// Runs `call` on a connection to the discovery cluster, after authenticating if a user is configured. If the call
    /// fails, the connection and the auth token are discarded.
    async fn call_cluster<T>(
        &mut self,
        call: impl AsyncFn(Channel, &Self) -> Result<T, Status>,
    ) -> Result<T, Failure> {
        let limit = self.pool.reach().dial_timeout;
        let picked = timeout(limit, self.pool.pick()).await;
        let picked = picked.map_err(|_| Failure::Transient(self.pool.last_error()))?;
        if let Some(user) = self.user.clone()
            && self.token.is_none()
        {
            self.token = self.authenticate(&picked, user).await?;
        }
        let answer = timeout(self.request_timeout, call(picked.channel.clone(), &*self)).await;
        let answer = answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded")));
        if answer.is_err() {
            self.pool.broken(&picked);
            self.token = None;
        }
        Ok(answer?)
    }

    /// Authenticates `user` and returns the auth token, or `None` if the discovery cluster has authentication disabled.
    async fn authenticate(
        &self,
        picked: &Picked,
        user: pb::AuthenticateRequest,
    ) -> Result<Option<AsciiMetadataValue>, Failure> {
        let mut auth = AuthClient::new(picked.channel.clone());
        let answer = timeout(self.request_timeout, auth.authenticate(user)).await;
        match answer.unwrap_or_else(|_| Err(Status::deadline_exceeded("context deadline exceeded"))) {
            Ok(answer) => Ok(AsciiMetadataValue::try_from(answer.into_inner().token).ok()),
            Err(status) if status.message() == "etcdserver: authentication is not enabled" => Ok(None),
            Err(status) if status.code() == Code::InvalidArgument => {
                Err(Failure::Permanent(status.message().to_owned().into()))
            }
            Err(status) => Err(status.into()),
        }
    }

    fn request<M>(&self, message: M) -> Request<M> {
        let mut request = Request::new(message);
        if let Some(token) = &self.token {
            request.metadata_mut().insert("token", token.clone());
        }
        request
    }

    /// Returns the `key` and `range_end` that cover all keys of this discovery token's registry.
    fn range(&self) -> (Bytes, Bytes) {
        let first = format!("{}/", self.prefix);
        let end = prefix_end(first.as_bytes());
        (first.into(), end)
    }
}

impl Service for Cluster {
    async fn read(&mut self) -> Result<(Registry, i64), Failure> {
        let answer = self.call_cluster(async |channel, this| {
            let (key, range_end) = this.range();
            let request = pb::RangeRequest { key, range_end, ..Default::default() };
            KvClient::new(channel).range(this.request(request)).await
        });
        let answer = answer.await?.into_inner();
        let mut registry = Registry::default();
        for kv in &answer.kvs {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).trim().to_owned();
            let kv = kv.decode_kv().map_err(|error| Failure::Transient(error.to_string()))?;
            let key = text(&kv.key);
            let Some(name) = key.strip_prefix(&self.prefix) else { continue };
            match name.strip_prefix("/members/") {
                Some(member) => registry.entries.push(Entry {
                    member: member.into(),
                    created: kv.created.0,
                    urls: text(&kv.value),
                }),
                None if name == "/_config/size" => registry.size = Some(text(&kv.value)),
                None => {}
            }
        }
        Ok((registry, answer.header.map_or(0, |header| header.revision)))
    }

    async fn register(&mut self, member: &str, urls: &str) -> Result<(), Failure> {
        let answer = self.call_cluster(async |channel, this| {
            let key = format!("{}/members/{member}", this.prefix).into();
            let request = pb::PutRequest { key, value: urls.to_owned().into(), ..Default::default() };
            KvClient::new(channel).put(this.request(request)).await
        });
        answer.await.map(drop)
    }

    async fn changed(&mut self, since: i64) -> Result<(), Failure> {
        let opened = self.call_cluster(async |channel, this| {
            let (key, range_end) = this.range();
            let create =
                WatchCreateRequest { key, range_end, start_revision: since + 1, ..Default::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let (requests, guard) = held_open(create);
            Ok((WatchClient::new(channel).watch(this.request(requests)).await?.into_inner(), guard))
        });
        let (mut answers, _guard) = opened.await?;
        while let Some(answer) = answers.next().await {
            let answer = answer?;
            if answer.canceled || !answer.events.is_empty() {
                return Ok(());
            }
        }
        Ok(())
    }
}
