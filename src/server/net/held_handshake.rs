//! Holds back the TLS handshakes of a member's client port while the member starts. etcd completes none before it is
//! ready, and some load balancers check nothing else.
//!
//! `ctl doctor` and `ctl top` are needed most when a member can't start. They offer [`INSPECTION_PROTOCOL`] through
//! ALPN, which a ClientHello carries in plain text, and are let through.

use std::{io, time::Duration};

use tokio::{io::Interest, net::TcpStream, time::timeout};

use super::stream::Socket;
use crate::server::startup::{Phase, Startup};

/// The ALPN protocol that an inspecting client offers beside `h2`. No server selects it, and it grants no permission.
pub(super) const INSPECTION_PROTOCOL: &str = "kontiki-inspect";

/// How many of a connection's first bytes are searched for [`INSPECTION_PROTOCOL`]. `ctl`'s ClientHello is shorter.
const HELLO_BYTES_MAX: usize = 4096;

/// The pause between two peeks at a held connection. A peek can't wait for more bytes than have arrived.
const PEEK_EVERY: Duration = Duration::from_millis(250);

/// Waits until the member serves clients, or `socket` turns out to come from an inspecting client. Fails if the client
/// closes the connection first.
pub(super) async fn hold_until_serving(socket: &Socket, startup: &Startup) -> io::Result<()> {
    while !startup.is_serving() {
        let peek = async {
            if let Socket::Tcp(stream) = socket
                && is_inspecting(stream).await?
            {
                return Ok(());
            }
            std::future::pending().await
        };
        tokio::select! {
            biased;
            () = startup.wait_for_phase(Phase::Serving) => {}
            peeked = timeout(PEEK_EVERY, peek) => {
                if let Ok(result) = peeked {
                    return result;
                }
            }
        }
    }
    Ok(())
}

/// Returns whether the bytes that have arrived on `stream` offer the inspection protocol, without consuming them.
async fn is_inspecting(stream: &TcpStream) -> io::Result<bool> {
    if stream.ready(Interest::READABLE).await?.is_read_closed() {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }
    let mut hello = vec![0; HELLO_BYTES_MAX];
    let length = stream.peek(&mut hello).await?;
    let marker = INSPECTION_PROTOCOL.as_bytes();
    Ok(hello[..length].windows(marker.len()).any(|window| window == marker))
}
