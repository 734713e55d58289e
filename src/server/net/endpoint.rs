//! Connects a client to a server's endpoint, for gRPC or HTTP/1.1. It parses endpoints as etcdctl does and decides
//! whether to use TLS. The connection pool and the command-line clients build on it.

use std::{io, sync::Arc};

use axum::body::Body;
use http_body_util::BodyExt as _;
use hyper::{Request, http::uri::Authority};
use hyper_util::rt::TokioIo;
use tokio::sync::oneshot;
use tonic::transport::{Channel, Endpoint, Error, Uri};

use super::{
    greeting::PrefaceChecked,
    held_handshake::INSPECTION_PROTOCOL,
    http_client::{HttpConnection, Route},
    proxy::Proxy,
    stream::Stream,
    tls::Tls,
};
use crate::{
    go::{net::split_host_port, url},
    membership::urls::Scheme,
    server::settings::{TlsFiles, TlsRules},
};

/// A client's TLS configuration: the certificate that it presents to servers, and the CAs that it trusts.
#[derive(Clone, Debug, Default)]
pub struct Security {
    pub(super) tls: Arc<Tls>,
    /// Whether to use TLS for an endpoint that has neither an `http://` nor an `https://` scheme.
    preferred: bool,
    /// Whether the client only inspects members, so that a starting member completes its TLS handshake.
    inspects: bool,
}

impl Security {
    /// Loads a client's TLS configuration from the paths of a certificate, its key and a CA file, each of which may be
    /// empty. `trust_any` skips the verification of servers. `preferred` selects TLS for endpoints without a scheme
    /// even if no file is given.
    pub fn new([cert, key, trusted_ca]: [&str; 3], trust_any: bool, preferred: bool) -> Result<Self, String> {
        let files = TlsFiles {
            cert: cert.into(),
            key: key.into(),
            trusted_ca: trusted_ca.into(),
            trust_any,
            ..TlsFiles::default()
        };
        Self::of_files(files, preferred)
    }

    /// Loads a client's TLS configuration from a complete `TlsFiles`. Endpoints without a scheme use TLS if `preferred`
    /// is set, or if a certificate, CA file or server name is given.
    pub fn of_files(files: TlsFiles, preferred: bool) -> Result<Self, String> {
        files.check().map_err(|error| error.to_string())?;
        let given = [&files.cert, &files.trusted_ca, &files.server_name];
        let preferred = preferred || given.into_iter().any(|text| !text.is_empty());
        let tls = Tls::new(files, TlsRules::default());
        tls.load().map_err(|error| error.to_string())?;
        Ok(Self { tls: Arc::new(tls), preferred, inspects: false })
    }

    /// Returns the same configuration for `ctl doctor` or `ctl top`, which must also reach a member that is starting.
    #[cfg(feature = "cli")]
    pub(super) fn for_inspection(self) -> Self {
        Self { inspects: true, ..self }
    }

    /// Parses an endpoint into the scheme to connect with, and its `host:port` or Unix socket path. An unknown scheme
    /// and a URL path are ignored. As in etcd, `dns:///host:port` is treated as an address, and fails when it is
    /// dialled.
    pub(super) fn target(&self, endpoint: &str) -> (Scheme, String) {
        let endpoint = endpoint.trim();
        if let Some((name @ ("unix" | "unixs"), path)) = endpoint.split_once(':') {
            let scheme = if name == "unixs" || self.preferred { Scheme::Unixs } else { Scheme::Unix };
            return (scheme, path.strip_prefix("//").unwrap_or(path).into());
        }
        let (scheme, address) = match url::parse(endpoint) {
            Ok(url) if url.scheme == "http" && !url.host.is_empty() => (Scheme::Http, url.host),
            Ok(url) if url.scheme == "https" && !url.host.is_empty() => (Scheme::Https, url.host),
            _ => {
                let scheme = if self.preferred { Scheme::Https } else { Scheme::Http };
                (scheme, without_scheme_and_path(endpoint).into())
            }
        };

        let is_bare_name = !address.is_empty() && !address.contains(':');
        let has_no_port = address.ends_with(']') || is_bare_name;
        let default_port = if scheme.is_tls() { 443 } else { 80 };
        let address = match split_host_port(&address) {
            Ok(("", _)) => format!("localhost{address}"),
            _ if has_no_port => format!("{address}:{default_port}"),
            _ => address,
        };
        (scheme, address)
    }

    /// Returns `endpoint` as a URL with a scheme and without a path.
    #[cfg(feature = "cli")]
    pub(crate) fn origin(&self, endpoint: &str) -> String {
        let (scheme, address) = self.target(endpoint);
        let address = if scheme.is_unix() { address } else { address.replace('%', "%25") };
        format!("{}://{address}", scheme.name())
    }

    /// Returns the `host:port` or Unix socket path of `endpoint`.
    pub(super) fn address(&self, endpoint: &str) -> String {
        let (_, address) = self.target(endpoint);
        address
    }

    /// Connects to an endpoint without a proxy, for HTTP/1.1.
    pub async fn open(&self, endpoint: &str) -> io::Result<Stream> {
        let (scheme, address) = self.target(endpoint);
        self.tls.dial(scheme, &address, None).await
    }

    /// Returns the route for HTTP/1.1 requests to `endpoint`, through the proxy from the environment variables if one
    /// applies.
    pub(crate) fn route(&self, endpoint: &str) -> io::Result<Route> {
        let (scheme, address) = self.target(endpoint);
        Route::new(&self.tls, scheme, &address)
    }

    /// Sends an HTTP GET for `path` to `endpoint`, and returns the response body as text, whatever the status.
    pub async fn get(&self, endpoint: &str, path: &str) -> io::Result<String> {
        let request = Request::get(path).body(Body::empty()).map_err(io::Error::other)?;
        let mut connection = HttpConnection::open(self.route(endpoint)?, None).await?;
        let response = connection.send(request).await?;
        let body = response.into_body().collect().await.map_err(io::Error::other)?;
        Ok(String::from_utf8_lossy(&body.to_bytes()).into_owned())
    }

    /// Opens a gRPC channel to `endpoint`, after `configure` has set the channel's options. The returned receiver
    /// reports whether the server turned out to speak HTTP/2.
    pub async fn connect(
        &self,
        endpoint: &str,
        configure: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<(Channel, oneshot::Receiver<io::Result<()>>), Error> {
        let (scheme, address) = self.target(endpoint);
        // A socket's path is no host, and a malformed address gets its error when it is dialled.
        let is_host = !scheme.is_unix() && Authority::try_from(address.as_str()).is_ok();
        let host = if is_host { &*address } else { "localhost" };
        let protocol = if scheme.is_tls() { "https" } else { "http" };
        let origin = format!("{protocol}://{host}").parse::<Uri>();
        let mut target = Endpoint::from_shared(format!("http://{host}"))?
            .user_agent(concat!("kontiki/", env!("CARGO_PKG_VERSION")))?;
        if let Ok(origin) = origin {
            target = target.origin(origin);
        }

        let security = self.clone();
        let endpoint = endpoint.to_owned();
        let (report, preface) = oneshot::channel();
        // The channel calls the connector again to reconnect. Only its first connection reports the preface.
        let mut report = Some(report);
        let connector = tower::service_fn(move |_: Uri| {
            let dialling = security.clone().dial_grpc(endpoint.clone());
            let report = report.take();
            async move {
                let stream = dialling.await?;
                Ok::<_, io::Error>(TokioIo::new(PrefaceChecked::new(stream, report)))
            }
        });
        let channel = configure(target).connect_with_connector(connector).await?;
        Ok((channel, preface))
    }

    /// Dials `endpoint` for gRPC, through the proxy from the environment variables if one applies.
    pub(crate) async fn dial_grpc(self, endpoint: String) -> io::Result<Stream> {
        let (scheme, address) = self.target(&endpoint);
        let proxy = Proxy::for_grpc(scheme, &address)?;
        let protocol = if self.inspects { INSPECTION_PROTOCOL } else { "h2" };
        self.tls.dial_through(proxy.as_ref(), scheme, &address, Some(protocol)).await
    }
}

/// Returns the part of `endpoint` between its scheme and its path, or all of `endpoint` if that part is empty.
fn without_scheme_and_path(endpoint: &str) -> &str {
    let after_scheme = match endpoint.split_once("://") {
        Some((_, rest)) => rest,
        None => endpoint,
    };
    match after_scheme.split('/').next() {
        Some("") | None => endpoint,
        Some(host) => host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_is_parsed_into_scheme_and_address() {
        let plain = Security::default();
        let secure = Security { preferred: true, ..Security::default() };
        for (endpoint, without, with, address) in [
            ("a:1", Scheme::Http, Scheme::Https, "a:1"),
            ("http://a:1/x", Scheme::Http, Scheme::Http, "a:1"),
            ("https://a.b.:1", Scheme::Https, Scheme::Https, "a.b.:1"),
            ("HTTP://u:p@A:1?x", Scheme::Http, Scheme::Http, "A:1"),
            ("https://[fe80::1%25eth0]:1", Scheme::Https, Scheme::Https, "[fe80::1%eth0]:1"),
            ("[fe80::1%eth0]:1", Scheme::Http, Scheme::Https, "[fe80::1%eth0]:1"),
            ("tcp://a:1/x", Scheme::Http, Scheme::Https, "a:1"),
            ("http://a", Scheme::Http, Scheme::Http, "a:80"),
            ("https://[::1]", Scheme::Https, Scheme::Https, "[::1]:443"),
            ("dns:///a:1", Scheme::Http, Scheme::Https, "dns:///a:1"),
            ("unix:///run/x.sock", Scheme::Unix, Scheme::Unixs, "/run/x.sock"),
            ("unix:a:1", Scheme::Unix, Scheme::Unixs, "a:1"),
            ("unixs:/x.sock", Scheme::Unixs, Scheme::Unixs, "/x.sock"),
            (" :1", Scheme::Http, Scheme::Https, "localhost:1"),
            ("unixs://a:1", Scheme::Unixs, Scheme::Unixs, "a:1"),
        ] {
            assert_eq!(plain.target(endpoint), (without, address.to_owned()));
            assert_eq!(secure.target(endpoint), (with, address.to_owned()));
        }
    }
}
