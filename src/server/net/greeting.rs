//! Checks the first bytes of a gRPC client's connection to see whether the server speaks HTTP/2. A successful connect
//! does not prove that, because the operating system also accepts connections for a server that is not serving yet.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
};

use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
};

use super::{explain::explained, stream::Stream};

/// The HTTP/2 frame type SETTINGS, which a server must send first.
const SETTINGS: u8 = 4;

/// A client connection that reports, after its first read, whether the server speaks HTTP/2.
pub struct PrefaceChecked {
    stream: Stream,
    report: Option<oneshot::Sender<io::Result<()>>>,
}

impl PrefaceChecked {
    /// Wraps `stream`. The outcome of the first read is sent to `report`, if one is given.
    pub fn new(stream: Stream, report: Option<oneshot::Sender<io::Result<()>>>) -> Self {
        Self { stream, report }
    }
}

/// Checks that a server's first bytes can be the start of an HTTP/2 SETTINGS frame. Empty `bytes` mean that the server
/// closed the connection.
fn check_preface(bytes: &[u8]) -> io::Result<()> {
    match bytes {
        [] => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "EOF")),
        // The frame type follows three bytes of length.
        [_, _, _, kind, ..] if *kind != SETTINGS => Err(io::Error::other("the server does not speak HTTP/2")),
        _ => Ok(()),
    }
}

impl AsyncRead for PrefaceChecked {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let Some(report) = self.report.take() else { return Poll::Ready(read) };
        // The receiver may have timed out and been dropped, so send errors are ignored.
        match read {
            Ok(()) => {
                let _ = report.send(check_preface(&buffer.filled()[before..]));
                Poll::Ready(Ok(()))
            }
            Err(error) => {
                let kind = error.kind();
                let _ = report.send(Err(explained(error)));
                Poll::Ready(Err(kind.into()))
            }
        }
    }
}

impl AsyncWrite for PrefaceChecked {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
