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
        let user = if name.is_empty() {
            None
        } else {
            Some(pb::AuthenticateRequest { name: name.into(), password: password.into() })
        };
        Ok(Self {
            pool: Pool::open(reach),
            prefix: format!("/_etcd/registry/{}", options.token.trim_matches('/')),
            request_timeout: options.request_timeout,
            user,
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
        let Ok(picked) = timeout(limit, self.pool.pick()).await else {
            return Err(Failure::Transient(self.pool.last_error()));
        };
        if let Some(user) = self.user.clone()
            && self.token.is_none()
        {
            self.token = self.authenticate(&picked, user).await?;
        }

        let result = with_deadline(self.request_timeout, call(picked.channel.clone(), &*self)).await;
        if result.is_err() {
            self.pool.broken(&picked);
            self.token = None;
        }
        result.map_err(Failure::from)
    }

    /// Authenticates `user` and returns the auth token, or `None` if the discovery cluster has authentication disabled.
    async fn authenticate(
        &self,
        picked: &Picked,
        user: pb::AuthenticateRequest,
    ) -> Result<Option<AsciiMetadataValue>, Failure> {
        let mut auth = AuthClient::new(picked.channel.clone());
        match with_deadline(self.request_timeout, auth.authenticate(user)).await {
            Ok(response) => Ok(AsciiMetadataValue::try_from(response.into_inner().token).ok()),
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

/// Awaits `call` for at most `limit`, and then fails with `DeadlineExceeded`.
async fn with_deadline<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Status>>,
) -> Result<T, Status> {
    match timeout(limit, call).await {
        Ok(result) => result,
        Err(_) => Err(Status::deadline_exceeded("context deadline exceeded")),
    }
}

fn trimmed_text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).trim().to_owned()
}

impl Service for Cluster {
    async fn read(&mut self) -> Result<(Registry, i64), Failure> {
        let call = self.call_cluster(async |channel, this| {
            let (key, range_end) = this.range();
            let request = pb::RangeRequest { key, range_end, ..Default::default() };
            KvClient::new(channel).range(this.request(request)).await
        });
        let response = call.await?.into_inner();

        let mut registry = Registry::default();
        for kv in &response.kvs {
            let kv = kv.decode_kv().map_err(|error| Failure::Transient(error.to_string()))?;
            let key = trimmed_text(&kv.key);
            let Some(name) = key.strip_prefix(&self.prefix) else { continue };
            match name.strip_prefix("/members/") {
                Some(member) => registry.entries.push(Entry {
                    member: member.into(),
                    created: kv.created.0,
                    urls: trimmed_text(&kv.value),
                }),
                None if name == "/_config/size" => registry.size = Some(trimmed_text(&kv.value)),
                None => {}
            }
        }
        let revision = response.header.map_or(0, |header| header.revision);
        Ok((registry, revision))
    }

    async fn register(&mut self, member: &str, urls: &str) -> Result<(), Failure> {
        let call = self.call_cluster(async |channel, this| {
            let key = format!("{}/members/{member}", this.prefix).into();
            let request = pb::PutRequest { key, value: urls.to_owned().into(), ..Default::default() };
            KvClient::new(channel).put(this.request(request)).await
        });
        call.await?;
        Ok(())
    }

    async fn wait_for_change(&mut self, since: i64) -> Result<(), Failure> {
        let opened = self.call_cluster(async |channel, this| {
            let (key, range_end) = this.range();
            let create =
                WatchCreateRequest { key, range_end, start_revision: since + 1, ..Default::default() };
            let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            let (requests, guard) = held_open(create);
            let responses = WatchClient::new(channel).watch(this.request(requests)).await?.into_inner();
            Ok((responses, guard))
        });
        // Dropping the guard would end the request stream, and a proxy would then end the watch.
        let (mut responses, _guard) = opened.await?;
        while let Some(response) = responses.next().await {
            let response = response?;
            if response.canceled || !response.events.is_empty() {
                return Ok(());
            }
        }
        Ok(())
    }
}
