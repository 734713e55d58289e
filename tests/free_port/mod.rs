//! Ports for processes that tests start.

use std::{
    net::{Shutdown, TcpListener, TcpStream},
    os::fd::OwnedFd,
};

/// A port that the system gives to nobody else for a minute. A listener that was only opened and closed leaves its port to
/// the next connection of another test; a connection that its server has closed stays behind there.
pub fn free_port() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("it is bound");
    let client = TcpStream::connect(address).expect("it listens");
    // To close them is not enough: a process that another test is starting holds copies for a moment.
    listener.accept().expect("the client").0.shutdown(Shutdown::Both).expect("it is connected");
    // Only Linux can do this for a listener.
    let _ = TcpStream::from(OwnedFd::from(listener)).shutdown(Shutdown::Both);
    drop(client);
    address.port()
}
