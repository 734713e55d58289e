//! Under which name an HTTP request has reached this server, and whether TLS vouches for that name.

use hyper::{Request, header};

/// In the extensions of each request that came over TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverTls;

/// The host that the request names, with the port if it has one.
pub(crate) fn authority_of<B>(request: &Request<B>) -> &str {
    let header = request.headers().get(header::HOST).and_then(|host| host.to_str().ok());
    header.or(request.uri().authority().map(|authority| authority.as_str())).unwrap_or_default()
}

/// The host that the request names, without the port.
pub(crate) fn host_of<B>(request: &Request<B>) -> String {
    let host = authority_of(request);
    match host.rsplit_once(':') {
        // `[::1]` without a port ends with its bracket.
        Some((name, port)) if !port.ends_with(']') => name.trim_matches(['[', ']']).to_owned(),
        _ => host.trim_matches(['[', ']']).to_owned(),
    }
}
