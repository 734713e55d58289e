//! Encodes and decodes the HTTP headers that a relaying member and its relay target exchange: the client's identity,
//! the log position that must be applied, and the results of probes. The request headers are trusted only if the
//! request carries the target's relay key.

use std::str::FromStr;

use hyper::{
    HeaderMap, Request,
    header::{self, HeaderName, HeaderValue},
    http::request::Parts,
};
use percent_encoding::{NON_ALPHANUMERIC, percent_decode, utf8_percent_encode};

use crate::{
    auth::Who,
    server::{
        api::{CommonName, Header, PasswordDigest, Relayed, TokenUser},
        member::probe::Probed,
    },
    types::{Index, NodeId, Revision, Term},
};

/// The request header with the common name from the certificate that the client presented to the relaying member.
const CLIENT_NAME: HeaderName = HeaderName::from_static("x-kontiki-client-name");

/// The request header with the [`PasswordDigest`] of the user for whom a mirrored watch stream is opened.
const PASSWORD_DIGEST: HeaderName = HeaderName::from_static("x-kontiki-password-digest");

/// The request header with the request id of a write that the relaying member has already proposed.
const PROPOSAL: HeaderName = HeaderName::from_static("x-kontiki-proposal");

/// The request header with the create revision of a lock or election key that is already queued. See
/// [`Relayed::queued_at`].
const QUEUED_AT: HeaderName = HeaderName::from_static("x-kontiki-queued-at");

/// The header that names the user of a validated token ([`TokenUser`]), formatted as the auth revision, a space, and
/// the user name.
const TOKEN_USER: HeaderName = HeaderName::from_static("x-kontiki-token-user");

/// The request header with the relaying member's id; `TERM` has its Raft term. The relay target puts both into its
/// response header.
const MEMBER: HeaderName = HeaderName::from_static("x-kontiki-member");
const TERM: HeaderName = HeaderName::from_static("x-kontiki-term");

/// The header with a Raft index. In a request, it is the index that the relay target must have applied. In a response,
/// it is the newest index that the response may reflect.
const INDEX: HeaderName = HeaderName::from_static("x-kontiki-index");

/// The header with a store revision. In a request, it is the revision that the relay target must have applied. In the
/// response to a probe, it is the target's current revision.
const REVISION: HeaderName = HeaderName::from_static("x-kontiki-revision");

/// The response header with the relay target's auth revision. It is absent while auth is disabled.
const AUTH_REVISION: HeaderName = HeaderName::from_static("x-kontiki-auth-revision");

/// The client's request headers that are forwarded to the relay target.
const PASSED: [&str; 10] = [
    "token",
    "authorization",
    "grpcgateway-accept",
    "hasleader",
    "client-api-version",
    "grpc-encoding",
    "grpc-accept-encoding",
    "user-agent",
    "traceparent",
    "tracestate",
];

/// Additional fields for a request that the relay builds itself, such as a retry or a mirrored watch stream. They
/// travel as a request extension until they are encoded as headers.
#[derive(Clone, Copy, Default)]
pub(super) struct RelayFields {
    pub password: Option<PasswordDigest>,
    pub proposal: Option<u64>,
    pub queued_at: Option<Revision>,
}

fn encode(text: &str) -> HeaderValue {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string().parse().expect("it is printable")
}

fn decode<T: FromStr>(headers: &HeaderMap, name: HeaderName) -> Option<T> {
    percent_decode(headers.get(name)?.as_bytes()).decode_utf8().ok()?.parse().ok()
}

fn encode_user(user: Option<Who>) -> HeaderMap {
    let mut headers = HeaderMap::new();
    if let Some(who) = user {
        headers.insert(TOKEN_USER, encode(&format!("{} {}", who.revision, who.user)));
    }
    headers
}

fn user(headers: &HeaderMap) -> Option<TokenUser> {
    let text: String = decode(headers, TOKEN_USER)?;
    let (revision, user) = text.split_once(' ')?;
    Some(TokenUser(Who { user: user.into(), revision: revision.parse().ok()? }))
}

/// Builds the headers for forwarding `call` to the relay target. `user` is the owner of the call's token, `own` is this
/// member's response header, and the pair is the index and revision that the target must have applied.
pub(super) fn encode_call(
    call: &Parts,
    user: Option<Who>,
    own: Header,
    (floor, revision): (Index, Revision),
) -> HeaderMap {
    let mut headers = encode_user(user);
    headers.insert(MEMBER, own.member.0.into());
    headers.insert(TERM, own.term.0.into());
    headers.insert(INDEX, floor.0.into());
    headers.insert(REVISION, revision.0.into());

    let passed = call.headers.iter().filter(|(name, _)| PASSED.contains(&name.as_str()));
    headers.extend(passed.map(|(name, value)| (name.clone(), value.clone())));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));

    if let Some(CommonName(name)) = call.extensions.get() {
        headers.insert(CLIENT_NAME, encode(name));
    }
    let RelayFields { password, proposal, queued_at } = call.extensions.get().copied().unwrap_or_default();
    if let Some(PasswordDigest(digest)) = password {
        headers.insert(PASSWORD_DIGEST, digest.into());
    }
    if let Some(id) = proposal {
        headers.insert(PROPOSAL, id.into());
    }
    if let Some(created) = queued_at {
        headers.insert(QUEUED_AT, created.0.into());
    }
    headers
}

/// Decodes the relay headers of a request from another member into the [`Relayed`] and `CommonName` extensions. The
/// caller must have verified the relay key.
pub(crate) fn receive<B>(call: &mut Request<B>) {
    if let Some(name) = decode::<String>(call.headers(), CLIENT_NAME) {
        call.extensions_mut().insert(CommonName(name.into()));
    }

    let headers = call.headers();
    let member = decode(headers, MEMBER).map(NodeId);
    let term = decode(headers, TERM).map(Term);
    let relayed = Relayed {
        token_user: user(headers),
        password: decode(headers, PASSWORD_DIGEST).map(PasswordDigest),
        proposal: decode(headers, PROPOSAL),
        queued_at: decode(headers, QUEUED_AT).map(Revision),
        endpoint: member.zip(term),
        floor: Index(decode(headers, INDEX).unwrap_or(0)),
        floor_revision: Revision(decode(headers, REVISION).unwrap_or(0)),
    };
    call.extensions_mut().insert(relayed);
}

/// Adds headers to the response to a relayed call, with the newest Raft index and auth revision that the response may
/// reflect.
pub(super) fn put_floor(response: &mut HeaderMap, index: Index, auth_revision: Option<u64>) {
    response.insert(INDEX, index.0.into());
    if let Some(auth_revision) = auth_revision {
        response.insert(AUTH_REVISION, auth_revision.into());
    }
}

/// Removes and returns the index and auth revision that [`put_floor`] added to a response. Returns `None` if the relay
/// target runs release 0.4, which does not send them.
pub(super) fn take_floor(response: &mut HeaderMap) -> Option<(Index, Option<u64>)> {
    let index = Index(decode(response, INDEX)?);
    let auth_revision = decode(response, AUTH_REVISION);
    response.remove(INDEX);
    response.remove(AUTH_REVISION);
    Some((index, auth_revision))
}

/// Builds the headers of the response to a health probe: this member's revision, its auth revision, and the user of the
/// probe's token, if any.
pub(super) fn encode_probe_response(
    revision: Revision,
    auth_revision: Option<u64>,
    user: Option<Who>,
) -> HeaderMap {
    let mut headers = encode_user(user);
    headers.insert(REVISION, revision.0.into());
    if let Some(auth_revision) = auth_revision {
        headers.insert(AUTH_REVISION, auth_revision.into());
    }
    headers
}

pub(super) fn parse_probe_response(headers: &HeaderMap) -> Option<Probed> {
    Some(Probed {
        revision: Revision(decode(headers, REVISION)?),
        auth_revision: decode(headers, AUTH_REVISION),
        user: user(headers),
    })
}
