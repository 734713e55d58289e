//! An HTTP and SOCKS 5 proxy for the tests in `proxies.rs`. It requires a password, connects every host name to
//! 127.0.0.1, and records the requests that it relays.

use std::{
    io,
    sync::{Arc, Mutex},
};

use kontiki::server::net::{Listener, Secure, Stream};
use tokio::{
    io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, copy_bidirectional},
    net::{TcpListener, TcpStream},
};

/// The user and password that the test proxy requires, percent-encoded for use in a proxy URL.
pub const LOGIN: &str = "me:se%2Fcret";
const AUTHORIZATION: &str = "Proxy-Authorization: Basic bWU6c2UvY3JldA==";

pub struct Relay {
    pub address: String,
    /// One entry for each relayed connection: its HTTP request line, or `SOCKS host:port`.
    requests: Mutex<Vec<String>>,
}

type Client = BufReader<Stream>;

impl Relay {
    /// Starts the proxy on a free loopback port, where it serves until the test ends. It uses TLS if `secure` is given.
    pub async fn start(secure: Option<Secure>) -> Arc<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("it is bound").to_string();
        let relay = Arc::new(Self { address, requests: Mutex::default() });
        let (listener, serving, secure) = (Listener::from(listener), Arc::clone(&relay), Arc::new(secure));
        tokio::spawn(async move {
            while let Ok(socket) = listener.accept().await {
                let (relay, secure) = (Arc::clone(&serving), Arc::clone(&secure));
                tokio::spawn(async move {
                    let stream = match &*secure {
                        Some(secure) => secure.accept(socket, false).await?.0,
                        None => Stream::Plain(socket),
                    };
                    relay.serve(BufReader::new(stream)).await.ok()
                });
            }
        });
        relay
    }

    pub fn requests(&self) -> Vec<String> {
        self.requests.lock().expect("nobody panicked").clone()
    }

    async fn serve(&self, mut client: Client) -> io::Result<()> {
        let (request, mut server) = match client.fill_buf().await?.first() {
            Some(5) => socks(&mut client).await?,
            _ => http(&mut client).await?,
        };
        self.requests.lock().expect("nobody panicked").push(request);
        copy_bidirectional(&mut client, &mut server).await.map(drop)
    }
}

async fn http(client: &mut Client) -> io::Result<(String, TcpStream)> {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") && client.read_line(&mut head).await? > 0 {}
    if !head.lines().any(|line| line.eq_ignore_ascii_case(AUTHORIZATION)) {
        client.write_all(b"HTTP/1.1 407 Proxy Authentication Required\r\n\r\n").await?;
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    let request = head.lines().next().unwrap_or_default();
    let target: hyper::Uri =
        request.split(' ').nth(1).unwrap_or_default().parse().map_err(io::Error::other)?;
    let port = target.port_u16().ok_or(io::ErrorKind::InvalidInput)?;
    let mut server = TcpStream::connect(("127.0.0.1", port)).await?;
    if request.starts_with("CONNECT") {
        client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    } else {
        server.write_all(head.as_bytes()).await?;
    }
    Ok((request.to_owned(), server))
}

/// Performs the server side of a SOCKS 5 handshake (RFC 1928) with a password login (RFC 1929) and a host name as the
/// target. Returns `SOCKS host:port` and the connection to the target.
async fn socks(client: &mut Client) -> io::Result<(String, TcpStream)> {
    async fn counted(client: &mut Client, skipped: usize) -> io::Result<String> {
        client.read_exact(&mut vec![0; skipped]).await?;
        let mut bytes = vec![0; client.read_u8().await?.into()];
        client.read_exact(&mut bytes).await?;
        Ok(String::from_utf8_lossy(&bytes).into_owned())
    }
    let _methods = counted(client, 1).await?;
    client.write_all(&[5, 2]).await?;
    if [counted(client, 1).await?, counted(client, 0).await?] != ["me", "se/cret"] {
        return Err(io::ErrorKind::PermissionDenied.into());
    }
    client.write_all(&[1, 0]).await?;
    let (host, port) = (counted(client, 4).await?, client.read_u16().await?);
    let server = TcpStream::connect(("127.0.0.1", port)).await?;
    client.write_all(&[5, 0, 0, 1, 0, 0, 0, 0, 0, 0]).await?;
    Ok((format!("SOCKS {host}:{port}"), server))
}
