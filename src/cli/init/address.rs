//! Parses a member's name and address, as `kontiki init` takes them: `NAME=HOST[:CLIENT_PORT[:PEER_PORT]][,HOST…]`.

use std::{fmt, net::IpAddr};

use crate::{cli::fail::Failure, go};

const CLIENT_PORT: u16 = 2379;

/// The maximum length of a common name in a certificate.
const NAME_BYTES_MAX: usize = 64;

/// An IP address or a DNS name. `Display` gives it as a URL has it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    Address(IpAddr),
    Name(String),
}

impl Host {
    fn parse(text: &str) -> Option<Self> {
        let bare = text.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(text);
        if let Ok(address) = bare.parse::<IpAddr>() {
            let is_reachable = !address.is_unspecified() && !address.is_multicast();
            return if is_reachable { Some(Self::Address(address.to_canonical())) } else { None };
        }
        let name = text.strip_suffix('.').unwrap_or(text).to_ascii_lowercase();
        // Such a name is a mistyped address.
        let ends_with_number = name.rsplit('.').next()?.bytes().all(|byte| byte.is_ascii_digit());
        if name.split('.').all(is_label) && !ends_with_number { Some(Self::Name(name)) } else { None }
    }

    pub fn is_loopback(&self) -> bool {
        match self {
            Self::Address(address) => address.is_loopback(),
            Self::Name(name) => name == "localhost",
        }
    }
}

fn is_label(label: &str) -> bool {
    (1..64).contains(&label.len())
        && label.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Self::Address(address) => write!(f, "{address}"),
            Self::Name(name) => f.write_str(name),
        }
    }
}

/// A member as the operator has described it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberAddress {
    pub name: String,
    /// The host of the member's URLs.
    pub host: Host,
    pub client_port: u16,
    pub peer_port: u16,
    /// The further hosts that its certificates name.
    pub other_hosts: Vec<Host>,
}

impl MemberAddress {
    pub fn parse(text: &str) -> Result<Self, Failure> {
        let (name, addresses) = text.split_once('=').ok_or_else(|| not_a_member(text))?;
        check_name(name, "._-")?;
        Self::parse_addresses(name, addresses).ok_or_else(|| not_a_member(text))
    }

    fn parse_addresses(name: &str, addresses: &str) -> Option<Self> {
        let mut addresses = addresses.split(',');
        let (host, ports) = split_ports(addresses.next()?)?;
        let (client_port, peer_port) = match ports[..] {
            [] => (CLIENT_PORT, CLIENT_PORT + 1),
            [client] => (client, client.checked_add(1)?),
            [client, peer] => (client, peer),
            _ => return None,
        };
        let other_hosts = addresses.map(Host::parse).collect::<Option<_>>()?;
        Some(Self { name: name.to_owned(), host, client_port, peer_port, other_hosts })
    }

    pub fn client_url(&self) -> String {
        format!("https://{}:{}", self.host, self.client_port)
    }

    pub fn peer_url(&self) -> String {
        format!("https://{}:{}", self.host, self.peer_port)
    }

    /// Returns the URL at which the member listens on `port`. etcd listens only on addresses, and not on names.
    pub fn listen_url(&self, port: u16) -> String {
        match &self.host {
            Host::Name(_) if !self.host.is_loopback() => format!("https://0.0.0.0:{port}"),
            host => format!("https://{host}:{port}"),
        }
    }

    /// Returns the hosts that the member's certificates name.
    pub fn hosts(&self) -> Vec<Host> {
        let mut hosts = vec![self.host.clone()];
        hosts.extend(self.other_hosts.iter().cloned());
        // A peer must connect from an address in its certificate, and connections on loopback come from this one.
        let source = Host::Address(IpAddr::from([127, 0, 0, 1]));
        if self.host.is_loopback() && !hosts.contains(&source) {
            hosts.push(source);
        }
        hosts
    }
}

fn not_a_member(text: &str) -> Failure {
    Failure::args(format!(
        "{} is not a member: write NAME=HOST with an IP address or a DNS name, such as m1=10.0.0.1 or \
         m1=db1.example.com:2379:2380",
        go::quote(text.as_bytes())
    ))
}

/// Parses a host and the ports that follow it, each after a colon.
fn split_ports(text: &str) -> Option<(Host, Vec<u16>)> {
    if let Some(host) = Host::parse(text) {
        return Some((host, Vec::new()));
    }
    let host_end = if text.starts_with('[') { text.find(']')? + 1 } else { text.find(':')? };
    let (host, rest) = text.split_at(host_end);
    let mut ports = Vec::new();
    for port in rest.strip_prefix(':')?.split(':') {
        match port.parse::<u16>() {
            Ok(0) | Err(_) => return None,
            Ok(port) => ports.push(port),
        }
    }
    Some((Host::parse(host)?, ports))
}

/// Checks the name of a member or a user, which also names its folder. It may have the characters of `punctuation`.
pub fn check_name(name: &str, punctuation: &str) -> Result<(), Failure> {
    let has_valid_letters =
        name.chars().all(|letter| letter.is_ascii_alphanumeric() || punctuation.contains(letter));
    let begins_well = name.starts_with(|letter: char| letter.is_ascii_alphanumeric());
    if begins_well && name.len() <= NAME_BYTES_MAX && has_valid_letters {
        return Ok(());
    }
    Err(Failure::args(format!(
        "{} can't be a name here. A name begins with a letter or a digit, and has at most {NAME_BYTES_MAX} of \
         A-Z, a-z, 0-9 and {punctuation:?}",
        go::quote(name.as_bytes())
    )))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_has_a_host_optional_ports_and_further_hosts() {
        let described = |text| {
            let member = MemberAddress::parse(text).unwrap();
            let hosts: Vec<String> = member.hosts().iter().map(Host::to_string).collect();
            format!("{} {} {}", member.client_url(), member.listen_url(member.peer_port), hosts.join(","))
        };
        assert_eq!(described("a=10.0.0.1"), "https://10.0.0.1:2379 https://10.0.0.1:2380 10.0.0.1");
        assert_eq!(described("a=DB.x.:5,10.0.0.1"), "https://db.x:5 https://0.0.0.0:6 db.x,10.0.0.1");
        assert_eq!(described("a=fd00::1"), "https://[fd00::1]:2379 https://[fd00::1]:2380 [fd00::1]");
        assert_eq!(described("a=[::1]:5:9"), "https://[::1]:5 https://[::1]:9 [::1],127.0.0.1");
        assert_eq!(described("a=localhost:5"), "https://localhost:5 https://localhost:6 localhost,127.0.0.1");
    }

    #[test]
    fn mistyped_member_is_refused() {
        let texts = "a a= =h ../a=h -a=h a=0.0.0.0 a=10.0.0.256 a=10.0.1 a=https://h:2380 a=h: a=h:0 a=h:65535 a=h:1:2:3 \
                     a=h,b=i a=h, a=*.h a=fe80::1%eth0 a=bücher";
        for text in texts.split_whitespace() {
            assert!(MemberAddress::parse(text).is_err(), "{text}");
        }
    }
}
