//! Name resolution for dialling, discovery and the check of peer certificates. It behaves like Go's resolver, and uses
//! the same error messages.
//!
//! The system resolver looks up the addresses of hosts. It has no call for SRV records or for all names of an address,
//! so `hickory-resolver` queries the servers in `/etc/resolv.conf` for those, or the server in
//! `KONTIKI_DNS=ADDRESS:PORT`.
//!
//! The whole process shares its [`Lookups`] of hosts and of addresses. Only [`resolve_for_dial`] and
//! [`resolve_host_for_dial`] may return an earlier answer, so no decision about identity may use them.

use std::{
    collections::VecDeque,
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr},
    sync::{Arc, LazyLock},
    time::Duration,
};

use dns_lookup::{AddrInfoHints, LookupErrorKind, SockType, getaddrinfo};
use hickory_resolver::{
    Hosts, NameServerPool, PoolContext, TlsConfig,
    config::{NameServerConfig, ResolverOpts},
    net::{
        NetError,
        runtime::TokioRuntimeProvider,
        xfer::{DnsHandle, FirstAnswer},
    },
    proto::{
        op::{DnsRequestOptions, Query},
        rr::{Name, RData, Record, RecordType, rdata::SRV},
    },
    system_conf::parse_resolv_conf,
};
use tokio::task::spawn_blocking;

use super::lookups::{LookupError, Lookups};
use crate::go::net::{parse_ip, parse_port, split_host_port};

/// The environment variable that names a DNS server to use instead of those in `/etc/resolv.conf`, for SRV and reverse
/// lookups.
const SERVER: &str = "KONTIKI_DNS";
const DNS_PORT: u16 = 53;
const NO_SUCH_HOST: &str = "no such host";

/// The lookups of the addresses of hosts. Each address has port 0, and keeps its IPv6 zone.
static HOSTS: LazyLock<Lookups<Vec<SocketAddr>>> = LazyLock::new(Lookups::default);

/// The reverse lookups in DNS, by IP address.
static POINTERS: LazyLock<Lookups<Vec<String>>> = LazyLock::new(Lookups::default);

/// Resolves `host:port` to at least one socket address. An empty host gives the unspecified address, which means this
/// machine.
pub(crate) async fn resolve(host_port: &str) -> Result<Vec<SocketAddr>, String> {
    let (host, port) = parse_host_port(host_port)?;
    resolve_host(host, port).await
}

/// Like [`resolve`], but returns the host's last known addresses while the name servers fail or are slow.
pub(crate) async fn resolve_for_dial(host_port: &str) -> Result<Vec<SocketAddr>, String> {
    let (host, port) = parse_host_port(host_port)?;
    resolve_host_for_dial(host, port).await
}

/// Resolves `host`, a DNS name or an IP address in any notation, to at least one socket address with `port`.
pub(crate) async fn resolve_host(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    if let Some(address) = literal_address(host) {
        return Ok(vec![(address, port).into()]);
    }
    with_port(look_up(host).await, host, port)
}

/// Looks up the DNS name `host`, and returns its addresses with port 0.
pub(crate) async fn look_up(host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    HOSTS.current(host, query_system(host.to_owned())).await
}

/// Like [`resolve_host`], but returns the host's last known addresses while the name servers fail or are slow.
pub(crate) async fn resolve_host_for_dial(host: &str, port: u16) -> Result<Vec<SocketAddr>, String> {
    if let Some(address) = literal_address(host) {
        return Ok(vec![(address, port).into()]);
    }
    let found = HOSTS.for_dial(host, query_system(host.to_owned())).await;
    with_port(found, host, port)
}

fn parse_host_port(host_port: &str) -> Result<(&str, u16), String> {
    let (host, port) = split_host_port(host_port)?;
    let host = if host.is_empty() { "0.0.0.0" } else { host };
    Ok((host, parse_port(port)?))
}

/// Returns `host` as an IP address, unless it needs a lookup.
fn literal_address(host: &str) -> Option<IpAddr> {
    match parse_ip(host)? {
        // Only a link-local address needs its zone. The system knows the interface's number.
        (IpAddr::V6(address), Some(_)) if address.is_unicast_link_local() => None,
        (address, _) => Some(address),
    }
}

/// Sets `port` in each address that was `found` for `host`, or words the error as Go does.
fn with_port(
    found: Result<Vec<SocketAddr>, LookupError>,
    host: &str,
    port: u16,
) -> Result<Vec<SocketAddr>, String> {
    let mut addresses = found.map_err(|error| format!("lookup {host}: {error}"))?;
    for address in &mut addresses {
        address.set_port(port);
    }
    Ok(addresses)
}

async fn query_system(host: String) -> Result<Vec<SocketAddr>, LookupError> {
    let found = spawn_blocking(move || system_lookup(&host)).await;
    found.map_err(|error| LookupError::Failed(error.to_string()))?
}

fn system_lookup(host: &str) -> Result<Vec<SocketAddr>, LookupError> {
    // The C library does not find a name with a final dot in the hosts file.
    if let Ok(name) = Name::from_ascii(host)
        && name.is_fqdn()
    {
        let listed = [RecordType::A, RecordType::AAAA].map(|kind| in_hosts_file(name.clone(), kind)).concat();
        if !listed.is_empty() {
            let addresses = listed.iter().filter_map(|record| record.data.ip_addr());
            return Ok(addresses.map(|address| SocketAddr::new(address, 0)).collect());
        }
    }

    // Without a socket type, each address would be listed once for each type.
    let hints = AddrInfoHints { socktype: SockType::Stream.into(), ..AddrInfoHints::default() };
    let mut found: Vec<SocketAddr> = match getaddrinfo(Some(host), None, Some(hints)) {
        Ok(found) => found.flatten().map(|info| info.sockaddr).collect(),
        // The default URLs have this name, and a bare root directory has no hosts file.
        Err(_) if host.eq_ignore_ascii_case("localhost") => vec![(Ipv4Addr::LOCALHOST, 0).into()],
        Err(error) if matches!(error.kind(), LookupErrorKind::NoName | LookupErrorKind::NoData) => {
            return Err(LookupError::NoSuchHost);
        }
        Err(error) => {
            let text = io::Error::from(error).to_string().to_lowercase();
            let why = text.trim_start_matches("failed to lookup address information: ");
            return Err(LookupError::Failed(why.into()));
        }
    };
    for address in &mut found {
        address.set_ip(address.ip().to_canonical());
    }
    Ok(found)
}

fn in_hosts_file(name: Name, kind: RecordType) -> Vec<Record> {
    let listed = Hosts::from_system().unwrap_or_default().lookup_static_host(&Query::query(name, kind));
    listed.map(|listed| listed.answers().to_vec()).unwrap_or_default()
}

/// Returns the host names that `/etc/hosts` lists for `address`, including aliases.
pub(crate) async fn names_in_hosts_file(address: IpAddr) -> Vec<String> {
    let listed = spawn_blocking(move || in_hosts_file(address.into(), RecordType::PTR)).await;
    ptr_names(listed.unwrap_or_default())
}

/// Returns the host names of `address` from a reverse DNS lookup.
pub(crate) async fn names_in_dns(address: IpAddr) -> Result<Vec<String>, String> {
    let name = Name::from(address).to_ascii();
    let found = POINTERS.current(&name, query_ptr_records(name.clone())).await;
    found.map_err(|error| error.to_string())
}

async fn query_ptr_records(name: String) -> Result<Vec<String>, LookupError> {
    // The kind of error does not matter here, because nothing uses the last good answer of a reverse lookup.
    let dns = Dns::of_system().map_err(LookupError::Failed)?;
    let records = dns.lookup(&name, RecordType::PTR).await.map_err(LookupError::Failed)?;
    Ok(ptr_names(records))
}

fn ptr_names(records: Vec<Record>) -> Vec<String> {
    let mut names = Vec::new();
    for record in records {
        if let RData::PTR(pointer) = record.data {
            names.push(host_name(&pointer.0));
        }
    }
    names
}

/// Looks up the SRV records of `name` in DNS. Fails if there are none.
pub(crate) async fn look_up_srv(name: &str) -> Result<Vec<SRV>, String> {
    let records = Dns::of_system()?.lookup(name, RecordType::SRV).await?;
    let mut services = Vec::new();
    for record in records {
        if let RData::SRV(service) = record.data {
            services.push(service);
        }
    }
    Ok(services)
}

/// Returns a DNS name as a string without its trailing dot.
pub(crate) fn host_name(name: &Name) -> String {
    name.to_ascii().trim_end_matches('.').into()
}

/// A DNS client with the name servers, search list and options from `resolv.conf`.
///
/// Each query uses a hickory `NameServerPool` with a single server. hickory's `Resolver` would answer for 127.0.0.0/8
/// without sending a query, and would spend the whole timeout on servers that are down.
struct Dns {
    servers: VecDeque<SocketAddr>,
    search: Vec<Name>,
    options: ResolverOpts,
}

impl Dns {
    fn of_system() -> Result<Self, String> {
        #[allow(clippy::disallowed_methods, reason = "the system's file, and no member's")]
        let file = std::fs::read("/etc/resolv.conf").unwrap_or_default();
        let mut dns = Self::parse(&String::from_utf8_lossy(&file))?;
        if let Ok(server) = std::env::var(SERVER) {
            let Ok(address) = server.parse::<SocketAddr>() else {
                return Err(format!(
                    "invalid {SERVER}={server:?}: expected the ADDRESS:PORT of a DNS server"
                ));
            };
            dns.servers = VecDeque::from([address]);
        }
        Ok(dns)
    }

    /// Parses the contents of `resolv.conf`, skipping malformed parts. If no name server is listed, localhost is used.
    fn parse(file: &str) -> Result<Self, String> {
        let file = file.lines().map(without_malformed_domains).collect::<Vec<_>>().join("\n");
        let local = format!("nameserver {}\nnameserver {}", Ipv4Addr::LOCALHOST, Ipv6Addr::LOCALHOST);
        let parsed = parse_resolv_conf(&file).or_else(|_| parse_resolv_conf(format!("{file}\n{local}")));
        let (config, mut options) = parsed.map_err(|error| format!("invalid /etc/resolv.conf: {error}"))?;
        options.timeout = options.timeout.max(Duration::from_secs(1));
        options.attempts = options.attempts.max(1);
        let (own_domain, mut search, servers) = config.into_parts();
        if search.is_empty() {
            search.extend(own_domain);
        }
        search.retain(|domain| !domain.is_root());
        let servers = servers.iter().map(|server| SocketAddr::new(server.ip, DNS_PORT)).collect();
        Ok(Self { servers, search, options })
    }

    /// Returns the fully qualified names to try for `name`, applying the search list in the order that `resolv.conf(5)`
    /// specifies.
    fn candidates(&self, mut name: Name) -> Vec<Name> {
        if name.is_fqdn() {
            return vec![name];
        }
        let mut names: Vec<Name> =
            self.search.iter().filter_map(|domain| name.clone().append_domain(domain).ok()).collect();
        let has_enough_dots = usize::from(name.num_labels()) > self.options.ndots;
        name.set_fqdn(true);
        if has_enough_dots {
            names.insert(0, name);
        } else {
            names.push(name);
        }
        names
    }

    /// Looks up the records of type `kind` for `name`, trying each expansion from the search list in turn. Returns the
    /// records of the first expansion that has any.
    async fn lookup(mut self, name: &str, kind: RecordType) -> Result<Vec<Record>, String> {
        let mut failure = format!("lookup {name}: {NO_SUCH_HOST}");
        let Ok(parsed) = Name::from_str_relaxed(name) else { return Err(failure) };
        for candidate in self.candidates(parsed) {
            for _ in 0..self.options.attempts * self.servers.len() {
                let server = self.servers[0];
                let response = self.query_server(server, Query::query(candidate.clone(), kind)).await;
                let why = match &response {
                    Ok(records) if !records.is_empty() => return Ok(records.clone()),
                    Ok(_) => NO_SUCH_HOST.into(),
                    Err(NetError::Timeout) => "i/o timeout".into(),
                    Err(NetError::Dns(_)) => "server misbehaving".into(),
                    Err(error) => error.to_string(),
                };
                failure = format!("lookup {name} on {server}: {why}");
                if response.is_ok() {
                    break;
                }
                // Try the next server. The next candidate then starts with the one that responded.
                self.servers.rotate_left(1);
            }
        }
        Err(failure)
    }

    /// Sends `query` to one name server, falling back to TCP if the response is too long for UDP. Returns no records if
    /// the name does not exist.
    async fn query_server(&self, server: SocketAddr, query: Query) -> Result<Vec<Record>, NetError> {
        let mut config = NameServerConfig::udp_and_tcp(server.ip());
        for connection in &mut config.connections {
            connection.port = server.port();
        }
        let context = Arc::new(PoolContext::new(self.options.clone(), TlsConfig::new()?));
        let pool = NameServerPool::from_config([config], context, TokioRuntimeProvider::new());
        let kind = query.query_type();
        let mut options = DnsRequestOptions::default();
        options.use_edns = self.options.edns0;
        match pool.lookup(query, options).first_answer().await {
            Ok(response) => {
                let answers = response.into_message().answers.into_iter();
                Ok(answers.filter(|record| record.record_type() == kind).collect())
            }
            Err(error) if error.is_no_records_found() => Ok(Vec::new()),
            Err(error) => Err(error),
        }
    }
}

/// Removes malformed domains from a `search` or `domain` line of `resolv.conf`, because hickory would reject the whole
/// file for them.
fn without_malformed_domains(line: &str) -> String {
    let lists_domains = matches!(line.split_whitespace().next(), Some("search" | "domain"));
    let words = line.split_whitespace().filter(|word| !lists_domains || Name::from_str_relaxed(word).is_ok());
    words.collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use support::dns;

    use super::*;

    fn candidates(file: &str, name: &str) -> Vec<String> {
        let dns = Dns::parse(file).expect("any text will do");
        dns.candidates(name.parse().expect("a name")).iter().map(Name::to_ascii).collect()
    }

    #[test]
    fn the_search_list_comes_first_for_names_with_few_dots() {
        let pod = "nameserver 10.0.0.1\nsearch a.local local\noptions ndots:2";
        assert_eq!(candidates(pod, "x.y"), ["x.y.a.local.", "x.y.local.", "x.y."]);
        assert_eq!(candidates(pod, "x.y.z"), ["x.y.z.", "x.y.z.a.local.", "x.y.z.local."]);
        assert_eq!(candidates(pod, "x."), ["x."]);
        assert_eq!(candidates("search a\ndomain b", "x"), ["x.b.", "x."]);
    }

    #[test]
    fn what_is_malformed_in_resolv_conf_is_skipped() {
        let odd =
            "; note\nnameserver nobody\nsearch . a..b good\nlookup file\noptions new timeout:0 attempts:0";
        assert_eq!(candidates(odd, "x"), ["x.good.", "x."]);
        for file in [odd, ""] {
            let dns = Dns::parse(file).unwrap();
            assert_eq!(
                Vec::from_iter(dns.servers.iter().map(ToString::to_string)),
                ["127.0.0.1:53", "[::1]:53"]
            );
            assert!(dns.options.attempts > 0 && !dns.options.timeout.is_zero());
        }
    }

    #[tokio::test]
    async fn lookup_skips_silent_server_and_uses_tcp_for_long_response() {
        let name = "_etcd._tcp.svc.local";
        let server = dns::serve((1..=100).map(|port| (name, "host.local", port)).collect()).await;
        let silent = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let dns = || {
            let mut dns = Dns::parse("search other local\noptions ndots:5").unwrap();
            dns.servers = [silent.local_addr().unwrap(), server.parse().unwrap()].into();
            // On a busy machine the other server may need several attempts.
            dns.options.timeout = Duration::from_millis(200);
            dns.options.attempts = 50;
            dns
        };
        assert_eq!(dns().lookup("_etcd._tcp.svc", RecordType::SRV).await.unwrap().len(), 100);
        let rooted = dns().lookup("_etcd._tcp.svc.", RecordType::SRV).await;
        assert_eq!(rooted.unwrap_err(), format!("lookup _etcd._tcp.svc. on {server}: no such host"));
    }

    #[tokio::test]
    async fn addresses_are_read_in_all_their_spellings() {
        for (address, expected) in [
            ("[0:0:0:0:0:0:0:1]:02379", Ok("[::1]:2379")),
            ("[::FFFF:7F00:1]:1", Ok("127.0.0.1:1")),
            ("[::1%lo]:1", Ok("[::1]:1")),
            ("[fe80::1%lo]:1", Ok("[fe80::1%1]:1")),
            ("localhost.:", Ok("127.0.0.1:0")),
            (":1", Ok("0.0.0.0:1")),
            ("a", Err("address a: missing port in address")),
            ("::1:1", Err("address ::1:1: too many colons in address")),
            ("a:99999", Err("address 99999: invalid port")),
            ("a:1/x", Err("lookup tcp/1/x: unknown port")),
        ] {
            let found = resolve(address).await.map(|found| found[0].to_string());
            assert_eq!(found.as_deref().map_err(String::as_str), expected, "{address}");
        }
    }
}
