//! An HTTP/2 client connection on which a member forwards calls to a peer. It passes requests and responses through
//! unchanged, with backpressure from their receivers.
//!
//! It uses h2 directly, because hyper's client can't configure h2's budget for small frames: one reader that pauses
//! would exhaust that budget and fail all streams.

use std::{
    future::poll_fn,
    io,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use async_stream::try_stream;
use bytes::Bytes;
use futures_util::Stream;
use h2::{Ping, PingPong, client::SendRequest};
use hyper::{
    Request, Response,
    body::{Body, Frame},
};

use super::response::send_body;
use crate::{
    membership::urls::Url,
    server::net::{Proxy, Tls, tasks::JoinSet},
};

/// The ratio of the connection's receive window to each stream's window. It takes this many streams with paused readers
/// to block the connection.
const STREAM_WINDOWS: u32 = 8;

/// The maximum number of bytes of one request body that h2 buffers until they can be sent to the server.
const SEND_BUFFER_BYTES: usize = 64 << 10;

/// An HTTP/2 client connection. Clones share the connection, which closes once all clones and their streams are
/// dropped.
#[derive(Clone, Debug)]
pub(crate) struct Client {
    sender: SendRequest<Bytes>,
    /// Set whenever response data arrives. The keepalive task treats that as a sign of life when a pong is late.
    has_advanced: Arc<AtomicBool>,
}

impl Client {
    /// Opens an HTTP/2 connection to `url`, which buffers up to `window_bytes` of unread responses. The connection
    /// closes if neither a pong nor response data arrives for `ping_timeout`.
    pub async fn open(
        tls: &Arc<Tls>,
        url: &Url,
        window_bytes: u32,
        ping_timeout: Duration,
    ) -> io::Result<Self> {
        let proxy = Proxy::for_http(url.scheme(), url.address())?;
        let stream = tls.dial_through(proxy.as_ref(), url.scheme(), url.address(), Some("h2")).await?;
        // A request that was reported to its caller as failed must not reach the server later.
        stream.discard_unsent_on_close()?;
        let handshake = h2::client::Builder::new()
            .initial_window_size(window_bytes / STREAM_WINDOWS)
            .initial_connection_window_size(window_bytes)
            .max_send_buffer_size(SEND_BUFFER_BYTES)
            .max_local_error_reset_streams(None)
            .data_frame_budget(usize::MAX / 2)
            .handshake(stream);
        let (sender, mut connection) = handshake.await.map_err(io::Error::other)?;
        let pings = connection.ping_pong().expect("a new connection has its pings");
        let has_advanced = Arc::new(AtomicBool::new(false));
        let silent = run_keepalive(pings, ping_timeout, has_advanced.clone());
        // The result is dropped, because each stream reports the connection's error.
        tokio::spawn(async move {
            tokio::select! { biased; _ = connection => {}, () = silent => {} }
        });
        Ok(Self { sender, has_advanced })
    }

    /// Returns whether the connection still accepts requests.
    pub async fn is_open(&self) -> bool {
        self.sender.clone().ready().await.is_ok()
    }

    /// Sends a request and returns the response. Its body is `None` if the response headers ended the stream. Dropping
    /// the future or the response body resets the stream.
    pub async fn send<B: Body<Data = Bytes> + Send + Unpin + 'static>(
        self,
        request: Request<B>,
    ) -> Result<Response<Option<impl Stream<Item = Result<Frame<Bytes>, h2::Error>>>>, h2::Error> {
        let (head, body) = request.into_parts();
        let (response, stream) =
            self.sender.ready().await?.send_request(Request::from_parts(head, ()), false)?;
        // Dropping the set aborts the upload, so it lives as long as the response body.
        let mut upload = JoinSet::new();
        upload.spawn(send_body(body, stream, false));

        let (head, mut body) = response.await?.into_parts();
        let has_body = !body.is_end_stream();
        let frames = try_stream! {
            let _upload = upload;
            while let Some(data) = body.data().await.transpose()? {
                body.flow_control().release_capacity(data.len())?;
                self.has_advanced.store(true, Relaxed);
                yield Frame::data(data);
            }
            if let Some(trailers) = poll_fn(|context| body.poll_trailers(context)).await? {
                yield Frame::trailers(trailers);
            }
        };
        let frames = if has_body { Some(frames) } else { None };
        Ok(Response::from_parts(head, frames))
    }
}

/// Runs the client's keepalive. Completes if a ping fails, or if neither its pong nor response data arrives within
/// `timeout`.
async fn run_keepalive(mut pings: PingPong, timeout: Duration, has_advanced: Arc<AtomicBool>) {
    loop {
        let mut pong = pin!(pings.ping(Ping::opaque()));
        has_advanced.store(false, Relaxed);
        loop {
            match tokio::time::timeout(timeout, &mut pong).await {
                Ok(Ok(_)) => break,
                // On a slow link the pong is queued behind responses.
                Err(_) if has_advanced.swap(false, Relaxed) => {}
                Ok(Err(_)) | Err(_) => return,
            }
        }
        tokio::time::sleep(timeout / 4).await;
    }
}

#[cfg(test)]
mod tests {
    use futures_util::StreamExt as _;
    use http_body_util::Empty;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        net::TcpListener,
    };

    use super::*;

    #[tokio::test]
    async fn connection_survives_missing_pongs_while_response_data_arrives() {
        const SETTINGS_AND_OK: &[u8] = b"\0\0\0\x04\0\0\0\0\0\0\0\x01\x01\x04\0\0\0\x01\x88";
        const DATA: &[u8] = b"\0\0\x01\0\0\0\0\0\x01x";
        const END_OF_REQUEST: &[u8] = b"\0\0\0\0\x01\0\0\0\x01";
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = async {
            let mut socket = listener.accept().await.unwrap().0;
            let mut received = Vec::new();
            while !received.ends_with(END_OF_REQUEST) {
                received.push(socket.read_u8().await.unwrap());
            }
            socket.write_all(SETTINGS_AND_OK).await.unwrap();
            for _ in 0..100 {
                socket.write_all(DATA).await.unwrap();
                tokio::time::sleep(Duration::from_millis(25)).await;
            }
            socket
        };
        let client = async {
            let tls = Arc::new(Tls::new(Default::default(), Default::default()));
            let client = Client::open(&tls, &Url::parse(&url).unwrap(), 1 << 20, Duration::from_secs(1))
                .await
                .unwrap();
            let response = client.send(Request::get(&url).body(Empty::new()).unwrap()).await.unwrap();
            response.into_body().unwrap().map(|frame| frame.is_ok()).collect::<Vec<_>>().await
        };
        let (_open, frames) = tokio::join!(server, client);
        assert_eq!(frames, [vec![true; 100], vec![false]].concat());
    }
}
