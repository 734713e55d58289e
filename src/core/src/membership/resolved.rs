//! Compares members' URLs by the addresses that they resolve to, as etcd does at a bootstrap, a join and a restore.
//!
//! The I/O layer looks up the names that [`names_to_resolve`] returns. As in etcd, `localhost` is not looked up, so it
//! equals no IP address. etcd compares only the first address of each name. Here any common address is a match, because
//! resolvers order addresses differently.

use std::collections::{BTreeMap, BTreeSet};

use super::urls::Url;
use crate::go::{
    net::{join_host_port, parse_ip, parse_port},
    quote_list,
};

/// The results of DNS lookups: for each host name, its IP addresses or the lookup error. A name that is not in the map
/// matches only itself.
#[doc(hidden)]
pub type Resolved = BTreeMap<String, Result<Vec<String>, String>>;

/// Returns the host names that must be resolved to decide whether two URL lists are equal. It is empty if the lists
/// differ in length.
#[doc(hidden)]
pub fn names_to_resolve(these: &[Url], those: &[Url]) -> BTreeSet<String> {
    if these.len() != those.len() {
        return BTreeSet::new();
    }
    let (these, those) = unpaired(these, those, &Resolved::new());
    let mut names = BTreeSet::new();
    for url in these.into_iter().chain(those) {
        if !is_literal(url) && parse_ip(url.host()).is_none() {
            names.insert(url.host().to_owned());
        }
    }
    names
}

/// Checks that two URL lists resolve to the same addresses. The error describes the difference, with etcd's message.
#[doc(hidden)]
pub fn compare(these: &[Url], those: &[Url], resolved: &Resolved) -> Result<(), String> {
    if these.len() != those.len() {
        return Err(format!("len({}) != len({})", quote_list(these), quote_list(those)));
    }
    let (these, those) = unpaired(these, those, resolved);
    if let Some(this) = these.first()
        && let Some(that) = those.first()
    {
        return Err(format!("{} != {}", describe(this, resolved)?, describe(that, resolved)?));
    }
    Ok(())
}

/// Formats `url` and the first address that it resolves to, for the error message of [`compare`].
fn describe(url: &Url, resolved: &Resolved) -> Result<String, String> {
    let text = url.to_string();
    let addresses =
        addresses_of(url, resolved).map_err(|why| format!("failed to resolve {text:?} ({why})"))?;
    let resolved_url = match addresses.first() {
        Some(address) => format!("{}://{address}", url.scheme().name()),
        None => text.clone(),
    };
    Ok(format!("{resolved_url:?}(resolved from {text:?})"))
}

/// Pairs up equivalent URLs of the two lists, and returns the URLs of each list that are left over. Identical addresses
/// are paired before those that only resolve to the same address.
fn unpaired<'a>(these: &'a [Url], those: &'a [Url], resolved: &Resolved) -> (Vec<&'a Url>, Vec<&'a Url>) {
    let mut these = Vec::from_iter(these);
    let mut those = Vec::from_iter(those);
    remove_pairs(&mut these, &mut those, |this, that| this.address() == that.address());
    remove_pairs(&mut these, &mut those, |this, that| share_address(this, that, resolved));
    (these, those)
}

/// Removes from both lists each pair of URLs that have the same scheme and satisfy `is_match`.
fn remove_pairs(these: &mut Vec<&Url>, those: &mut Vec<&Url>, is_match: impl Fn(&Url, &Url) -> bool) {
    these.retain(|this| {
        let counterpart =
            those.iter().position(|that| this.scheme() == that.scheme() && is_match(this, that));
        let Some(position) = counterpart else { return true };
        those.remove(position);
        false
    });
}

/// Whether two URLs resolve to at least one common address. A URL that fails to resolve matches nothing.
fn share_address(this: &Url, that: &Url, resolved: &Resolved) -> bool {
    let Ok(these) = addresses_of(this, resolved) else { return false };
    let Ok(those) = addresses_of(that, resolved) else { return false };
    these.iter().any(|address| those.contains(address))
}

/// Whether the URL's address is compared literally, without a DNS lookup. That holds for Unix sockets and `localhost`.
fn is_literal(url: &Url) -> bool {
    url.scheme().is_unix() || url.host() == "localhost"
}

/// Returns each `address:port` that `url` resolves to, in canonical form. Fails for an invalid port or a failed lookup.
fn addresses_of(url: &Url, resolved: &Resolved) -> Result<Vec<String>, String> {
    if is_literal(url) {
        return Ok(vec![url.address().into()]);
    }
    let port = parse_port(url.port())?;
    let hosts = match parse_ip(url.host()) {
        Some((address, Some(zone))) => vec![format!("{address}%{zone}")],
        Some((address, None)) => vec![address.to_string()],
        None => match resolved.get(url.host()) {
            Some(lookup) => lookup.clone()?,
            None => vec![url.host().into()],
        },
    };
    Ok(hosts.iter().map(|host| join_host_port(host, port)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn urls(text: &str) -> Vec<Url> {
        Url::parse_list(text).expect("valid URLs")
    }

    /// Compares with the results of etcd's `netutil.URLStringsEqual`, which `tests/go/names` recorded with the same DNS
    /// entries.
    #[test]
    fn url_list_comparison_matches_etcd() {
        let hosts = [
            ("four.test", "10.0.0.1"),
            ("FOUR.test", "10.0.0.1"),
            ("four.test.", "10.0.0.1"),
            ("six.test", "fd00::a"),
        ];
        let resolved = Resolved::from(hosts.map(|(name, address)| (name.into(), Ok(vec![address.into()]))));
        let lines = include_str!("../../tests/fixtures/equal.jsonl").lines();
        let cases: Vec<(String, Vec<String>)> =
            lines.map(|line| serde_json::from_str(line).unwrap()).collect();
        assert!(cases.len() > 25);
        for (this, equals) in &cases {
            for (that, _) in &cases {
                let verdict = compare(&urls(this), &urls(that), &resolved);
                assert_eq!(verdict.is_ok(), equals.contains(that), "{this} and {that}: {verdict:?}");
            }
        }
    }

    #[test]
    fn only_names_that_affect_the_comparison_are_resolved() {
        let names = |these, those| Vec::from_iter(names_to_resolve(&urls(these), &urls(those)));
        assert_eq!(names("http://a:1,http://b:1", "http://a:1,http://10.0.0.2:1"), ["b"]);
        assert!(names("http://a:1", "http://b:1,http://c:1").is_empty());
        assert!(names("http://localhost:1,unix://a:1", "http://[fe80::1%25eth0]:1,unix://b:1").is_empty());
    }

    #[test]
    fn name_matches_any_of_its_addresses_but_only_one_url() {
        let resolved = Resolved::from([
            ("both".into(), Ok(vec!["::1".into(), "10.0.0.1".into()])),
            ("new".into(), Err("lookup new: no such host".into())),
        ]);
        let compare = |these, those| compare(&urls(these), &urls(those), &resolved);
        assert_eq!(compare("http://both:1", "http://10.0.0.1:1"), Ok(()));
        assert_eq!(
            compare("http://both:1,http://10.0.0.1:1", "http://10.0.0.1:1,http://10.0.0.2:1").unwrap_err(),
            r#""http://[::1]:1"(resolved from "http://both:1") != "http://10.0.0.2:1"(resolved from "http://10.0.0.2:1")"#
        );
        assert_eq!(
            compare("http://10.0.0.1:1", "http://new:1").unwrap_err(),
            r#"failed to resolve "http://new:1" (lookup new: no such host)"#
        );
    }
}
