//! Allocates loopback ports for test servers, so that no two tests use the same port, even in different processes.
//!
//! The ports lie below the system's ephemeral range, so a port stays free while its server is down. A process reserves
//! a block of ports by keeping the first one bound as a UDP port until it exits.

use std::{
    net::{Ipv4Addr, UdpSocket},
    ops::Range,
    sync::Mutex,
};

use tokio::net::TcpSocket;

const FIRST: u16 = 10_000;
const BLOCK_SIZE: u16 = 50;
const BLOCKS: u16 = 400;

/// The UDP sockets that reserve this process's blocks of ports, and the ports of the latest block that have not been
/// handed out yet.
static RESERVED: Mutex<(Vec<UdpSocket>, Range<u16>)> = Mutex::new((Vec::new(), 0..0));

/// Returns a five-digit loopback TCP port that is not in use. No port is returned twice.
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

/// Returns `url` without its `scheme://` prefix, if it has one.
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

/// Returns whether the loopback TCP port can be bound. The probe does not listen, because a child that another thread
/// forks meanwhile would keep the listener open for a moment.
fn can_bind(port: u16) -> bool {
    let socket = TcpSocket::new_v4().expect("create a socket");
    socket.set_reuseaddr(true).expect("set SO_REUSEADDR");
    socket.bind((Ipv4Addr::LOCALHOST, port).into()).is_ok()
}
