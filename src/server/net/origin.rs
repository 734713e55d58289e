//! Detects cross-origin requests from browsers, so that the ports can reject them. A browser presents its client
//! certificate on behalf of any page, and CORS stops neither a form's POST nor a websocket.
//!
//! | the request has | it is cross-origin |
//! |---|---|
//! | `Sec-Fetch-Site`, accurate even behind a reverse proxy | unless it is `same-origin`, or `none` (a typed URL) |
//! | only `Origin`, as websockets and requests without TLS do | unless the origin has the request's host and port |
//! | neither | never |

use axum::body::Body;
use hyper::{Request, Response, StatusCode};

use super::{
    host::{OverTls, authority_of},
    responses::go_error,
};

/// Returns whether a browser sent `request` on behalf of a web page from another origin.
pub(crate) fn is_foreign<B>(request: &Request<B>) -> bool {
    if let Some(site) = header_text(request, "sec-fetch-site") {
        return !["same-origin", "none"].contains(&site);
    }
    let Some(origin) = header_text(request, "origin") else { return false };

    // Websocket libraries invent an origin: with a path, without a scheme, or with `http` for a TLS port.
    let is_browser = header_text(request, "user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    let scheme = match origin.split_once("://") {
        Some((scheme, host)) if !host.contains('/') => scheme,
        _ => return is_browser || origin == "null",
    };
    let over_tls = request.extensions().get::<OverTls>().is_some();
    let scheme = if is_browser && over_tls { "https" } else { scheme };
    !is_same(origin, &format!("{scheme}://{}", authority_of(request)))
}

/// Returns the header `name` of `request`. A value that is not text counts as `null`, the opaque origin.
fn header_text<'r, B>(request: &'r Request<B>, name: &str) -> Option<&'r str> {
    let value = request.headers().get(name)?;
    Some(value.to_str().unwrap_or("null"))
}

/// Returns whether two web origins are equal, ignoring case and a default port. Browsers omit a default port, whereas
/// `--cors` requires one.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    fn without_default_port(origin: &str) -> &str {
        let port = if origin.starts_with("https:") { ":443" } else { ":80" };
        origin.strip_suffix(port).unwrap_or(origin)
    }
    without_default_port(one).eq_ignore_ascii_case(without_default_port(other))
}

/// Returns the 403 response to a cross-origin request, for ports that reject such requests regardless of `--cors`.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) fn refusal() -> Response<Body> {
    go_error(StatusCode::FORBIDDEN, "this port takes no requests from pages of other origins")
}
