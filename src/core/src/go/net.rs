//! Parses hosts, ports and IP addresses like Go's `net` package, with the same error messages, so that Kontiki accepts
//! the addresses that etcd accepts.

use std::net::{IpAddr, Ipv6Addr};

/// Splits `host:port` or `[host]:port`, as `net.SplitHostPort` does. Either part may be empty.
#[doc(hidden)]
pub fn split_host_port(address: &str) -> Result<(&str, &str), String> {
    split_address(address).map_err(|why| format!("address {address}: {why}"))
}

/// Splits an address into its host and port. The error is Go's reason, without the address.
fn split_address(address: &str) -> Result<(&str, &str), &'static str> {
    let (before_port, port) = address.rsplit_once(':').ok_or(MISSING_PORT)?;
    let host = if let Some(bracketed) = address.strip_prefix('[') {
        let (host, after_host) = bracketed.split_once(']').ok_or("missing ']' in address")?;
        let after_colon = after_host.strip_prefix(':').ok_or(MISSING_PORT)?;
        if after_colon != port {
            return Err(TOO_MANY_COLONS);
        }
        host
    } else if before_port.contains(':') {
        return Err(TOO_MANY_COLONS);
    } else {
        before_port
    };

    if host.contains('[') || port.contains('[') {
        return Err("unexpected '[' in address");
    }
    if host.contains(']') || port.contains(']') {
        return Err("unexpected ']' in address");
    }
    Ok((host, port))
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
        None => {
            let address: IpAddr = host.parse().ok()?;
            Some((address.to_canonical(), None))
        }
        Some((_, "")) => None,
        Some((address, zone)) => {
            let address: Ipv6Addr = address.parse().ok()?;
            Some((address.to_canonical(), Some(zone)))
        }
    }
}
