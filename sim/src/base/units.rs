//! Virtual time and network addresses, as the whole simulator uses them, and the conversions between addresses and peer
//! URLs.

pub use crate::deprecated::renamed::units::*;

/// A point of virtual time: microseconds since the run began.
pub type Micros = u64;

/// A machine's address on the simulated network. Members are numbered from 1, in the order in which they were first
/// started.
pub type Address = u32;

/// The clients' address on the network.
pub const CLIENTS: Address = 0;

/// The port on which a member listens for its peers, unless an operator has moved it to another peer URL.
pub const PEER_PORT: u16 = 2380;

/// Returns the peer URL of `address` with the default port, [`PEER_PORT`].
pub fn peer_url(address: Address) -> String {
    peer_url_at(address, PEER_PORT)
}

/// Returns the peer URL for `port` at a simulated address.
pub fn peer_url_at(address: Address, port: u16) -> String {
    format!("http://10.0.0.{address}:{port}")
}

/// Parses a simulated peer URL into its address and port. Returns `None` for any other URL.
pub fn parse_peer_url(url: &str) -> Option<(Address, u16)> {
    let (address, port) = url.strip_prefix("http://10.0.0.")?.split_once(':')?;
    Some((address.parse().ok()?, port.parse().ok()?))
}

/// Returns the address in a simulated peer URL, or `None` for any other URL.
pub fn address_of(url: &str) -> Option<Address> {
    parse_peer_url(url).map(|(address, _)| address)
}
