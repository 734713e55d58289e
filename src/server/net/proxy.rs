//! Chooses the proxy for an outgoing connection from `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`, by Go's rules.
//! `tunnel` then connects through it.
//!
//! hyper's own matcher follows curl's rules, which ignore ports and don't exempt loopback addresses. No error or
//! `Debug` output here contains a proxy's URL, because it may include a password.

use std::{io, net::IpAddr, sync::OnceLock};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use hyper::header::HeaderValue;
use ipnet::IpNet;

use super::stream::DialError;
use crate::{
    go::{
        net::{parse_ip, split_host_port},
        url,
    },
    membership::urls::Scheme,
};

/// The protocol that is used to talk to a proxy server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http,
    Https,
    Socks5,
}

/// An HTTP, HTTPS or SOCKS5 proxy server for outgoing connections, parsed from its URL.
#[derive(Clone)]
pub(crate) struct Proxy {
    pub(super) protocol: Protocol,
    /// The proxy's address from its URL, as `host` or `host:port`.
    host: String,
    /// The proxy's port if `host` does not include one.
    default_port: u16,
    /// The user name and password for authenticating to the proxy, if its URL has them.
    pub(super) login: Option<(String, String)>,
}

/// Why a string is not a valid proxy address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Malformed {
    /// The string is not a URL. Go ignores such a value in an environment variable.
    Syntax,
    /// The URL has no usable host: Go would connect to an empty host, or to one whose name may be part of the password.
    Host,
}

impl Malformed {
    /// Returns the error message for an invalid proxy address in the environment variable or flag `name`.
    pub(crate) fn describe(name: &str) -> String {
        format!(
            "invalid proxy address in {name}: expected [SCHEME://][USER:PASSWORD@]HOST[:PORT], \
             with special characters in the password percent-encoded"
        )
    }
}

impl Proxy {
    /// Returns the proxy for HTTP requests to `address`, from `HTTPS_PROXY` if `scheme` uses TLS and from `HTTP_PROXY`
    /// otherwise. `None` means a direct connection.
    pub(crate) fn for_http(scheme: Scheme, address: &str) -> io::Result<Option<Self>> {
        Variables::of_process().choose(scheme, address).map_err(|why| io::Error::other(DialError(why)))
    }

    /// Returns the proxy for gRPC connections to `address`, or `None` for a direct connection. As in grpc-go,
    /// `HTTPS_PROXY` applies with or without TLS, and the proxy itself is always reached by plain HTTP.
    pub(crate) fn for_grpc(scheme: Scheme, address: &str) -> io::Result<Option<Self>> {
        let scheme = if scheme.is_unix() { scheme } else { Scheme::Https };
        let proxy = Self::for_http(scheme, address)?;
        Ok(proxy.map(|proxy| Self { protocol: Protocol::Http, default_port: 443, ..proxy }))
    }

    /// Returns whether this is an HTTP or HTTPS proxy, which can forward HTTP requests, rather than a SOCKS5 proxy.
    pub(super) fn speaks_http(&self) -> bool {
        self.protocol != Protocol::Socks5
    }

    /// Parses a proxy's URL. Without a scheme, `http` is assumed.
    pub(crate) fn parse(text: &str) -> Result<Self, Malformed> {
        let url = match url::parse(text) {
            Ok(url) if !url.scheme.is_empty() && !url.host.is_empty() => url,
            as_given => match url::parse(&format!("http://{text}")) {
                Ok(url) => url,
                Err(_) if as_given.is_ok() => return Err(Malformed::Host),
                Err(_) => return Err(Malformed::Syntax),
            },
        };
        // An `@` that does not end the user's part means that part of the password may be parsed as the host.
        let has_stray_at = url.text.matches('@').count() > usize::from(url.user.is_some());
        if url.path.starts_with("//") || has_stray_at {
            return Err(Malformed::Host);
        }
        let (protocol, default_port) = match url.scheme.as_str() {
            "https" => (Protocol::Https, 443),
            "socks5" | "socks5h" => (Protocol::Socks5, 1080),
            _ => (Protocol::Http, 80),
        };
        let login = url.user.map(|(name, password)| (name, password.unwrap_or_default()));
        Ok(Self { protocol, host: url.host, default_port, login })
    }

    /// Returns the proxy's address as `host:port`.
    pub(crate) fn address(&self) -> String {
        match split_host_port(&self.host) {
            Ok((_, port)) if !port.is_empty() => self.host.clone(),
            _ => format!("{}:{}", self.host.trim_end_matches(':'), self.default_port),
        }
    }

    /// Returns the value for the `Proxy-Authorization` header, or `None` if the proxy has no credentials.
    pub(super) fn authorization(&self) -> Option<HeaderValue> {
        let (name, password) = self.login.as_ref()?;
        let text = format!("Basic {}", BASE64_STANDARD.encode(format!("{name}:{password}")));
        let mut value = HeaderValue::try_from(text).ok()?;
        value.set_sensitive(true);
        Some(value)
    }
}

/// The parsed environment variables `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`.
struct Variables {
    http: Option<Result<Proxy, String>>,
    https: Option<Result<Proxy, String>>,
    exempt: Vec<Exemption>,
}

impl Variables {
    fn of_process() -> &'static Self {
        static VARIABLES: OnceLock<Variables> = OnceLock::new();
        VARIABLES.get_or_init(|| Self::read(|name| std::env::var(name).ok()))
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Self {
        let mut http = proxy_from_variable(&variable, "HTTP_PROXY");
        // Under CGI, the web server sets this variable from the request's `Proxy` header.
        if http.is_some() && variable("REQUEST_METHOD").is_some_and(|method| !method.is_empty()) {
            http = Some(Err("refusing to use HTTP_PROXY value in CGI environment".into()));
        }
        let no_proxy = variable_in_any_case(&variable, "NO_PROXY").unwrap_or_default().to_lowercase();
        let exempt = no_proxy.split(',').filter_map(|entry| Exemption::parse(entry.trim())).collect();
        let https = proxy_from_variable(&variable, "HTTPS_PROXY");
        Self { http, https, exempt }
    }

    fn choose(&self, scheme: Scheme, address: &str) -> Result<Option<Proxy>, String> {
        let proxy = match scheme {
            Scheme::Http => &self.http,
            Scheme::Https => &self.https,
            Scheme::Unix | Scheme::Unixs => return Ok(None),
        };
        let Ok((host, port)) = split_host_port(address) else { return Ok(None) };
        let ip = parse_ip(host).map(|(ip, _)| ip);
        let is_local = host == "localhost" || ip.is_some_and(|ip| ip.is_loopback());
        let name = host.to_lowercase();
        if is_local || self.exempt.iter().any(|exemption| exemption.covers(&name, ip, port)) {
            return Ok(None);
        }
        proxy.clone().transpose()
    }
}

/// Returns the value of the variable `name`, or else that of its lower-case form. An empty value counts as unset.
fn variable_in_any_case(variable: &impl Fn(&str) -> Option<String>, name: &str) -> Option<String> {
    if let Some(value) = variable(name)
        && !value.is_empty()
    {
        return Some(value);
    }
    variable(&name.to_lowercase()).filter(|value| !value.is_empty())
}

/// Parses the proxy in the variable `name`. Returns `None` if the variable is unset, or is ignored as in Go.
fn proxy_from_variable(
    variable: &impl Fn(&str) -> Option<String>,
    name: &str,
) -> Option<Result<Proxy, String>> {
    let value = variable_in_any_case(variable, name)?;
    match Proxy::parse(&value) {
        Ok(proxy) => Some(Ok(proxy)),
        Err(Malformed::Host) => Some(Err(Malformed::describe(name))),
        Err(Malformed::Syntax) => {
            tracing::warn!("{}; ignoring it", Malformed::describe(name));
            None
        }
    }
}

/// One entry of `NO_PROXY`: hosts, and optionally a port, that are reached without a proxy.
struct Exemption {
    hosts: Hosts,
    /// The port that the `NO_PROXY` entry applies to, or empty for all ports.
    port: String,
}

enum Hosts {
    /// The entry `*`, which matches every host.
    All,
    /// An IP network such as `10.0.0.0/8`, or a single IP address.
    Network(IpNet),
    /// An entry such as `example.com`, which matches that host and its subdomains.
    Domain(String),
    /// An entry such as `.example.com` or `*.example.com`, which matches only subdomains.
    Below(String),
}

impl Exemption {
    fn parse(entry: &str) -> Option<Self> {
        let (host, port) = split_host_port(entry).unwrap_or((entry, ""));
        let hosts = if entry == "*" {
            Hosts::All
        } else if let Ok(network) = entry.parse() {
            Hosts::Network(network)
        } else if let Some((ip, None)) = parse_ip(host) {
            Hosts::Network(ip.into())
        } else if let Some(domain) = host.strip_prefix("*.").or_else(|| host.strip_prefix('.')) {
            Hosts::Below(domain.into())
        } else if host.is_empty() {
            return None;
        } else {
            Hosts::Domain(host.into())
        };
        Some(Self { hosts, port: port.into() })
    }

    /// Returns whether this `NO_PROXY` entry matches `host` and `port`. `ip` is set if `host` is an IP address; host
    /// names are never resolved.
    fn covers(&self, host: &str, ip: Option<IpAddr>, port: &str) -> bool {
        let has_host = match (&self.hosts, ip) {
            (Hosts::All, _) => true,
            (Hosts::Network(network), Some(ip)) => network.contains(&ip),
            (Hosts::Domain(domain), None) => host == domain || is_subdomain(host, domain),
            (Hosts::Below(domain), None) => is_subdomain(host, domain),
            _ => false,
        };
        has_host && (self.port.is_empty() || self.port == port)
    }
}

fn is_subdomain(host: &str, domain: &str) -> bool {
    host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::membership::urls::Url;

    /// Compares the choice of proxy with the results of Go's `http.ProxyFromEnvironment`, which `tests/go/names`
    /// recorded in a fixture.
    #[test]
    fn the_proxy_is_the_one_that_go_chooses() {
        let cases = include_str!("../../../tests/fixtures/names/proxies.jsonl");
        assert!(cases.lines().count() > 50);
        for line in cases.lines() {
            let (variables, urls): (BTreeMap<String, String>, BTreeMap<String, String>) =
                serde_json::from_str(line).unwrap();
            let read = Variables::read(|name| variables.get(name).cloned());
            for (url, expected) in urls {
                let url = Url::parse(&url).unwrap();
                let chosen = read.choose(url.scheme(), url.address()).unwrap().map(|proxy| {
                    let (name, password) = proxy.login.clone().unwrap_or_default();
                    format!("{:?} {} {name}:{password}", proxy.protocol, proxy.address())
                });
                assert_eq!(chosen.unwrap_or_default(), expected, "{url} with {variables:?}");
            }
        }
    }

    #[test]
    fn no_part_of_a_password_is_taken_for_a_host() {
        for password in ["12/secret", "x@secret/", "1?secret", "1#secret", "a secret"] {
            let read =
                Variables::read(|name| (name == "https_proxy").then(|| format!("http://me:{password}@a:1")));
            let error = read.choose(Scheme::Https, "b:1").err().expect(password);
            assert_eq!(error, Malformed::describe("HTTPS_PROXY"));
        }
        assert_eq!(Proxy::parse("host:port").err(), Some(Malformed::Host));
    }
}
