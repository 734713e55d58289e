//! The syntax of the names in certificates, and how a host matches one.

use std::net::Ipv6Addr;

/// Whether a DNS name of a certificate covers a host. `*` stands for one whole label at the beginning. Names that are
/// not well-formed only match themselves.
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
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
    name.split('.').all(|label| !label.is_empty() && !label.starts_with('-') && label.bytes().all(allowed))
}

/// Whether a name can be compared with constraints: it is empty, or has labels of visible ASCII characters.
pub(super) fn is_domain(name: &str) -> bool {
    let is_label = |label: &str| !label.is_empty() && label.bytes().all(|byte| byte.is_ascii_graphic());
    name.is_empty() || name.split('.').all(is_label)
}

/// Splits an address of RFC 2821 into its local part, without quotes and escapes, and its domain.
pub(super) fn mailbox(address: &str) -> Option<(String, &str)> {
    let (quoted, mut rest) = match address.strip_prefix('"') {
        Some(rest) => (true, rest.chars()),
        None => (false, address.chars()),
    };
    let is_text = |c: &char| !quoted || !matches!(c, '\0' | '\n' | '\r');
    let mut local = String::new();
    let domain = loop {
        match rest.next().filter(is_text)? {
            '\\' => local.push(rest.next().filter(is_text)?),
            '"' if quoted => break rest.as_str().strip_prefix('@')?,
            '@' if !quoted => break rest.as_str(),
            c if quoted && c != '\t' => local.push(c),
            c if c.is_ascii_alphanumeric() || "!#$%&'*+-/=?^_`{|}~.".contains(c) => local.push(c),
            _ => return None,
        }
    };
    let has_empty_atom = !quoted && local.split('.').any(str::is_empty);
    (!has_empty_atom && is_domain(domain)).then_some((local, domain))
}

/// The host of a URI, without the port; empty if it has none. None if the URI is malformed.
pub(super) fn uri_host(uri: &str) -> Option<&str> {
    let (uri, fragment) = uri.split_once('#').unwrap_or((uri, ""));
    if uri.bytes().any(|byte| byte.is_ascii_control()) || !has_valid_escapes(fragment) {
        return None;
    }
    let uri = uri.split_once('?').map_or(uri, |(before, _)| before);
    let rest = match uri.split_once(':').filter(|(scheme, _)| !scheme.contains('/')) {
        Some((scheme, _)) if !is_scheme(scheme) => return None,
        Some((_, opaque)) if !opaque.starts_with('/') => return Some(""),
        Some((_, rest)) => rest,
        None => uri,
    };
    if !has_valid_escapes(rest) {
        return None;
    }
    let authority = rest.strip_prefix("//").and_then(|rest| rest.split('/').next()).unwrap_or("");
    let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
    let only = |text: &str, marks: &str| text.chars().all(|c| c.is_ascii_alphanumeric() || marks.contains(c));
    let (host, port) = match address.rsplit_once(':') {
        Some(parts) if !address.ends_with(']') => parts,
        _ => (address, ""),
    };
    let is_host = match host.strip_prefix('[') {
        Some(literal) => literal.strip_suffix(']')?.split("%25").next()?.parse::<Ipv6Addr>().is_ok(),
        None => only(host, "-._~!$&'()*+,;=:]<>\""),
    };
    let is_port = port.bytes().all(|byte| byte.is_ascii_digit());
    (is_host && is_port && is_domain(address) && only(user, "-._:~!$&'()*+,;=%@")).then_some(host)
}

fn is_scheme(text: &str) -> bool {
    text.starts_with(|c: char| c.is_ascii_alphabetic())
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "+-.".contains(c))
}

fn has_valid_escapes(text: &str) -> bool {
    let is_escape = |rest: &str| rest.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    text.split('%').skip(1).all(is_escape)
}
