//! The per-request context: credentials, metadata, usage, and the resources that the request holds. The router creates
//! it when a request arrives, and passes it to the relay, the handler and the member.

use std::sync::{
    Arc, OnceLock, Weak,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, request::Parts};
use tokio::sync::OwnedSemaphorePermit;

use super::{Connection, PasswordDigest, budget::Permit, observe::usage::RequestUsage, redirect::Redirect};
use crate::{
    auth::Who,
    server::settings::ClientVersion,
    sync::{Mutex, MutexGuard, lock},
    types::{Index, NodeId, Revision, Term},
};

/// The gRPC metadata keys that may carry an auth token: etcd's own key, and the one that the JSON gateway forwards.
const TOKEN_KEYS: [&str; 2] = ["token", "authorization"];

/// The metadata key by which etcd recognizes requests from grpc-gateway.
const GATEWAY_KEY: &str = "grpcgateway-accept";

/// The maximum number of bytes from the start of a request's body that are kept for logging.
const FIRST_BYTES_MAX: usize = 16 << 10;

/// The common name in a connection's verified client certificate. The listener adds it to a request's extensions only
/// if it requests and verifies certificates (`--client-cert-auth`). If the request also has a token, the token takes
/// precedence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommonName(pub Arc<str>);

/// The user that another member has resolved a simple token to. This is needed because each member keeps its own
/// tokens, which expire unless they are used there. It is valid only at the same auth revision, since a change to the
/// users may have revoked the token.
#[derive(Clone, Debug)]
pub(crate) struct TokenUser(pub Who);

impl TokenUser {
    pub fn at(&self, auth_revision: Option<u64>) -> Option<Who> {
        let Self(who) = self;
        if auth_revision == Some(who.revision) { Some(who.clone()) } else { None }
    }
}

/// The metadata that a relaying member attaches to a client request that it forwards. The peer port passes it to the
/// router as an HTTP extension, alongside [`CommonName`].
#[derive(Clone, Debug, Default)]
pub(crate) struct Relayed {
    pub token_user: Option<TokenUser>,
    /// The digest of the user's password as the relaying member knows it. Set for a mirrored watch stream, which names
    /// its user without a token; watches are rejected if the digest differs here.
    pub password: Option<PasswordDigest>,
    /// The request id under which the relaying member has already proposed this write. If set, the write is not
    /// proposed again; its recorded result (receipt) is looked up instead.
    pub proposal: Option<u64>,
    /// The create revision of the key with which this lock or election call is already queued at the relaying member.
    /// The call may claim that key, and must not create another.
    pub queued_at: Option<Revision>,
    /// The id and Raft term of the relaying member. The response header reports these, because that is the member that
    /// the client contacted.
    pub endpoint: Option<(NodeId, Term)>,
    /// The Raft index that this member must have applied before it serves the relayed request. `floor_revision` is the
    /// same bound as a revision.
    pub floor: Index,
    pub floor_revision: Revision,
}

/// How far a single-message request has progressed on this member. The relay uses it to decide whether another member
/// can complete the request.
#[derive(Clone, Debug, Default)]
pub(crate) struct Progress {
    /// The encoded request message, once it has arrived in full.
    pub message: Option<Bytes>,
    /// The request id and the encoded log entry of this request's latest proposal.
    pub proposal: Option<(u64, Bytes)>,
    /// The create revision of the request's key, if the request is queued for a lock or an election under a lease that
    /// the client supplied.
    pub queued_at: Option<Revision>,
}

/// The resources and state that a request holds until its response begins.
#[derive(Default)]
struct Held {
    /// The permit for the memory of the request message.
    memory: Option<Permit>,
    /// The request's slot in its connection's limit on concurrent requests.
    slot: Option<OwnedSemaphorePermit>,
    first_bytes: Bytes,
    progress: Progress,
    /// A handle that is alive while the client still waits for this request. Writes are proposed only while it is
    /// alive. Set by [`RequestContext::tie_to_caller`].
    caller: Option<Weak<()>>,
}

/// The state of one gRPC request: its connection, credentials and metadata, the usage recorded for it, and the
/// resources that it holds.
pub(crate) struct RequestContext {
    pub connection: Connection,
    /// The request's auth token. Credentials are kept even while auth is disabled, because it may be enabled while a
    /// read waits or a stream is open.
    pub token: Option<Arc<str>>,
    pub name: Option<CommonName>,
    /// The user that the request's token belongs to, if another member has validated the token.
    pub token_user: OnceLock<TokenUser>,
    /// Whether the client set etcd's require-leader metadata (`hasleader`), which asks to fail the request while there
    /// is no leader.
    pub wants_leader: bool,
    /// Whether the require-leader condition was met when the request arrived, either on this member or through the
    /// relay.
    found_leader: AtomicBool,
    /// The client's API version from the metadata `client-api-version`, or `None` if that is not valid UTF-8.
    pub client_version: Option<ClientVersion>,
    /// Whether this request's writes are exempt from prefix quotas.
    pub skips_prefix_quotas: bool,
    pub relayed: Option<Box<Relayed>>,
    /// Set if the call may be sent to its client's next endpoint while this member has no leader.
    pub redirect: Option<Redirect>,
    usage: Mutex<RequestUsage>,
    held: Mutex<Held>,
}

/// Returns the first value of the header `name`. A request has so few headers that a linear scan is faster than parsing
/// and hashing `name`.
fn header<'m>(headers: &'m HeaderMap, name: &str) -> Option<&'m HeaderValue> {
    headers.iter().find(|(key, _)| key.as_str() == name).map(|(_, value)| value)
}

/// Returns the auth token in a request's headers, without any `Bearer ` prefix.
pub(crate) fn token(headers: &HeaderMap) -> Option<&str> {
    let value = TOKEN_KEYS.into_iter().find_map(|key| header(headers, key))?;
    // A value that is not text counts as an invalid token, not as a missing one.
    let token = value.to_str().unwrap_or_default();
    Some(token.strip_prefix("Bearer ").unwrap_or(token))
}

impl RequestContext {
    /// Creates the context for a request that has no credentials or metadata.
    pub fn new(connection: Connection) -> Self {
        Self {
            connection,
            token: None,
            name: None,
            token_user: OnceLock::new(),
            wants_leader: false,
            found_leader: AtomicBool::new(false),
            client_version: Some(ClientVersion::Before3_6),
            skips_prefix_quotas: false,
            relayed: None,
            redirect: None,
            usage: Mutex::default(),
            held: Mutex::default(),
        }
    }

    /// Creates the context for an incoming request, reading the credentials and metadata from its HTTP `head`.
    pub fn of(head: &Parts, connection: Connection, mut usage: RequestUsage) -> Self {
        let headers = &head.headers;
        let relayed = head.extensions.get::<Relayed>().cloned();
        let token = token(headers).map(Arc::<str>::from);

        // A JSON gateway in front of this member presents its own certificate, which does not identify its client.
        let mut name = head.extensions.get::<CommonName>();
        if name.is_some() && header(headers, GATEWAY_KEY).is_some() {
            name = None;
        }
        let credentials = token.as_ref().or(name.map(|name| &name.0));
        usage.credentials = credentials.map(|text| xxhash_rust::xxh3::xxh3_64(text.as_bytes()));

        let token_user = match &relayed {
            Some(Relayed { token_user: Some(user), .. }) if token.is_some() => OnceLock::from(user.clone()),
            _ => OnceLock::new(),
        };
        let version = header(headers, "client-api-version").map(HeaderValue::as_bytes).unwrap_or_default();
        Self {
            token,
            name: name.cloned(),
            token_user,
            wants_leader: header(headers, "hasleader").is_some_and(|value| value.as_bytes() == b"true"),
            client_version: str::from_utf8(version).ok().map(ClientVersion::parse),
            relayed: relayed.map(Box::new),
            usage: Mutex::new(usage),
            ..Self::new(connection)
        }
    }

    /// Builds an HTTP request for another member, carrying this request's token and certificate name.
    pub fn request<B>(&self, path: &'static str, body: B) -> http::Request<B> {
        let mut request = http::Request::new(body);
        *request.uri_mut() = http::Uri::from_static(path);
        if let Some(token) = &self.token {
            request.headers_mut().insert(TOKEN_KEYS[0], token.parse().expect("it was a header value"));
        }
        if let Some(name) = &self.name {
            request.extensions_mut().insert(name.clone());
        }
        request
    }

    /// Locks and returns the request's usage record. The guard must not be held across an await.
    pub fn usage(&self) -> MutexGuard<'_, RequestUsage> {
        lock(&self.usage)
    }

    pub fn note_leader_found(&self) {
        self.found_leader.store(true, Relaxed);
    }

    /// Returns whether the request must be rejected if this member has no leader: the client requires a leader, and
    /// none was found when the request arrived.
    pub fn needs_leader(&self) -> bool {
        self.wants_leader && !self.found_leader.load(Relaxed)
    }

    /// Adds `data` to the count of received body bytes. For a single-message request, also keeps the start of the body
    /// for logging.
    pub fn note_received(&self, data: &Bytes, has_single_message: bool) {
        let mut usage = self.usage();
        let is_first = usage.received_bytes == 0;
        usage.received_bytes += data.len() as u64;
        drop(usage);

        if has_single_message && is_first {
            let first_bytes = match data.get(..FIRST_BYTES_MAX) {
                Some(start) => Bytes::copy_from_slice(start),
                None => data.clone(),
            };
            lock(&self.held).first_bytes = first_bytes;
        }
    }

    /// Returns the start of the request's body, for logging. It is empty for a client-streaming call.
    pub fn first_bytes(&self) -> Bytes {
        lock(&self.held).first_bytes.clone()
    }

    pub fn progress(&self) -> Progress {
        lock(&self.held).progress.clone()
    }

    /// Returns whether this request has stopped waiting in order to be redirected, and nothing was proposed for it.
    pub(super) fn is_redirected(&self) -> bool {
        self.redirect.as_ref().is_some_and(Redirect::is_due) && !self.has_proposed()
    }

    /// Returns whether anything has been proposed for this request.
    pub(super) fn has_proposed(&self) -> bool {
        lock(&self.held).progress.proposal.is_some()
    }

    pub fn note_message(&self, message: Bytes) {
        lock(&self.held).progress.message = Some(message);
    }

    /// Records the request id and log entry of this request's latest proposal. Returns the caller's liveness handle, if
    /// one was set with [`Self::tie_to_caller`].
    pub fn note_proposed(&self, id: u64, entry: Bytes) -> Option<Weak<()>> {
        let mut held = lock(&self.held);
        held.progress.proposal = Some((id, entry));
        held.caller.clone()
    }

    /// Ties a request that runs in a separate task to its caller: further writes are proposed only while `caller` is
    /// alive. `None` removes the condition.
    pub(super) fn tie_to_caller(&self, caller: Option<Weak<()>>) {
        lock(&self.held).caller = caller;
    }

    pub fn note_queued(&self, created: Revision) {
        lock(&self.held).progress.queued_at = Some(created);
    }

    pub fn hold_memory(&self, permit: Permit) {
        lock(&self.held).memory = Some(permit);
    }

    pub fn hold_slot(&self, slot: OwnedSemaphorePermit) {
        lock(&self.held).slot = Some(slot);
    }

    /// Releases the request's memory, its connection slot and its saved message. This is explicit because a stream
    /// keeps its context after the response has begun.
    pub fn release(&self) {
        let held = std::mem::take(&mut *lock(&self.held));
        drop(held);
    }
}
