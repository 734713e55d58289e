//! Tells HTTP handlers which host name a request was addressed to, and whether it arrived over TLS, which vouches for
//! that name.

use hyper::{Request, header};

/// A marker in the extensions of each HTTP request that arrived over TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OverTls;

/// Returns the request's `Host` header, or else the authority of its URI, including any port. Returns an empty string
/// if it has neither.
pub(crate) fn authority_of<B>(request: &Request<B>) -> &str {
    if let Some(header) = request.headers().get(header::HOST)
        && let Ok(host) = header.to_str()
    {
        return host;
    }
    match request.uri().authority() {
        Some(authority) => authority.as_str(),
        None => "",
    }
}

/// Returns the host that the request is addressed to, without the port or IPv6 brackets.
pub(crate) fn host_of<B>(request: &Request<B>) -> String {
    let host = authority_of(request);
    match host.rsplit_once(':') {
        // `[::1]` without a port ends with its bracket.
        Some((name, port)) if !port.ends_with(']') => name.trim_matches(['[', ']']).to_owned(),
        _ => host.trim_matches(['[', ']']).to_owned(),
    }
}
