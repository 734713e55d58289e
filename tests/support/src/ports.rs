//! Loopback ports that no other test uses, in this process or in another.
//!
//! They lie below the range that the system gives to outgoing connections, so a port stays free while its server is down.
//! A process reserves a block of them by binding the first as a UDP port until it exits.

use std::{
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::Mutex,
};

use tokio::net::TcpSocket;

const FIRST: u16 = 10_000;
const BLOCK_SIZE: u16 = 50;
const BLOCKS: u16 = 400;

/// The sockets that reserve this process's blocks, and the unused ports of the latest block.
static RESERVED: Mutex<(Vec<UdpSocket>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// A TCP port of five digits that nobody listens on. No port is returned twice.
pub fn free_port() -> u16 {
    let (reservations, unused) = &mut *RESERVED.lock().expect("no port was left");
    loop {
        if let Some(port) = unused.find(|port| can_bind(*port)) {
            return port;
        }
        let (reservation, first) = reserve_block();
        reservations.push(reservation);
        *unused = first..first + BLOCK_SIZE;
    }
}

/// `127.0.0.1:PORT`, with a free port.
pub fn free_address() -> String {
    format!("127.0.0.1:{}", free_port())
}

/// `SCHEME://127.0.0.1:PORT`, with a free port.
pub fn free_url(scheme: &str) -> String {
    format!("{scheme}://{}", free_address())
}

/// A URL without its scheme.
pub fn address_of(url: &str) -> &str {
    url.split_once("://").map_or(url, |(_, address)| address)
}

/// The port of a URL or an address.
pub fn port_of(url: &str) -> u16 {
    url.rsplit(':').next().and_then(|port| port.parse().ok()).unwrap_or_else(|| panic!("no port in {url}"))
}

fn reserve_block() -> (UdpSocket, u16) {
    let start = (std::process::id() % u32::from(BLOCKS)) as u16;
    (0..BLOCKS)
        .map(|offset| FIRST + (start + offset) % BLOCKS * BLOCK_SIZE)
        .find_map(|first| Some((UdpSocket::bind((Ipv4Addr::LOCALHOST, first)).ok()?, first)))
        .expect("all blocks of ports are reserved")
}

/// It does not listen: a child that another thread forks meanwhile would keep the listener open for a moment.
fn can_bind(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("create a socket");
    socket.set_reuseaddr(true).expect("set SO_REUSEADDR");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}
