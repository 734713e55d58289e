//! Access control for HTTP requests from browsers, applied before a request reaches an endpoint. It implements etcd's
//! host whitelist and CORS rules, and on protected ports also rejects requests from unlisted origins.

use axum::body::Body;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{self, HeaderValue},
};

use crate::server::{
    net::{
        host::{OverTls, host_of},
        origin,
        responses::go_error,
    },
    settings::Config,
};

/// The policy that decides whether a port serves requests from web pages of other origins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origins {
    /// Requests from all origins are served, as in etcd. `--cors` only decides which pages may read the response.
    Any,
    /// Cross-origin requests are served only if `--cors` lists their origin explicitly; `*` does not count.
    Named,
}

impl Origins {
    /// Returns the origin policy of a client port: `Named` if the port serves the console or requires client
    /// certificates, and `Any` otherwise.
    #[cfg_attr(fuzzing, allow(dead_code))]
    pub fn of(config: &Config, has_console: bool) -> Self {
        if has_console || config.client_tls.requests_certificates() { Self::Named } else { Self::Any }
    }
}

/// The origins and host names for which a port accepts HTTP requests (`--cors` and `--host-whitelist`).
#[derive(Clone, Debug)]
pub struct Access {
    /// The allowed origins (`--cors`). `*` or an empty list allows all, except on a port that serves the console or
    /// requires client certificates: there, only the origins that are listed by name count.
    pub cors: Vec<String>,
    /// The allowed host names (`--host-whitelist`), without ports. `*` or an empty list allows all names. Requests over
    /// TLS are not checked against this list.
    pub hosts: Vec<String>,
}

impl Default for Access {
    fn default() -> Self {
        Self { cors: vec!["*".into()], hosts: vec!["*".into()] }
    }
}

impl Access {
    /// Rejects `request` if its host or origin is not allowed. Otherwise passes it to `serve`, unless it is an
    /// `OPTIONS` preflight, and sets the CORS headers of the response.
    pub(crate) async fn guard<F: Future<Output = Response<Body>>>(
        &self,
        request: Request<Body>,
        origins: Origins,
        serve: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body> {
        if let Some(refusal) = self.check_host(&request) {
            return refusal;
        }
        if let Some(refusal) = self.check_origin(&request, origins) {
            return refusal;
        }

        let origin = self.allowed_origin(&request, origins);
        let mut response = if request.method() == Method::OPTIONS {
            Response::new(Body::empty())
        } else {
            serve(request).await
        };
        if let Some(origin) = origin {
            // A response that a proxy has forwarded has the member's CORS headers, so replace rather than append.
            let headers = response.headers_mut();
            let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
            headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            let names = HeaderValue::from_static("accept, content-type, authorization");
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        } else if origins == Origins::Named {
            // If a forwarded response kept the member's `*`, any page could read it from the browser's cache.
            response.headers_mut().remove(header::ACCESS_CONTROL_ALLOW_ORIGIN);
        }
        response
    }

    /// Returns a 421 response if `request` arrived without TLS and its host is not in the whitelist, or `None` if it is
    /// allowed.
    pub(super) fn check_host(&self, request: &Request<Body>) -> Option<Response<Body>> {
        let host = host_of(request);
        let is_allowed = request.extensions().get::<OverTls>().is_some() || self.is_host_allowed(&host);
        if is_allowed {
            return None;
        }
        Some(go_error(StatusCode::MISDIRECTED_REQUEST, &unknown_host_message(&host)))
    }

    fn is_host_allowed(&self, host: &str) -> bool {
        self.hosts.is_empty() || self.hosts.iter().any(|known| known == "*" || known == host)
    }

    /// Returns a 403 response if `request` comes from a web page whose origin the policy `origins` rejects, or `None`
    /// if it is allowed.
    pub(super) fn check_origin<B>(&self, request: &Request<B>, origins: Origins) -> Option<Response<Body>> {
        let is_allowed = origins == Origins::Any
            || !origin::is_foreign(request)
            || self.allowed_origin(request, origins).is_some();
        if is_allowed {
            return None;
        }
        let text = "requests from pages of other origins are refused where the console is on or client certificates are \
                    required: name the origin in --cors, with its port (\"*\" names none). \
                    A reverse proxy has to pass the Host header on";
        Some(go_error(StatusCode::FORBIDDEN, text))
    }

    /// Returns the `Access-Control-Allow-Origin` value for the response to `request`, or `None` if `--cors` does not
    /// allow the request's origin.
    fn allowed_origin<B>(&self, request: &Request<B>, origins: Origins) -> Option<HeaderValue> {
        if origins == Origins::Any && (self.cors.is_empty() || self.cors.iter().any(|allowed| allowed == "*"))
        {
            return Some(HeaderValue::from_static("*"));
        }
        let value = request.headers().get(header::ORIGIN)?;
        let text = value.to_str().ok()?;
        let is_listed = self.cors.iter().any(|allowed| allowed != "*" && origin::is_same(allowed, text));
        if is_listed { Some(value.clone()) } else { None }
    }
}

fn unknown_host_message(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         Requests without TLS are served only under known host names, so that no web page can reach this \
         server by pointing its own name here (\"DNS rebinding\", CVE-2018-5702).\n\
         Add {host:?} to the names in --host-whitelist"
    )
}
