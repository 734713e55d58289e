//! Protects the web console against cross-site attacks; the console's router applies these checks to its requests. They
//! are needed because a browser presents its client certificate, and connects to its private network, on behalf of any
//! web page.
//!
//! | another site tries to | and fails on |
//! |---|---|
//! | post a form, open a websocket | the missing [`MARK`], which only a script can add |
//! | send it from a script | the preflight request, which gets no CORS headers; `Sec-Fetch-Site` and `Origin` |
//! | point its own name at the member (DNS rebinding) | [`Hosts`], or the certificate's names |
//! | frame the page, or get markup into it | [`POLICY`] |

use std::net::IpAddr;

use axum::body::Body;
use hyper::{
    Request, Response,
    header::{self, HeaderValue},
};

use crate::server::{
    net::host::{OverTls, authority_of, host_of},
    settings::Config,
};

/// The name of the HTTP header that every console API call must have. Forms and websockets cannot set a custom header,
/// so other sites cannot use them to forge a call.
const MARK: &str = "kontiki-console";

const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
                      base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      require-trusted-types-for 'script'; trusted-types 'none'";

/// The host names under which the console is served without TLS, as a defence against DNS rebinding. IP addresses are
/// always allowed.
pub(super) struct Hosts(Vec<String>);

impl Hosts {
    /// Collects the allowed host names: those of the member's client URLs, those in `--host-whitelist`, and
    /// `localhost`. The whitelist's default, `*`, adds no name.
    pub fn of(config: &Config) -> Self {
        let urls = [&config.advertise_client, &config.listen_client, &config.listen_client_http];
        let own = urls.into_iter().flatten().filter(|url| !url.scheme().is_unix()).map(|url| url.host());
        let listed = config.host_whitelist.iter().map(String::as_str);
        let names = own.chain(listed).chain(["localhost"]).filter(|name| !["", "*"].contains(name));
        Self(names.map(str::to_ascii_lowercase).collect())
    }

    pub fn check(&self, request: &Request<Body>) -> Result<(), String> {
        let host = host_of(request).to_ascii_lowercase();
        let over_tls = request.extensions().get::<OverTls>().is_some();
        if over_tls || host.parse::<IpAddr>().is_ok() || self.0.contains(&host) {
            return Ok(());
        }
        Err(format!(
            "the console is not served under the name {host:?} without TLS, because any site could point its own name at \
             this member: add the name to --host-whitelist (\"*\" beside it keeps the API open to all names)"
        ))
    }
}

/// Rejects an API call that does not come from the console's own page. The error is the text for the 403 response.
pub(super) fn check_caller(request: &Request<Body>) -> Result<(), &'static str> {
    if !is_same_origin(request) {
        return Err(
            "the console takes no requests from other sites; a reverse proxy has to pass the Host header on",
        );
    }
    if !request.headers().contains_key(MARK) {
        return Err("this API is for the console's own page: programs use gRPC, or the JSON gateway at /v3/");
    }
    Ok(())
}

/// Returns whether `request` comes from the console's own origin, or names no origin at all.
fn is_same_origin(request: &Request<Body>) -> bool {
    // `Sec-Fetch-Site` is correct even behind a reverse proxy, but browsers send it only over TLS and to loopback.
    if let Some(site) = request.headers().get("sec-fetch-site") {
        return site == "same-origin";
    }
    let Some(origin) = request.headers().get(header::ORIGIN) else { return true };
    let origin = origin.to_str().unwrap_or_default();
    let Some((_, authority)) = origin.split_once("://") else { return false };

    // nginx's `Host $host` drops the port. A page on another port still fails on the preflight request.
    let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
    let own_authority = authority_of(request);
    authority.eq_ignore_ascii_case(own_authority) || host.eq_ignore_ascii_case(own_authority)
}

/// Adds the security headers that every console response needs, and forbids caching unless `response` already has a
/// `Cache-Control` header.
pub(super) fn add_security_headers(mut response: Response<Body>) -> Response<Body> {
    let headers = response.headers_mut();
    for (name, value) in [
        ("content-security-policy", POLICY),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "no-referrer"),
        // Without this header, nginx would buffer the events of a watch.
        ("x-accel-buffering", "no"),
        ("x-content-type-options", "nosniff"),
        ("x-frame-options", "DENY"),
    ] {
        headers.insert(name, HeaderValue::from_static(value));
    }
    headers.entry(header::CACHE_CONTROL).or_insert(HeaderValue::from_static("no-store"));
    response
}
