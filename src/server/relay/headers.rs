//! The headers between a member and its stand-in. Those of a request count only with the stand-in's key.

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

/// The common name that the client has proved to the relaying member.
const CLIENT_NAME: HeaderName = HeaderName::from_static("x-kontiki-client-name");

/// The [`PasswordDigest`] of a mirror's user.
const PASSWORD_DIGEST: HeaderName = HeaderName::from_static("x-kontiki-password-digest");

/// The request id of a write that the relaying member has proposed already.
const PROPOSAL: HeaderName = HeaderName::from_static("x-kontiki-proposal");

/// See [`Relayed::queued_at`].
const QUEUED_AT: HeaderName = HeaderName::from_static("x-kontiki-queued-at");

/// A [`TokenUser`]: the authorization revision, a space, and the name.
const TOKEN_USER: HeaderName = HeaderName::from_static("x-kontiki-token-user");

/// The id and the term of the relaying member, for the header of the response.
const MEMBER: HeaderName = HeaderName::from_static("x-kontiki-member");
const TERM: HeaderName = HeaderName::from_static("x-kontiki-term");

/// In a request, the index that the relay target must have applied. In a response, the newest that it may reflect.
const INDEX: HeaderName = HeaderName::from_static("x-kontiki-index");

/// In a request, the revision that the relay target must have applied. In the response to a probe, the store's revision.
const REVISION: HeaderName = HeaderName::from_static("x-kontiki-revision");

/// The authorization revision, in a response while authorization is on.
const AUTH_REVISION: HeaderName = HeaderName::from_static("x-kontiki-auth-revision");

/// The headers of a client that are passed on.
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

/// What the relay adds to a request that it makes itself, as an extension.
#[derive(Clone, Copy, Default)]
pub(super) struct Extra {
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

fn of_user(user: Option<Who>) -> HeaderMap {
    user.into_iter().map(|who| (TOKEN_USER, encode(&format!("{} {}", who.revision, who.user)))).collect()
}

fn user(headers: &HeaderMap) -> Option<TokenUser> {
    let text: String = decode(headers, TOKEN_USER)?;
    let (revision, user) = text.split_once(' ')?;
    Some(TokenUser(Who { user: user.into(), revision: revision.parse().ok()? }))
}

/// The headers of a relayed call, whose token is that of `user`.
pub(super) fn of_call(
    call: &Parts,
    user: Option<Who>,
    own: Header,
    (floor, revision): (Index, Revision),
) -> HeaderMap {
    let mut headers = of_user(user);
    headers.extend(
        [(MEMBER, own.member.0), (TERM, own.term.0), (INDEX, floor.0)]
            .map(|(name, number)| (name, number.into())),
    );
    headers.insert(REVISION, revision.0.into());
    let passed = call.headers.iter().filter(|(name, _)| PASSED.contains(&name.as_str()));
    headers.extend(passed.map(|(name, value)| (name.clone(), value.clone())));
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    headers.extend(call.extensions.get().map(|CommonName(name)| (CLIENT_NAME, encode(name))));
    let Extra { password, proposal, queued_at } = call.extensions.get().copied().unwrap_or_default();
    headers.extend(password.map(|PasswordDigest(digest)| (PASSWORD_DIGEST, digest.into())));
    headers.extend(proposal.map(|id| (PROPOSAL, id.into())));
    headers.extend(queued_at.map(|created| (QUEUED_AT, created.0.into())));
    headers
}

/// Marks a request that a member has sent as [`Relayed`], with what its headers say of its client.
pub(crate) fn receive<B>(call: &mut Request<B>) {
    if let Some(name) = decode::<String>(call.headers(), CLIENT_NAME) {
        call.extensions_mut().insert(CommonName(name.into()));
    }
    let headers = call.headers();
    let relayed = Relayed {
        token_user: user(headers),
        password: decode(headers, PASSWORD_DIGEST).map(PasswordDigest),
        proposal: decode(headers, PROPOSAL),
        queued_at: decode(headers, QUEUED_AT).map(Revision),
        endpoint: decode(headers, MEMBER).map(NodeId).zip(decode(headers, TERM).map(Term)),
        floor: Index(decode(headers, INDEX).unwrap_or(0)),
        floor_revision: Revision(decode(headers, REVISION).unwrap_or(0)),
    };
    call.extensions_mut().insert(relayed);
}

/// Adds to the response to a relayed call the newest index and authorization revision that it may reflect.
pub(super) fn put_floor(response: &mut HeaderMap, index: Index, auth_revision: Option<u64>) {
    response.insert(INDEX, index.0.into());
    response.extend(auth_revision.map(|revision| (AUTH_REVISION, revision.into())));
}

/// Removes what [`put_floor`] has added. Release 0.4 adds nothing.
pub(super) fn take_floor(response: &mut HeaderMap) -> Option<(Index, Option<u64>)> {
    let floor = (Index(decode(response, INDEX)?), decode(response, AUTH_REVISION));
    response.remove(INDEX);
    response.remove(AUTH_REVISION);
    Some(floor)
}

/// The headers of the response to a probe.
pub(super) fn of_probed(revision: Revision, auth_revision: Option<u64>, user: Option<Who>) -> HeaderMap {
    let mut headers = of_user(user);
    headers.insert(REVISION, revision.0.into());
    headers.extend(auth_revision.map(|revision| (AUTH_REVISION, revision.into())));
    headers
}

pub(super) fn probed(headers: &HeaderMap) -> Option<Probed> {
    Some(Probed {
        revision: Revision(decode(headers, REVISION)?),
        auth_revision: decode(headers, AUTH_REVISION),
        user: user(headers),
    })
}
