//! The HTTP layer of the v2 client: sends one request to one endpoint. URL parsing, escaping and error messages match
//! those of Go's HTTP client.

use std::{collections::BTreeMap, fmt, io, time::Duration};

use bytes::Bytes;
use http_body_util::BodyExt as _;
use hyper::{Method, Response, body::Incoming, header};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use tokio::time::timeout;

use crate::{
    cli::words,
    go,
    membership::urls::UrlError,
    server::net::{DialError, Security, explanation, send_once},
    v2,
};

/// The bytes that Go percent-encodes in a query string or form body.
const IN_FORM: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
const IN_PATH: &AsciiSet = &IN_FORM
    .remove(b'$')
    .remove(b'&')
    .remove(b'+')
    .remove(b',')
    .remove(b'/')
    .remove(b':')
    .remove(b';')
    .remove(b'=')
    .remove(b'@');

/// The fields of a query string or form body, sorted by name, which is the order in which Go sends them.
pub type Form = BTreeMap<&'static str, Bytes>;

pub fn encode_form(form: &Form) -> String {
    let pairs: Vec<_> =
        form.iter().map(|(name, value)| format!("{name}={}", percent_encode(value, IN_FORM))).collect();
    pairs.join("&").replace("%20", "+")
}

/// Normalizes `path` like Go's `path.Clean`, but keeps a trailing slash.
pub fn canonical_path(path: &str) -> String {
    let cleaned = v2::clean(path);
    if path.ends_with('/') && cleaned != "/" { cleaned + "/" } else { cleaned }
}

/// The URL of a member, or of a proxy in front of it. The URL may include a path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint {
    /// The scheme, host and port of the URL, such as `http://host:2379`.
    origin: String,
    path: String,
}

impl Endpoint {
    /// Parses an endpoint URL. The scheme defaults to `http`, except that `host:port` is read as having the scheme
    /// `host`, as in Go.
    pub fn parse(text: &str) -> Result<Self, String> {
        go::url::parse(text).map_err(|why| UrlError::Syntax(text.into(), why).to_string())?;
        let (scheme, rest) = match text.split_once("://") {
            Some(parts) => parts,
            None if text.contains(':') && !text.starts_with('/') => return Ok(Self::of_origin(text.into())),
            None => ("http", text.trim_start_matches('/')),
        };
        let path_start = rest.find('/').unwrap_or(rest.len());
        let (host, path) = rest.split_at(path_start);
        Ok(Self { origin: format!("{}://{host}", scheme.to_lowercase()), path: path.into() })
    }

    /// Creates an endpoint from `scheme://host:port`, with an empty path.
    pub fn of_origin(origin: String) -> Self {
        Self { origin, path: String::new() }
    }

    /// Returns this endpoint's URL with `path` and `query` appended, both percent-encoded.
    pub fn join(&self, path: &str, query: &Form) -> Self {
        let path = words::bytes(&canonical_path(path));
        let mut path = format!("{}{}", self.path.trim_end_matches('/'), percent_encode(&path, IN_PATH));
        if !query.is_empty() {
            path = format!("{path}?{}", encode_form(query));
        }
        Self { origin: self.origin.clone(), path }
    }

    /// Returns the network (`tcp` or `unix`) and the `scheme://host:port` to dial, adding the scheme's default port if
    /// needed. Fails if the host is missing or the scheme is unsupported.
    fn address(&self) -> Result<(&'static str, String), Error> {
        let (scheme, host) = match self.origin.split_once("://") {
            Some(parts) => parts,
            // As in Go, `host:port` has the scheme `host`, and no host.
            None => (self.origin.split(':').next().unwrap_or_default(), ""),
        };
        let has_port = host.rsplit_once(':').is_some_and(|(_, port)| !port.ends_with(']'));
        match scheme {
            "http" | "https" | "unix" | "unixs" if host.is_empty() => {
                Err(Error::Other("http: no Host in request URL".into()))
            }
            "unix" | "unixs" => Ok(("unix", self.origin.clone())),
            "http" | "https" if has_port => Ok(("tcp", self.origin.clone())),
            "http" => Ok(("tcp", format!("{}:80", self.origin))),
            "https" => Ok(("tcp", format!("{}:443", self.origin))),
            _ => Err(Error::Other(format!("unsupported protocol scheme {}", go::quote(scheme.as_bytes())))),
        }
    }
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin, self.path)
    }
}

/// Why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The endpoint can't be reached.
    #[error("{0}")]
    Connection(String),
    /// A failure other than an unreachable endpoint, such as an invalid certificate.
    #[error("{0}")]
    Other(String),
}

impl From<hyper::Error> for Error {
    fn from(error: hyper::Error) -> Self {
        let cause = std::error::Error::source(&error).and_then(|cause| cause.downcast_ref::<io::Error>());
        match (explanation(&error), cause) {
            (Some(text), _) => Self::Other(text),
            (None, Some(cause)) if cause.raw_os_error().is_some() => {
                Self::Connection(format!("read: {}", go::io_text(cause)))
            }
            (None, Some(cause)) if cause.kind() == io::ErrorKind::UnexpectedEof => {
                Self::Other("unexpected EOF".into())
            }
            (None, _) if error.is_incomplete_message() || error.is_canceled() => Self::Other("EOF".into()),
            (None, _) => Self::Other(error.to_string()),
        }
    }
}

/// The body of an HTTP request, with its content type.
#[derive(Clone, Debug)]
pub struct Body {
    pub content_type: &'static str,
    pub text: String,
}

/// Sends HTTP requests to endpoints, with the given TLS settings and dial timeout.
#[derive(Clone, Debug)]
pub struct Transport {
    pub security: Security,
    pub dial_timeout: Duration,
}

impl Transport {
    /// Sends a request on a new connection, and waits for the response's header.
    pub async fn send(
        &self,
        method: &Method,
        url: &Endpoint,
        authorization: Option<&str>,
        body: Option<&Body>,
    ) -> Result<Response<Incoming>, Error> {
        let (network, origin) = url.address()?;
        let address = origin.split_once("://").map_or("", |(_, address)| address);
        let dial_failed = |why: &str| Error::Connection(format!("dial {network} {address}: {why}"));
        let route = self.security.route(&origin).map_err(|error| Error::Other(error.to_string()))?;
        let stream = match timeout(self.dial_timeout, route.dial()).await {
            Ok(Ok(stream)) => stream,
            Ok(Err(error)) if DialError::is(&error) => return Err(Error::Connection(error.to_string())),
            Ok(Err(error)) if error.raw_os_error().is_some() => {
                return Err(dial_failed(&format!("connect: {}", go::io_text(&error))));
            }
            // These are the errors of a TLS handshake.
            Ok(Err(error))
                if matches!(error.kind(), io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof) =>
            {
                return Err(Error::Other(error.to_string()));
            }
            Ok(Err(error)) => return Err(dial_failed(&error.to_string())),
            Err(_) => return Err(dial_failed("i/o timeout")),
        };

        let target = if url.path.is_empty() { "/" } else { &url.path };
        let mut builder = hyper::Request::builder().method(method).uri(target);
        if let Some(authorization) = authorization {
            builder = builder.header(header::AUTHORIZATION, authorization);
        }
        if let Some(body) = body {
            builder = builder.header(header::CONTENT_TYPE, body.content_type);
        }
        let text = body.map(|body| body.text.clone()).unwrap_or_default();
        let mut request = builder
            .body(axum::body::Body::from(text))
            .map_err(|error| Error::Other(format!("{url}: {error}")))?;
        route.prepare(&mut request).map_err(|error| Error::Other(format!("{url}: {error}")))?;
        Ok(send_once(stream, request).await?)
    }
}

/// Reads the whole body of `response` into memory.
pub async fn read(response: Response<Incoming>) -> Result<Response<Bytes>, Error> {
    let (head, body) = response.into_parts();
    Ok(Response::from_parts(head, body.collect().await?.to_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoints_get_a_scheme_and_a_port() {
        for (text, expected) in [
            ("http://a:1/proxy/", Ok("http://a:1")),
            ("a", Ok("http://a:80")),
            ("//a:1", Ok("http://a:1")),
            ("HTTPS://[::1]", Ok("https://[::1]:443")),
            ("unix://a:1", Ok("unix://a:1")),
            ("", Err("http: no Host in request URL")),
            ("a:1", Err("unsupported protocol scheme \"a\"")),
        ] {
            let address = Endpoint::parse(text).unwrap().address();
            let address = address.map(|(_, origin)| origin).map_err(|error| error.to_string());
            assert_eq!(address, expected.map(String::from).map_err(String::from), "{text}");
        }
    }

    #[test]
    fn keys_and_values_are_percent_encoded_in_a_url() {
        let query = Form::from([("b", "x y&%20~".into()), ("a", Bytes::from_static(b"\xff"))]);
        let url = Endpoint::parse("http://a:1/proxy/").unwrap().join("/v2/keys//k?#% \n:@/", &query);
        assert_eq!(url.to_string(), "http://a:1/proxy/v2/keys/k%3F%23%25%20%0A:@/?a=%FF&b=x+y%26%2520~");
    }
}
