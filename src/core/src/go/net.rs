//! Parses hosts, ports and IP addresses like Go's `net` package, with the same error messages, so that Kontiki accepts
//! the addresses that etcd accepts.

use std::net::{IpAddr, Ipv6Addr};

/// Splits `host:port` or `[host]:port`, as `net.SplitHostPort` does. Either part may be empty.
#[doc(hidden)]
pub fn split_host_port(address: &str) -> Result<(&str, &str), String> {
    let refused = |why| Err(format!("address {address}: {why}"));
    let Some((before, port)) = address.rsplit_once(':') else { return refused(MISSING_PORT) };
    let host = match address.strip_prefix('[').map(|rest| rest.split_once(']')) {
        None if before.contains(':') => return refused(TOO_MANY_COLONS),
        None => before,
        Some(None) => return refused("missing ']' in address"),
        Some(Some((host, after))) => match after.strip_prefix(':') {
            Some(rest) if rest == port => host,
            Some(_) => return refused(TOO_MANY_COLONS),
            None => return refused(MISSING_PORT),
        },
    };
    match ['[', ']'].into_iter().find(|bracket| host.contains(*bracket) || port.contains(*bracket)) {
        Some('[') => refused("unexpected '[' in address"),
        Some(_) => refused("unexpected ']' in address"),
        None => Ok((host, port)),
    }
}

const MISSING_PORT: &str = "missing port in address";
const TOO_MANY_COLONS: &str = "too many colons in address";

/// Writes `host:port`, with brackets around an IPv6 address.
#[doc(hidden)]
pub fn join_host_port(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

/// Parses a port number, with Go's error messages. An empty string means port 0.
#[doc(hidden)]
pub fn parse_port(port: &str) -> Result<u16, String> {
    match port.parse() {
        Ok(number) => Ok(number),
        Err(_) if port.is_empty() => Ok(0),
        Err(_) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            Err(format!("address {port}: invalid port"))
        }
        Err(_) => Err(format!("lookup tcp/{port}: unknown port")),
    }
}

/// Parses an IP address, and returns it with its IPv6 zone, if any (`eth0` in `fe80::1%eth0`). An IPv4-mapped IPv6
/// address is converted to IPv4.
#[doc(hidden)]
pub fn parse_ip(host: &str) -> Option<(IpAddr, Option<&str>)> {
    match host.split_once('%') {
        None => Some((host.parse::<IpAddr>().ok()?.to_canonical(), None)),
        Some((_, "")) => None,
        Some((address, zone)) => Some((address.parse::<Ipv6Addr>().ok()?.to_canonical(), Some(zone))),
    }
}
