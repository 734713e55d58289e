//! Checks that a peer's certificate is valid for the IP address that its connection comes from, by etcd's rules. The
//! TLS acceptor runs this check after the handshake.
//!
//! The check never uses the last good answer for a name, because the address may have passed to another machine since.

use std::net::IpAddr;

use futures_util::{FutureExt as _, StreamExt as _, future::select_ok, stream};
use rustls::pki_types::CertificateDer;

use super::{certificates::certificate_hosts, resolver};
use crate::go::quote_list;

/// How many names of one certificate are looked up at the same time.
const LOOKUPS_MAX: usize = 16;

/// Checks that `certificate` is valid for `source`, the IP address of the peer that presented it. The
/// certificate must list that address, a name that the address resolves back to, or a name that resolves to the
/// address. A certificate without any addresses or names is always accepted.
pub(super) async fn check(certificate: &CertificateDer<'_>, source: IpAddr) -> Result<(), String> {
    let (addresses, names) = certificate_hosts(certificate);
    let names_no_host = addresses.is_empty() && names.is_empty();
    if addresses.contains(&source) || names_no_host {
        return Ok(());
    }
    if names.is_empty() {
        let addresses: Vec<String> = addresses.iter().map(IpAddr::to_string).collect();
        return Err(format!("x509: certificate is valid for {}, not {source}", addresses.join(", ")));
    }
    if covers_any(&names, &resolver::names_in_hosts_file(source).await) {
        return Ok(());
    }
    // Both at once, because many name servers are slow to answer reverse lookups, or never do.
    let found = select_ok([
        verify_by_forward_lookup(&names, source).boxed(),
        verify_by_reverse_lookup(&names, source).boxed(),
    ])
    .await;
    let failure = match found {
        Ok(_) => return Ok(()),
        Err(Some(why)) => format!(" ({why})"),
        Err(None) => String::new(),
    };
    Err(format!("tls: \"{source}\" does not match any of DNSNames {}{failure}", quote_list(&names)))
}

/// Succeeds if one of a certificate's DNS `names` resolves to `source`. The error holds the message of the last failed
/// lookup, if any failed.
async fn verify_by_forward_lookup(names: &[String], source: IpAddr) -> Result<(), Option<String>> {
    // With a name server down each lookup takes seconds, and the peer would not wait for one after another.
    let mut lookups = Vec::new();
    for name in names.iter().filter(|name| !name.starts_with("*.")) {
        lookups.push(resolver::resolve_host(name, 0));
    }
    let mut results = stream::iter(lookups).buffer_unordered(LOOKUPS_MAX);
    let mut failure = None;
    while let Some(result) = results.next().await {
        match result {
            Ok(found) if found.iter().any(|address| address.ip() == source) => return Ok(()),
            Ok(_) => {}
            Err(why) => failure = Some(why),
        }
    }
    Err(failure)
}

/// Succeeds if a reverse DNS lookup of `source` yields a host that one of a certificate's `names` matches. The error
/// holds a message if the lookup itself failed.
async fn verify_by_reverse_lookup(names: &[String], source: IpAddr) -> Result<(), Option<String>> {
    let found = resolver::names_in_dns(source).await?;
    if covers_any(names, &found) { Ok(()) } else { Err(None) }
}

/// Returns whether any of a certificate's DNS `names` matches any of `hosts`. A leading `*` stands for any number of
/// labels here, unlike in the verification of a server's name.
fn covers_any(names: &[String], hosts: &[String]) -> bool {
    names.iter().any(|name| hosts.iter().any(|host| covers(&name.to_lowercase(), &host.to_lowercase())))
}

/// Returns whether the DNS `name` matches `host`. Both must be in lower case.
fn covers(name: &str, host: &str) -> bool {
    match name.strip_prefix('*') {
        Some(suffix) if suffix.starts_with('.') => host.ends_with(suffix),
        _ => name == host,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn verdict(hosts: &[&str], source: &str) -> Result<(), String> {
        let hosts: Vec<String> = hosts.iter().map(ToString::to_string).collect();
        let made = rcgen::generate_simple_self_signed(hosts).expect("a certificate");
        check(made.cert.der(), source.parse().expect("an address")).await
    }

    #[tokio::test]
    async fn an_address_matches_in_any_form() {
        assert_eq!(verdict(&[], "10.0.0.1").await, Ok(()));
        assert_eq!(verdict(&["::ffff:10.0.0.1"], "10.0.0.1").await, Ok(()));
        assert_eq!(verdict(&["other.test", "FD00::A"], "fd00::a").await, Ok(()));
        assert_eq!(verdict(&["10.0.0.2", "localhost"], "127.0.0.1").await, Ok(()));
        let error = "x509: certificate is valid for 127.0.0.1, not ::1";
        assert_eq!(verdict(&["127.0.0.1"], "::1").await, Err(error.into()));
    }

    #[test]
    fn a_wildcard_covers_all_names_below_its_domain() {
        for (name, host, expected) in [
            ("*.a.test", "x.a.test", true),
            ("*.a.test", "y.x.A.test", true),
            ("*.a.test", "a.test", false),
            ("*.a.test", "xa.test", false),
            ("*a.test", "xa.test", false),
            ("x.*.test", "x.a.test", false),
            ("*", "x", false),
        ] {
            assert_eq!(covers_any(&[name.into()], &[host.into()]), expected, "{name} and {host}");
        }
    }
}
