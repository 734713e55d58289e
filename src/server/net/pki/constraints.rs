//! Enforces X.509 name constraints (RFC 5280, section 4.2.1.10) when `chain` verifies a certificate. A CA's constraints
//! restrict the alternative names of all certificates below it, but not their subjects.

use std::net::IpAddr;

use super::{
    certificate::Certificate,
    extensions::{Extensions, Names, Network, left_aligned},
    names::{is_domain, parse_mailbox, uri_host},
};

/// The maximum number of comparisons between a name and a name constraint in one certificate chain. A chain that needs
/// more is rejected.
const COMPARISONS_MAX: usize = 250_000;

/// Checks the alternative names of each certificate in `chain` against the name constraints of all CAs above it.
/// `chain` starts with the leaf.
pub(super) fn check(chain: &[&Certificate]) -> Result<(), String> {
    let mut comparisons = 0_usize;
    for (position, ca) in chain.iter().enumerate() {
        let constraints = ca.extensions.permitted.count() + ca.extensions.excluded.count();
        if constraints == 0 {
            continue;
        }
        for below in &chain[..position] {
            let names = &below.extensions.names;
            comparisons = comparisons.saturating_add(constraints.saturating_mul(names.count()));
            if comparisons > COMPARISONS_MAX {
                return Err(format!("names and constraints need more than {COMPARISONS_MAX} comparisons"));
            }
            check_names(names, &ca.extensions)?;
        }
    }
    Ok(())
}

fn check_names(names: &Names<IpAddr>, ca: &Extensions) -> Result<(), String> {
    let Extensions { permitted, excluded, .. } = ca;
    for address in &names.addresses {
        let covers = |network: &Network, _| contains(network, *address);
        check_name("IP address", &address.to_string(), &permitted.addresses, &excluded.addresses, covers)?;
    }
    for name in &names.dns {
        if !is_domain(name) {
            return Err(format!("cannot parse dnsName {name:?}"));
        }
        let covers = |subtree: &String, excludes| covers_domain(subtree, name, excludes);
        check_name("DNS name", name, &permitted.dns, &excluded.dns, covers)?;
    }
    for uri in &names.uris {
        let host = match uri_host(uri) {
            Some(host) if is_dns_host(&host) => host,
            _ => return Err(format!("URI {uri:?} has no host name to match against constraints")),
        };
        let covers = |subtree: &String, excludes| covers_domain(subtree, &host, excludes);
        check_name("URI", uri, &permitted.uris, &excluded.uris, covers)?;
    }
    for email in &names.emails {
        let (local, domain) =
            parse_mailbox(email).ok_or_else(|| format!("cannot parse rfc822Name {email:?}"))?;
        let covers = |constraint: &String, excludes| match parse_mailbox(constraint) {
            Some((only_local, only_domain)) => {
                only_local == local && only_domain.eq_ignore_ascii_case(domain)
            }
            None => covers_domain(constraint, domain, excludes),
        };
        check_name("email address", email, &permitted.emails, &excluded.emails, covers)?;
    }
    Ok(())
}

/// Returns whether the host of a URI is a DNS name, and not empty or an IP address.
fn is_dns_host(host: &str) -> bool {
    let is_address = host.contains([':', '[']) || host.parse::<IpAddr>().is_ok();
    !host.is_empty() && !is_address && is_domain(host)
}

/// Checks one name against a CA's permitted and excluded subtrees. `covers` reports whether a constraint matches the
/// name; its second argument is `true` for an excluded subtree.
fn check_name<C>(
    kind: &str,
    name: &str,
    permitted: &[C],
    excluded: &[C],
    covers: impl Fn(&C, bool) -> bool,
) -> Result<(), String> {
    if !permitted.is_empty() && !permitted.iter().any(|constraint| covers(constraint, false)) {
        return Err(format!("{kind} {name:?} is not permitted by any constraint"));
    }
    if excluded.iter().any(|constraint| covers(constraint, true)) {
        return Err(format!("{kind} {name:?} is excluded by a constraint"));
    }
    Ok(())
}

/// Returns whether the DNS name constraint `subtree` matches `name`. `a.b` matches itself and its subdomains, and
/// `.a.b` only its subdomains. If `excludes` is set, a wildcard name matches if any name that it stands for does.
fn covers_domain(subtree: &str, name: &str, excludes: bool) -> bool {
    if subtree.is_empty() || is_in_subtree(subtree, name) {
        return true;
    }
    excludes && name.starts_with('*') && have_same_parent(subtree, name)
}

/// Returns whether `name` ends with `subtree` at the start of a label, ignoring case.
fn is_in_subtree(subtree: &str, name: &str) -> bool {
    let Some(head_bytes) = name.len().checked_sub(subtree.len()) else { return false };
    let Some((head, tail)) = name.split_at_checked(head_bytes) else { return false };
    let at_label = head.is_empty() || head.ends_with('.') || subtree.starts_with('.');
    at_label && tail.eq_ignore_ascii_case(subtree)
}

/// Returns whether two DNS names are equal after their first labels, ignoring case.
fn have_same_parent(one: &str, other: &str) -> bool {
    let Some((_, one_parent)) = one.split_once('.') else { return false };
    let Some((_, other_parent)) = other.split_once('.') else { return false };
    one_parent.eq_ignore_ascii_case(other_parent)
}

/// Returns whether `address` lies in `network`. IPv4, IPv6 and IPv4-mapped IPv6 addresses are three separate families
/// that never match each other.
fn contains(network: &Network, address: IpAddr) -> bool {
    let is_same_family = network.address.is_ipv4() == address.is_ipv4()
        && network.address.to_canonical().is_ipv4() == address.to_canonical().is_ipv4();
    let common_prefix = (left_aligned(network.address) ^ left_aligned(address)).leading_zeros();
    is_same_family && common_prefix >= network.prefix
}
