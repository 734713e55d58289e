//! Finds out who sent a request, and checks what they may do. Each handler reaches the member through a [`Client`].
//!
//! ```text
//!   metadata ─ token ─► Client ── who ──► need, propose, read ──► member
//! ```
//!
//! A proposal carries the user and the authorization revision, and is checked when it is applied. A read is checked
//! before it runs, and refused if permissions changed while it ran. While authorization is off, all this costs an
//! atomic load and a look at the headers. What is awaited only while it is on is boxed, so that each request's future stays
//! small.

use std::{
    future::Future,
    sync::{Arc, OnceLock},
};

use tonic::{Request, Status, codegen::http};

use super::{
    Charge, Connection, Header, MemberApi, PasswordDigest, Stage, Stuck, TokenUser, WatchStream, WriteError,
    admit,
    observe::{notes, stages},
};
use crate::{
    auth::{Need, Who},
    error::Refusal,
    state::{Command, Reply},
    types::KeyRange,
};

pub(crate) use admit::OnLearner;

/// The metadata keys that may hold a token: etcd's, and the one that the JSON gateway passes on.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// The metadata key by which etcd recognizes requests from grpc-gateway.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// The common name in the certificate that a client's connection has proved. The listener puts it into a request's
/// extensions, but only if it asks for certificates and checks them (`--client-cert-auth`). If the request has a
/// token too, the token counts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonName(pub Arc<str>);

/// The token and the certificate's name that a client has sent.
#[derive(Clone, Debug, Default)]
pub(crate) struct Credentials {
    token: Option<Arc<str>>,
    /// From the member that has relayed the request, or from the stand-in.
    token_user: Option<TokenUser>,
    name: Option<CommonName>,
    /// The connection that they came over, if the request names it.
    connection: Option<Connection>,
}

impl Credentials {
    pub(super) fn of(headers: &http::HeaderMap, extensions: &http::Extensions) -> Self {
        let token = token(headers).map(Arc::from);
        // A JSON gateway in front of this member shows its own certificate, whoever its client is.
        let name = extensions.get::<CommonName>().filter(|_| admit::header(headers, GATEWAY_KEY).is_none());
        if let Some(text) = token.as_ref().or(name.map(|name| &name.0)) {
            notes::credentials(text);
        }
        Self {
            token_user: token.as_ref().and_then(|_| extensions.get().cloned()),
            token,
            name: name.cloned(),
            connection: extensions.get().cloned(),
        }
    }

    /// A request that has these credentials.
    pub(super) fn request<B>(&self, body: B) -> http::Request<B> {
        let mut request = http::Request::new(body);
        if let Some(token) = &self.token {
            request.headers_mut().insert(TOKEN_KEYS[0], token.parse().expect("it was a header value"));
        }
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
        request
    }
}

/// The source of a timeout's status, if the call can be repeated at the stand-in.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Repeatable(pub Stuck, pub Credentials);

pub(crate) fn token(headers: &http::HeaderMap) -> Option<&str> {
    let value = TOKEN_KEYS.into_iter().find_map(|key| admit::header(headers, key))?;
    // A value that is not text counts as an invalid token, not as a missing one.
    let token = value.to_str().unwrap_or_default();
    Some(token.strip_prefix("Bearer ").unwrap_or(token))
}

/// A client of a member.
#[derive(Clone, Debug)]
pub(crate) struct Client<'m, M> {
    pub member: &'m M,
    credentials: Credentials,
    /// Why a write was refused with [`Refusal::NoSpace`], if that was for the quota of a prefix.
    over_quota: OnceLock<String>,
}

impl<'m, M: MemberApi> Client<'m, M> {
    /// Returns the client that sent a request, if this member may serve it now.
    pub fn admit<T>(member: &'m M, request: &Request<T>, learner: OnLearner) -> Result<Self, Refusal> {
        admit::admit(member, request, learner)?;
        // They count even while authorization is off: it may be turned on while a read waits or a stream is open.
        Ok(Self::new(member, Credentials::of(request.metadata().as_ref(), request.extensions())))
    }

    /// A client that has been admitted.
    pub fn new(member: &'m M, credentials: Credentials) -> Self {
        Self { member, credentials, over_quota: OnceLock::new() }
    }

    pub fn credentials(&self) -> Credentials {
        self.credentials.clone()
    }

    /// [`Charge::of_little`], for work that takes turns with the rest of its connection's.
    pub fn charge_of_little(&self) -> Charge {
        Charge::new(None, self.credentials.connection.clone().unwrap_or_default())
    }

    /// The token that the client has sent, if any.
    pub fn token(&self) -> Option<&str> {
        self.credentials.token.as_deref()
    }

    /// Returns the client's user; nobody while authorization is off.
    pub async fn who(&self) -> Result<Who, Refusal> {
        if self.member.auth_revision().is_none() {
            return Ok(Who::default());
        }
        let who = match &self.credentials {
            Credentials { token_user: Some(user), .. }
                if let Some(who) = user.at(self.member.auth_revision()) =>
            {
                Ok(who)
            }
            Credentials { token: Some(token), .. } => Box::pin(self.member.who(token)).await,
            Credentials { token: None, name: Some(CommonName(name)), .. } => {
                let revision = self.member.users().await.revision();
                Ok(Who { user: name.to_string(), revision })
            }
            Credentials { token: None, name: None, .. } => Ok(Who::default()),
        };
        who.inspect(|who| notes::user(&who.user))
    }

    /// Refuses the client unless it has all permissions in `needs`.
    pub async fn need(&self, needs: &[Need]) -> Result<Who, Refusal> {
        if self.member.auth_revision().is_none() {
            return Ok(Who::default());
        }
        let who = self.who().await?;
        self.member.permits(&who, needs).await?;
        Ok(who)
    }

    /// Refuses the client unless it may watch `range`, and records its user in `stream` for later checks. Returns whether
    /// the client was authenticated, which it is not while authorization is off.
    pub async fn authorize_watch(&self, stream: &WatchStream, range: &KeyRange) -> Result<bool, Refusal> {
        let who = self.need(&[Need::of_watch(range)]).await?;
        let is_authenticated = who != Who::default();
        if is_authenticated {
            if let Some(known) = stream.password
                && known != PasswordDigest::of(&*self.member.users().await, &who.user)
            {
                return Err(Refusal::AuthFailed);
            }
            stream.user.get_or_init(|| who.user);
        } else if let Credentials { token: None, name: Some(CommonName(name)), .. } = &self.credentials {
            stream.user.get_or_init(|| name.to_string());
        }
        Ok(is_authenticated)
    }

    /// Proposes a command, and waits until it is applied. Permissions are checked then.
    pub async fn propose(&self, command: Command) -> Result<(Reply, Header), Refusal> {
        self.charged_propose(command, &mut self.charge_of_little()).await.map_err(|error| {
            if let WriteError::OverQuota(text) = &error {
                self.over_quota.get_or_init(|| text.clone());
            }
            error.refusal()
        })
    }

    /// [`Self::propose`] for a reply that may be large. The caller sends the remainders of `charge`.
    pub async fn charged_propose(
        &self,
        command: Command,
        charge: &mut Charge,
    ) -> Result<(Reply, Header), WriteError> {
        let who = self.who().await?;
        stages::passed(Stage::Authorize);
        self.member.charged_propose(who, command, charge).await
    }

    /// The error of a call that `edge` repeats at the stand-in.
    pub fn repeatable(&self, stuck: Stuck) -> Status {
        let mut status = Status::from(Refusal::Timeout);
        status.set_source(Arc::new(Repeatable(stuck, self.credentials())));
        status
    }

    /// The error of a request that has written: `status`, unless a quota was the cause.
    pub fn explain(&self, status: Status) -> Status {
        self.over_quota.get().map_or(status, Status::resource_exhausted)
    }

    /// Runs a read if the client has the permissions for it. Refuses it if permissions changed while it ran.
    pub async fn read<T>(
        &self,
        needs: impl FnOnce() -> Vec<Need>,
        read: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Refusal> {
        let checked = match self.member.auth_revision() {
            None => None,
            // Where an old revision was enough, only changes from now on matter.
            Some(now) => Some(Box::pin(self.need(&needs())).await?.revision.max(now)),
        };
        stages::passed(Stage::Authorize);
        notes::awaits(Stage::Read);
        let found = read.await?;
        stages::passed(Stage::Read);
        match self.member.auth_revision() {
            None => Ok(found),
            now if now == checked => Ok(found),
            Some(_) => Err(Refusal::AuthOldRevision),
        }
    }
}
