//! Parses and validates the URLs of members and listeners, with etcd's rules and error messages.
//!
//! Such a URL only says where to connect: one of the schemes `http`, `https`, `unix` and `unixs`, then either a host
//! and port or the path of a Unix socket.

use std::fmt;

use thiserror::Error;

use crate::go::{self, net::split_host_port};

/// The scheme of a member or listener URL, which selects TCP or a Unix socket, with or without TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[allow(missing_docs)]
pub enum Scheme {
    Http,
    Https,
    Unix,
    Unixs,
}

impl Scheme {
    #[doc(hidden)]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Http => "http",
            Self::Https => "https",
            Self::Unix => "unix",
            Self::Unixs => "unixs",
        }
    }

    fn parse(name: &str) -> Option<Self> {
        let known = [Self::Http, Self::Https, Self::Unix, Self::Unixs];
        known.into_iter().find(|scheme| name == scheme.name())
    }

    /// Whether the scheme uses TLS.
    pub const fn is_tls(self) -> bool {
        matches!(self, Self::Https | Self::Unixs)
    }

    /// Whether the scheme uses a Unix socket. The socket's path is everything after `//` in the URL.
    pub const fn is_unix(self) -> bool {
        matches!(self, Self::Unix | Self::Unixs)
    }
}

/// A validated URL to connect to or listen on. It is ordered and displayed by its normalized text.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Url {
    scheme: Scheme,
    /// `host:port`, or a socket's path, without escapes.
    address: String,
    /// The whole URL, formatted as Go's `net/url` formats it.
    text: String,
}

/// Why a string is not a valid member or listener URL. The messages are etcd's, and include the rejected string.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum UrlError {
    /// The string can't be parsed as a URL. The fields are the string and the reason.
    #[error("parse {}: {}", go::quote(.0.as_bytes()), .1)]
    Syntax(String, String),
    /// The URL's scheme is not `http`, `https`, `unix` or `unixs`.
    #[error("URL scheme must be http, https, unix, or unixs: {0}")]
    Scheme(String),
    /// The URL's address has no port, or can't be split into host and port.
    #[error("URL address does not have the form \"host:port\": {0}")]
    HostPort(String),
    /// The URL has a path after the port.
    #[error("URL must not contain a path: {0}")]
    Path(String),
    /// The list of URLs is empty.
    #[error("no valid URLs given")]
    Empty,
}

impl Url {
    /// Parses and validates a URL, ignoring surrounding whitespace.
    pub fn parse(text: &str) -> Result<Self, UrlError> {
        let text = text.trim();
        let url = go::url::parse(text).map_err(|why| UrlError::Syntax(text.into(), why))?;
        let scheme = Scheme::parse(&url.scheme).ok_or_else(|| UrlError::Scheme(text.into()))?;
        if !scheme.is_unix() {
            split_host_port(&url.host).map_err(|_| UrlError::HostPort(text.into()))?;
            if !url.path.is_empty() {
                return Err(UrlError::Path(text.into()));
            }
        }
        Ok(Self { scheme, address: url.host + &url.path, text: url.text })
    }

    /// Parses a comma-separated list of URLs, and sorts it as etcd does.
    pub fn parse_list(text: &str) -> Result<Vec<Self>, UrlError> {
        let mut urls = text.split(',').map(Self::parse).collect::<Result<Vec<_>, _>>()?;
        urls.sort();
        Ok(urls)
    }

    /// Returns the URL's scheme.
    pub fn scheme(&self) -> Scheme {
        self.scheme
    }

    /// Where to connect or listen: `host:port`, or the path of a socket.
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns `host:port`, without any `user@` prefix.
    pub fn host_port(&self) -> &str {
        &self.address
    }

    /// The host, without brackets; may be empty. An IPv6 address may have a zone, as in `fe80::1%eth0`.
    pub fn host(&self) -> &str {
        split_host_port(self.host_port()).map_or("", |(host, _)| host)
    }

    /// The port, as digits; may be empty.
    pub fn port(&self) -> &str {
        split_host_port(self.host_port()).map_or("", |(_, port)| port)
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl PartialOrd for Url {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Url {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        self.text.cmp(&other.text)
    }
}

/// Validates a member's URLs, and returns them formatted as etcd formats them, and sorted. Fails if the list is empty
/// or a URL is invalid.
pub fn normalize(urls: &[String]) -> Result<Vec<String>, UrlError> {
    if urls.is_empty() {
        return Err(UrlError::Empty);
    }
    let mut urls = urls.iter().map(|url| Url::parse(url)).collect::<Result<Vec<_>, _>>()?;
    urls.sort();
    Ok(urls.iter().map(Url::to_string).collect())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::membership::Roster;

    /// Compares with etcd's result for each input, as recorded by `tests/go/names`: either an error, or the normalized
    /// URL, its address, and the derived member and cluster ids.
    #[test]
    fn urls_and_ids_are_those_of_etcd() {
        let cases = include_str!("../../tests/fixtures/urls.jsonl");
        assert!(cases.lines().count() > 400);
        for line in cases.lines() {
            let case: Vec<String> = serde_json::from_str(line).unwrap();
            match (Url::parse(&case[0]), &case[1..]) {
                // Go has many messages for a malformed IP address, and omits the URL's fragment from most errors.
                (Err(UrlError::Syntax(_, why)), [error]) => {
                    assert!(error.contains(why.trim_end_matches("unable to parse IP")), "{line}: {why}");
                }
                (Err(ours), [error]) => assert_eq!(&ours.to_string(), error, "{line}"),
                (Ok(url), expected) => {
                    let members = BTreeMap::from([("a".to_owned(), vec![url.to_string()])]);
                    let roster = Roster::initial(&members, "etcd-cluster").unwrap();
                    let id = roster.members().map(|member| member.id.to_string()).collect();
                    let ours = [url.to_string(), url.address, id, roster.initial_cluster_id().to_string()];
                    assert_eq!(ours, expected, "{line}");
                }
                (Err(ours), _) => panic!("{line}: {ours}"),
            }
        }
    }
}
