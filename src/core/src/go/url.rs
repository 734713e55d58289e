//! Parses and formats URLs like Go's `net/url`, with the same error messages.
//!
//! A member's id is a hash of its URLs as Go formats them, so the formatting must match exactly. The `url` crate
//! follows WHATWG instead: it drops default ports, rewrites hosts, and does not support IPv6 zones.

use std::fmt::Write as _;

use super::{net::parse_ip, quote};

/// A parsed URL, whose components are percent-decoded. It does not implement `Debug`, because it may contain a
/// password.
#[derive(Default, PartialEq, Eq)]
#[doc(hidden)]
pub struct Url {
    /// The URL's scheme in lower case, or empty if the URL has none.
    pub scheme: String,
    /// The user name and the optional password from `user:password@`, if the URL has that part.
    pub user: Option<(String, Option<String>)>,
    /// The URL's host with its optional port, as `host` or `host:port`.
    pub host: String,
    /// The URL's path. For an opaque URL such as `scheme:text`, it is the text after the colon.
    pub path: String,
    /// The whole URL, formatted as by Go's `URL.String`.
    pub text: String,
}

/// Parses a URL like Go's `url.Parse`. The error message says why the URL is invalid, and may quote a part of `text`.
#[doc(hidden)]
pub fn parse(text: &str) -> Result<Url, String> {
    let (text, fragment) = text.split_once('#').unwrap_or((text, ""));
    if text.contains(|c: char| c.is_ascii_control()) {
        return Err("net/url: invalid control character in URL".into());
    }
    let (scheme, rest) = split_scheme(text).ok_or("missing protocol scheme")?;
    let (rest, query) = split_before(rest, "?");
    let mut url = Url { scheme: scheme.to_ascii_lowercase(), ..Url::default() };
    if !scheme.is_empty() {
        url.text = format!("{}:", url.scheme);
    } else if rest.split('/').next().is_some_and(|segment| segment.contains(':')) {
        return Err("first path segment in URL cannot contain colon".into());
    }

    // Without a scheme, three slashes begin a path and not an empty authority.
    let is_bare_path = scheme.is_empty() && rest.starts_with("///");
    if !is_bare_path && let Some(after_slashes) = rest.strip_prefix("//") {
        if !after_slashes.is_empty() {
            let (authority, path) = split_before(after_slashes, "/");
            url.read_authority(authority)?;
            url.read_path(path)?;
        }
    } else if scheme.is_empty() || rest.starts_with('/') {
        url.read_path(rest)?;
    } else {
        // An opaque URL, such as `scheme:text`, is not percent-decoded.
        url.path = rest.into();
        url.text += rest;
    }

    url.text += query;
    if !fragment.is_empty() {
        let plain = unescape(fragment, Part::Fragment)?;
        url.text.push('#');
        url.text += &output_form(fragment, &plain, Part::Fragment);
    }
    Ok(url)
}

impl Url {
    fn read_authority(&mut self, authority: &str) -> Result<(), String> {
        let (user, host) = match authority.rsplit_once('@') {
            Some((user, host)) => (Some(user), host),
            None => (None, authority),
        };
        let host = read_host(host, &self.scheme)?;
        self.text += "//";
        if let Some(user) = user {
            self.read_user(user)?;
        }
        self.text += &escape(&host, Part::Host);
        self.host = lossy(&host);
        Ok(())
    }

    /// Reads the `user` or `user:password` that precedes the `@` in a URL.
    fn read_user(&mut self, user: &str) -> Result<(), String> {
        if !user.bytes().all(|byte| Part::User.keeps(byte) || b"!'()*:%@".contains(&byte)) {
            return Err("net/url: invalid userinfo".into());
        }
        let (name, password) = match user.split_once(':') {
            Some((name, password)) => (unescape(name, Part::User)?, Some(unescape(password, Part::User)?)),
            None => (unescape(user, Part::User)?, None),
        };

        self.text += &escape(&name, Part::User);
        if let Some(password) = &password {
            self.text.push(':');
            self.text += &escape(password, Part::User);
        }
        self.text.push('@');
        self.user = Some((lossy(&name), password.as_deref().map(lossy)));
        Ok(())
    }

    fn read_path(&mut self, path: &str) -> Result<(), String> {
        let plain = unescape(path, Part::Path)?;
        self.text += &output_form(path, &plain, Part::Path);
        self.path = lossy(&plain);
        Ok(())
    }
}

/// Splits `text` before the first `separator`. The second part is empty if there is none.
fn split_before<'a>(text: &'a str, separator: &str) -> (&'a str, &'a str) {
    let position = text.find(separator).unwrap_or(text.len());
    text.split_at(position)
}

/// Splits a URL into its scheme and the text after the colon. Returns `("", text)` if there is no scheme, and `None` if
/// `text` begins with a colon.
fn split_scheme(text: &str) -> Option<(&str, &str)> {
    let Some((scheme, rest)) = text.split_once(':') else { return Some(("", text)) };
    let mut bytes = scheme.bytes();
    let is_scheme = bytes.next()?.is_ascii_alphabetic()
        && bytes.all(|byte| byte.is_ascii_alphanumeric() || b"+-.".contains(&byte));
    Some(if is_scheme { (scheme, rest) } else { ("", text) })
}

/// Validates `host[:port]`, and returns it percent-decoded.
fn read_host(host: &str, scheme: &str) -> Result<Vec<u8>, String> {
    match host.rfind('[') {
        Some(0) => read_ipv6_host(&host[1..]),
        Some(_) => Err(NO_IP_LITERAL.into()),
        None => {
            // Other schemes may list several hosts.
            let colon = if matches!(scheme, "http" | "https") { host.find(':') } else { host.rfind(':') };
            if let Some(colon) = colon {
                check_port(&host[colon..])?;
            }
            unescape(host, Part::Host)
        }
    }
}

const NO_IP_LITERAL: &str = "invalid IP-literal";

/// Validates an IPv6 host with its optional port. `text` starts after the opening bracket. Returns `[address]:port`
/// percent-decoded, with both brackets.
fn read_ipv6_host(text: &str) -> Result<Vec<u8>, String> {
    let (literal, port) = text.rsplit_once(']').ok_or("missing ']' in host")?;
    check_port(port)?;
    let (address, zone) = split_before(literal, "%25");
    let literal = [unescape(address, Part::Host)?, unescape(zone, Part::Zone)?].concat();
    match parse_ip(&lossy(&literal)) {
        None => Err(format!("invalid host: ParseAddr({}): unable to parse IP", quote(&literal))),
        Some(_) if !literal.contains(&b':') => Err(NO_IP_LITERAL.into()),
        Some(_) => Ok([b"[", &literal[..], b"]", port.as_bytes()].concat()),
    }
}

/// Validates the text after a URL's host, which must be empty, or a colon followed by zero or more digits.
fn check_port(text: &str) -> Result<(), String> {
    let is_port =
        text.strip_prefix(':').is_some_and(|digits| digits.bytes().all(|byte| byte.is_ascii_digit()));
    if is_port || text.is_empty() {
        return Ok(());
    }
    Err(format!("invalid port {} after host", quote(text.as_bytes())))
}

/// The components of a URL that have different rules for percent-encoding.
#[derive(Clone, Copy)]
enum Part {
    User,
    Host,
    Zone,
    Path,
    Fragment,
}

impl Part {
    /// Returns whether `byte` is written without percent-encoding in this component of a URL.
    fn keeps(self, byte: u8) -> bool {
        let marks: &[u8] = match self {
            Self::User => b"",
            Self::Host | Self::Zone => b"!'()*:[]<>\"",
            Self::Path => b"/:@",
            Self::Fragment => b"/:@?!()*",
        };
        byte.is_ascii_alphanumeric() || b"-_.~$&+,;=".contains(&byte) || marks.contains(&byte)
    }

    /// Returns whether `byte` may appear percent-encoded in this component of a URL.
    fn may_escape(self, byte: u8) -> bool {
        match self {
            Self::Host => byte == b'%' || !byte.is_ascii(),
            Self::Zone => matches!(byte, b'%' | b' ') || self.keeps(byte),
            Self::User | Self::Path | Self::Fragment => true,
        }
    }
}

/// Percent-decodes a path, like Go's `url.PathUnescape`.
#[doc(hidden)]
pub fn path_unescape(text: &[u8]) -> Result<Vec<u8>, String> {
    unescape(text, Part::Path)
}

fn unescape(text: impl AsRef<[u8]>, part: Part) -> Result<Vec<u8>, String> {
    let mut plain = Vec::new();
    let mut rest = text.as_ref();
    while let Some(&byte) = rest.first() {
        if byte == b'%' {
            let (escape, after) = rest.split_at(rest.len().min(3));
            match decode_escape(escape) {
                Some(value) if part.may_escape(value) => plain.push(value),
                Some(_) | None => return Err(format!("invalid URL escape {}", quote(escape))),
            }
            rest = after;
        } else if matches!(part, Part::Host | Part::Zone) && byte.is_ascii() && !part.keeps(byte) {
            return Err(format!("invalid character {} in host name", quote(&[byte])));
        } else {
            plain.push(byte);
            rest = &rest[1..];
        }
    }
    Ok(plain)
}

/// Returns the byte that an escape such as `%2F` stands for, or `None` unless it has two hexadecimal digits.
fn decode_escape(escape: &[u8]) -> Option<u8> {
    let &[b'%', high, low] = escape else { return None };
    let high = char::from(high).to_digit(16)?;
    let low = char::from(low).to_digit(16)?;
    Some((high * 16 + low) as u8)
}

fn escape(plain: &[u8], part: Part) -> String {
    let mut text = String::new();
    for &byte in plain {
        if part.keeps(byte) {
            text.push(byte.into());
        } else {
            let _ = write!(text, "%{byte:02X}");
        }
    }
    text
}

/// Returns the output form of a URL's path or fragment. As in Go, that is the original text `given`, unless it contains
/// a byte that must be percent-encoded. In that case, the decoded bytes `plain` are encoded afresh.
fn output_form(given: &str, plain: &[u8], part: Part) -> String {
    let is_valid = given.bytes().all(|byte| part.keeps(byte) || b"!'()*[]%".contains(&byte));
    if is_valid { given.into() } else { escape(plain, part) }
}

fn lossy(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
