//! Parses the DNS names, email addresses and URIs in certificates, and matches hosts against DNS names. Host name
//! verification and name constraints build on it.

use crate::go::{net::split_host_port, url};

/// Returns whether `pattern`, a DNS name from a certificate, matches `host`. A leading `*` stands for exactly one
/// label. Malformed names match only literally, ignoring case.
pub(super) fn matches_host(pattern: &str, host: &str) -> bool {
    let relative = host.strip_suffix('.').unwrap_or(host);
    let below = pattern.strip_prefix("*.");
    if !is_host_name(relative) || !is_host_name(below.unwrap_or(pattern)) {
        return !matches!(host, "" | ".") && pattern.eq_ignore_ascii_case(host);
    }
    match below {
        Some(domain) => relative.split_once('.').is_some_and(|(_, rest)| rest.eq_ignore_ascii_case(domain)),
        None => pattern.eq_ignore_ascii_case(relative),
    }
}

fn is_host_name(name: &str) -> bool {
    name.split('.').all(|label| {
        let has_valid_bytes =
            label.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'));
        !label.is_empty() && !label.starts_with('-') && has_valid_bytes
    })
}

/// Returns whether `name` is a domain that name constraints can be applied to: either empty, or made of non-empty
/// labels of visible ASCII characters.
pub(super) fn is_domain(name: &str) -> bool {
    if name.is_empty() {
        return true;
    }
    name.split('.').all(|label| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic()))
}

/// Splits an RFC 2821 email address into its unquoted, unescaped local part and its domain. Returns `None` if it is
/// malformed.
pub(super) fn parse_mailbox(address: &str) -> Option<(String, &str)> {
    let (quoted, mut rest) = match address.strip_prefix('"') {
        Some(rest) => (true, rest.chars()),
        None => (false, address.chars()),
    };
    let is_allowed = |c: &char| !quoted || !matches!(c, '\0' | '\n' | '\r');
    let mut local = String::new();
    let domain = loop {
        match rest.next().filter(is_allowed)? {
            '\\' => local.push(rest.next().filter(is_allowed)?),
            '"' if quoted => break rest.as_str().strip_prefix('@')?,
            '@' if !quoted => break rest.as_str(),
            c if quoted && c != '\t' => local.push(c),
            c if c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(c) => local.push(c),
            _ => return None,
        }
    };
    let has_empty_atom = !quoted && local.split('.').any(str::is_empty);
    if has_empty_atom || !is_domain(domain) {
        return None;
    }
    Some((local, domain))
}

/// Returns the host of `uri` without the port, or an empty string if it has no host. Returns `None` if the URI is
/// malformed.
pub(super) fn uri_host(uri: &str) -> Option<String> {
    let address = url::parse(uri).ok()?.host;
    if !is_domain(&address) {
        return None;
    }
    let host = split_host_port(&address).map_or(address.as_str(), |(host, _)| host);
    Some(host.into())
}
