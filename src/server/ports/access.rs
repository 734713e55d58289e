//! etcd's rules for HTTP requests from browsers: the whitelist of hosts, and CORS.

use axum::body::Body;
use hyper::{
    Method, Request, Response, StatusCode,
    header::{self, HeaderValue},
};

use crate::server::net::{
    answers::go_error,
    host::{OverTls, host_of},
};

/// Who may send HTTP requests.
#[derive(Clone, Debug)]
pub struct Access {
    /// The allowed origins (`--cors`). `*` allows all.
    pub cors: Vec<String>,
    /// The allowed host names (`--host-whitelist`), without ports. `*` or an empty list allows all. Over TLS, all are
    /// allowed.
    pub hosts: Vec<String>,
}

impl Default for Access {
    fn default() -> Self {
        Self { cors: vec!["*".into()], hosts: vec!["*".into()] }
    }
}

impl Access {
    /// Has `serve` respond to a request that passes the host check, and applies the CORS rules.
    pub(crate) async fn guard<F: Future<Output = Response<Body>>>(
        &self,
        request: Request<Body>,
        serve: impl FnOnce(Request<Body>) -> F,
    ) -> Response<Body> {
        if let Some(refusal) = self.check_host(&request) {
            return refusal;
        }
        let origin = self.origin(request.headers().get(header::ORIGIN));
        let mut response = if request.method() == Method::OPTIONS {
            Response::new(Body::empty())
        } else {
            serve(request).await
        };
        if let Some(origin) = origin {
            // These replace the headers of a response that a proxy has forwarded.
            let headers = response.headers_mut();
            let methods = HeaderValue::from_static("POST, GET, OPTIONS, PUT, DELETE");
            headers.insert(header::ACCESS_CONTROL_ALLOW_METHODS, methods);
            headers.insert(header::ACCESS_CONTROL_ALLOW_ORIGIN, origin);
            let names = HeaderValue::from_static("accept, content-type, authorization");
            headers.insert(header::ACCESS_CONTROL_ALLOW_HEADERS, names);
        }
        response
    }

    /// Returns the refusal of a request for a host that is not allowed.
    pub(super) fn check_host(&self, request: &Request<Body>) -> Option<Response<Body>> {
        let host = host_of(request);
        let is_allowed = request.extensions().get::<OverTls>().is_some() || self.host_known(&host);
        (!is_allowed).then(|| go_error(StatusCode::MISDIRECTED_REQUEST, &unknown_host(&host)))
    }

    fn host_known(&self, host: &str) -> bool {
        self.hosts.is_empty() || self.hosts.iter().any(|known| known == "*" || known == host)
    }

    /// The value of `Access-Control-Allow-Origin`, if the origin is allowed.
    fn origin(&self, origin: Option<&HeaderValue>) -> Option<HeaderValue> {
        if self.cors.is_empty() || self.cors.iter().any(|allowed| allowed == "*") {
            return Some(HeaderValue::from_static("*"));
        }
        let origin = origin?;
        self.cors.iter().any(|allowed| allowed.as_bytes() == origin.as_bytes()).then(|| origin.clone())
    }
}

fn unknown_host(host: &str) -> String {
    format!(
        "\netcd received your request, but the Host header was unrecognized.\n\n\
         Requests without TLS are served only under known host names, so that no web page can reach this \
         server by pointing its own name here (\"DNS rebinding\", CVE-2018-5702).\n\
         Either use https, or add the name: --host-whitelist {host:?}"
    )
}
