//! Redirects requests for non-canonical paths, such as `//health` to `/health`, as Go's HTTP server does. Clients send
//! such paths when their base URL ends with a slash.

use axum::body::Body;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{self, HeaderValue},
};

use crate::server::net::responses::response_with;

/// Returns `path` with empty, `.` and `..` segments resolved, such as `/health` for `//health`. Returns `None` if
/// `path` is already canonical.
pub fn cleaned(path: &str) -> Option<String> {
    if !path.contains("//") && !path.contains("/.") {
        return None;
    }
    let mut parts = Vec::new();
    for part in path.split('/') {
        match part {
            "" | "." => {}
            ".." => _ = parts.pop(),
            part => parts.push(part),
        }
    }
    let end = if path.ends_with('/') && !parts.is_empty() { "/" } else { "" };
    let clean = format!("/{}{end}", parts.join("/"));
    if clean == path { None } else { Some(clean) }
}

/// Builds a temporary redirect to the canonical `path` that keeps the query of `request`, as Go's HTTP server does.
pub fn to(path: &str, request: &Request<Body>) -> Response<Body> {
    let location = match request.uri().query() {
        Some(query) => format!("{path}?{query}"),
        None => path.to_owned(),
    };
    let mut response = if [Method::GET, Method::HEAD].contains(request.method()) {
        let text = format!("<a href=\"{}\">Temporary Redirect</a>.\n\n", location.replace('&', "&amp;"));
        response_with(StatusCode::TEMPORARY_REDIRECT, "text/html; charset=utf-8", text)
    } else {
        let mut response = Response::new(Body::empty());
        *response.status_mut() = StatusCode::TEMPORARY_REDIRECT;
        response
    };
    if let Ok(location) = HeaderValue::try_from(location) {
        response.headers_mut().insert(header::LOCATION, location);
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_non_canonical_paths_are_redirected() {
        for (path, clean) in [
            ("/health", None),
            ("/v3/kv/range", None),
            ("/.well-known", None),
            ("//health", Some("/health")),
            ("/v3//kv/./range", Some("/v3/kv/range")),
            ("/a/../metrics/", Some("/metrics/")),
            ("/../..//", Some("/")),
        ] {
            assert_eq!(cleaned(path).as_deref(), clean, "{path}");
        }
    }
}
