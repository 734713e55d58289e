//! Recognizes the requests that a browser sends for a page of another origin. A browser shows its client certificate for
//! any page, and CORS stops neither a form's POST nor a websocket.
//!
//! | the request has | it is from another origin |
//! |---|---|
//! | `Sec-Fetch-Site`, which is right behind a reverse proxy, too | unless that is `same-origin`, or `none` for a typed address |
//! | only `Origin`, as websockets and requests without TLS do | unless that has the request's host and port |
//! | neither | never |

use axum::body::Body;
use hyper::{Request, Response, StatusCode};

use super::{
    answers::go_error,
    host::{OverTls, authority_of},
};

/// Whether a page of another origin has caused the request.
pub(crate) fn is_foreign<B>(request: &Request<B>) -> bool {
    let header = |name: &str| request.headers().get(name).map(|value| value.to_str().unwrap_or("null"));
    if let Some(site) = header("sec-fetch-site") {
        return !["same-origin", "none"].contains(&site);
    }
    let Some(origin) = header("origin") else { return false };
    // Websocket libraries make an origin up: with a path, without a scheme, or with `http` for a port that has TLS.
    let is_browser = header("user-agent").is_some_and(|agent| agent.starts_with("Mozilla/"));
    let Some((scheme, _)) = origin.split_once("://").filter(|(_, host)| !host.contains('/')) else {
        return is_browser || origin == "null";
    };
    let over_tls = request.extensions().get::<OverTls>().is_some();
    let scheme = if is_browser && over_tls { "https" } else { scheme };
    !is_same(origin, &format!("{scheme}://{}", authority_of(request)))
}

/// Whether two origins are equal. Browsers leave a default port out, and `--cors` requires it.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    fn short(origin: &str) -> &str {
        let port = if origin.starts_with("https:") { ":443" } else { ":80" };
        origin.strip_suffix(port).unwrap_or(origin)
    }
    short(one).eq_ignore_ascii_case(short(other))
}

/// The response of a port that serves no other origin, whatever `--cors` says.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(crate) fn refusal() -> Response<Body> {
    go_error(StatusCode::FORBIDDEN, "this port takes no requests from pages of other origins")
}
