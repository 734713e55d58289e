//! Enforces X.509 name constraints (RFC 5280, section 4.2.1.10) when `chain` verifies a certificate. A CA's constraints
//! restrict the alternative names of all certificates below it, but not their subjects.

use std::net::IpAddr;

use super::{
    certificate::Certificate,
    extensions::{Extensions, Names, Network, left_aligned},
    names::{is_domain, mailbox, uri_host},
};

/// The maximum number of comparisons between a name and a name constraint in one certificate chain. A chain that needs
/// more is rejected.
const COMPARISONS_MAX: usize = 250_000;

/// Checks the alternative names of each certificate in `chain` against the name constraints of all CAs above it.
/// `chain` starts with the leaf.
pub(super) fn check(chain: &[&Certificate]) -> Result<(), String> {
    let mut comparisons = 0_usize;
    for (at, ca) in chain.iter().enumerate() {
        let constraints = ca.extensions.permitted.count() + ca.extensions.excluded.count();
        if constraints > 0 {
            for below in chain[..at].iter() {
                comparisons =
                    comparisons.saturating_add(constraints.saturating_mul(below.extensions.names.count()));
                if comparisons > COMPARISONS_MAX {
                    return Err(format!(
                        "names and constraints need more than {COMPARISONS_MAX} comparisons"
                    ));
                }
                check_names(&below.extensions.names, &ca.extensions)?;
            }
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
        let is_name = |host: &String| {
            !host.is_empty()
                && !host.contains([':', '['])
                && host.parse::<IpAddr>().is_err()
                && is_domain(host)
        };
        let host = uri_host(uri).filter(is_name);
        let host =
            host.ok_or_else(|| format!("URI {uri:?} has no host name to match against constraints"))?;
        let covers = |subtree: &String, excludes| covers_domain(subtree, &host, excludes);
        check_name("URI", uri, &permitted.uris, &excluded.uris, covers)?;
    }
    for email in &names.emails {
        let (local, domain) = mailbox(email).ok_or_else(|| format!("cannot parse rfc822Name {email:?}"))?;
        let covers = |constraint: &String, excludes| match mailbox(constraint) {
            Some(only) => only.0 == local && only.1.eq_ignore_ascii_case(domain),
            None => covers_domain(constraint, domain, excludes),
        };
        check_name("email address", email, &permitted.emails, &excluded.emails, covers)?;
    }
    Ok(())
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
    let is_below =
        name.len().checked_sub(subtree.len()).and_then(|at| name.split_at_checked(at)).is_some_and(
            |(head, tail)| {
                let at_label = head.is_empty() || head.ends_with('.') || subtree.starts_with('.');
                at_label && tail.eq_ignore_ascii_case(subtree)
            },
        );
    let parents = subtree.split_once('.').zip(name.split_once('.'));
    let is_sibling = parents.is_some_and(|((_, a), (_, b))| a.eq_ignore_ascii_case(b));
    subtree.is_empty() || is_below || excludes && name.starts_with('*') && is_sibling
}

/// Returns whether `address` lies in `network`. IPv4, IPv6 and IPv4-mapped IPv6 addresses are three separate families
/// that never match each other.
fn contains(network: &Network, address: IpAddr) -> bool {
    let family = |address: IpAddr| (address.is_ipv4(), address.to_canonical().is_ipv4());
    let common_prefix = (left_aligned(network.address) ^ left_aligned(address)).leading_zeros();
    family(network.address) == family(address) && common_prefix >= network.prefix
}
