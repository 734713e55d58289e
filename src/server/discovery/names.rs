//! Turns the targets of SRV records into the `name=url` pairs of `--initial-cluster`, for `--discovery-srv`.
//!
//! SRV records give the members' addresses but not their names. A member recognizes its own record by its address, and
//! uses numbers as the names of the others.

use std::net::SocketAddr;

use crate::membership::urls::{Scheme, Url};

/// The target of an SRV record for the peer service, with the addresses that it resolves to.
#[derive(Clone, Debug)]
pub(super) struct Peer {
    /// The target of the SRV record, as `host:port`.
    pub(super) host: String,
    pub(super) addresses: Vec<SocketAddr>,
}

/// One of this member's advertised peer URLs, with the addresses that it resolves to.
#[derive(Clone, Debug)]
pub(super) struct OwnUrl {
    pub(super) url: Url,
    pub(super) addresses: Vec<SocketAddr>,
}

/// Returns a `name=url` pair for each SRV target in `peers`. A target that shares an address with `own` gets `name`,
/// and the others are numbered.
///
/// This member's record is skipped if its scheme differs from the advertised one. That mismatch is returned as an
/// error, in etcd's words, only if no pair is left.
pub(super) fn members(
    service: &str,
    scheme: Scheme,
    peers: &[Peer],
    name: &str,
    own: &[OwnUrl],
) -> Result<Vec<String>, String> {
    let protocol = if scheme.is_tls() { "https" } else { "http" };
    let mut found = Vec::new();
    let mut others = 0;
    let mut mismatch = String::new();
    for peer in peers {
        let url = format!("{protocol}://{}", peer.host);
        let matching =
            own.iter().find(|own| own.addresses.iter().any(|address| peer.addresses.contains(address)));
        match matching {
            Some(own) if own.url.scheme() == scheme => found.push(format!("{name}={url}")),
            Some(own) => {
                mismatch = format!(
                    "bootstrap at {url} from DNS for {service} has scheme mismatch with expected peer {}",
                    own.url
                );
            }
            None => {
                found.push(format!("{others}={url}"));
                others += 1;
            }
        }
    }
    if found.is_empty() { Err(mismatch) } else { Ok(found) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(text: &str) -> Vec<SocketAddr> {
        vec![text.parse().expect("an address")]
    }

    fn named(scheme: Scheme, peers: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let own = OwnUrl {
            url: Url::parse("http://b.example.com:2380").expect("a URL"),
            addresses: addresses("10.0.0.2:2380"),
        };
        let peer = |(host, at): &(&str, &str)| Peer { host: (*host).into(), addresses: addresses(at) };
        let peers: Vec<Peer> = peers.iter().map(peer).collect();
        members("etcd-server", scheme, &peers, "me", &[own])
    }

    #[test]
    fn a_member_finds_itself_by_its_address() {
        let peers = [("a:2380", "10.0.0.1:2380"), ("10.0.0.2:2380", "10.0.0.2:2380"), ("c:1", "10.0.0.2:1")];
        let found = named(Scheme::Http, &peers).expect("all are good");
        assert_eq!(found, ["0=http://a:2380", "me=http://10.0.0.2:2380", "1=http://c:1"]);
    }

    #[test]
    fn own_srv_record_with_another_scheme_is_skipped() {
        let peers = [("a:2380", "10.0.0.1:2380"), ("b:2380", "10.0.0.2:2380")];
        assert_eq!(named(Scheme::Https, &peers), Ok(vec!["0=https://a:2380".into()]));
        let error = "bootstrap at https://b:2380 from DNS for etcd-server has scheme mismatch with expected peer \
                     http://b.example.com:2380";
        assert_eq!(named(Scheme::Https, &peers[1..]), Err(error.into()));
    }
}
