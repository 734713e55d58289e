//! Wraps a client's connection so that its reads pass through the frame filter (`inbound`), which rewrites the frames
//! that h2 would reject. Connections that are not HTTP/2 pass through unchanged.

use std::{
    io,
    pin::Pin,
    task::{Context, Poll, ready},
    time::Duration,
};

use bytes::{Buf, Bytes};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};

use super::{
    frames::{Frames, HEADERS, PAYLOAD_BYTES_MAX, PREFACE},
    inbound::Inbound,
    pings::Pings,
};

/// A client's connection whose incoming HTTP/2 frames are rewritten where h2 would reject them. It can also count the
/// client's pings.
pub(in crate::server::net) struct Repaired<T> {
    io: T,
    inbound: Inbound,
    /// Filtered bytes that are returned to the reader before anything more is read from the socket.
    ready: Bytes,
    written: Frames,
}

impl<T> Repaired<T> {
    pub fn new(io: T) -> Self {
        Self { io, inbound: Inbound::default(), ready: Bytes::new(), written: Frames::default() }
    }

    /// Starts counting the client's pings that are less than `time_min` apart.
    pub fn count_pings(&mut self, time_min: Duration) {
        self.inbound.pings = Some(Pings::new(time_min));
    }

    /// Whether the client has pinged too often.
    pub fn has_too_many_pings(&self) -> bool {
        self.inbound.pings.as_ref().is_some_and(Pings::has_too_many)
    }

    /// Passes the frames in `bytes`, which were just sent to the client, to the ping counter.
    fn record_sent(&mut self, mut bytes: &[u8]) {
        let Some(pings) = &mut self.inbound.pings else { return };
        while let Some(frame) = self.written.next(&mut bytes) {
            pings.record_sent(frame);
        }
    }
}

impl<T: AsyncRead + Unpin> Repaired<T> {
    /// Reads until the first bytes show whether the client speaks HTTP/2. The bytes are not consumed: the next read
    /// returns them.
    pub async fn is_http2(&mut self) -> io::Result<bool> {
        let mut seen = Vec::new();
        let mut chunk = [0; PREFACE.len()];
        while self.inbound.may_be_http2() {
            let read = self.read(&mut chunk).await?;
            if read == 0 {
                break;
            }
            seen.extend_from_slice(&chunk[..read]);
        }
        self.ready = [&seen[..], &self.ready].concat().into();
        Ok(self.inbound.is_http2())
    }

    /// Waits until the client starts its first HTTP/2 request. Call it after [`Self::is_http2`]. It is cancel safe, and
    /// later reads return all bytes that it has read.
    pub async fn wait_for_first_request(&mut self) -> io::Result<()> {
        let mut chunk = vec![0; 1024];
        loop {
            let seen = self.ready.get(PREFACE.len()..).unwrap_or_default();
            // The size limit bounds the bytes that are buffered for a client that sends only other frames.
            if seen.len() > PAYLOAD_BYTES_MAX || has_headers_frame(seen) {
                return Ok(());
            }
            let read = self.io.read(&mut chunk).await?;
            if read == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            let mut rest = Vec::new();
            let in_place = self.inbound.pass(&chunk[..read], &mut rest);
            self.ready = [&self.ready[..], &chunk[..in_place], &rest].concat().into();
        }
    }
}

/// Returns whether a HEADERS frame begins in `bytes`, which start at a frame's header.
fn has_headers_frame(mut bytes: &[u8]) -> bool {
    let mut frames = Frames::default();
    while let Some(frame) = frames.next(&mut bytes) {
        if frame.kind == HEADERS {
            return true;
        }
    }
    false
}

impl<T: AsyncRead + Unpin> AsyncRead for Repaired<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        // Loop until there is output, because returning no bytes would signal EOF.
        while self.ready.is_empty() && buffer.filled().len() == before {
            ready!(Pin::new(&mut self.io).poll_read(context, buffer))?;
            if buffer.filled().len() == before {
                break;
            }
            let mut rest = Vec::new();
            let in_place = self.inbound.pass(&buffer.filled()[before..], &mut rest);
            buffer.set_filled(before + in_place);
            self.ready = rest.into();
        }
        let length = self.ready.len().min(buffer.remaining());
        buffer.put_slice(&self.ready[..length]);
        self.ready.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for Repaired<T> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[io::IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let polled = Pin::new(&mut self.io).poll_write_vectored(context, slices);
        if let Poll::Ready(Ok(mut remaining)) = polled
            && self.inbound.is_http2()
        {
            for slice in slices {
                let part = remaining.min(slice.len());
                self.record_sent(&slice[..part]);
                remaining -= part;
            }
        }
        polled
    }

    fn is_write_vectored(&self) -> bool {
        self.io.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.io).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests;
