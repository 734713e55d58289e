//! Low-level details of gRPC over HTTP/2: method paths, timeouts, the length prefix of messages, and flow-control
//! limits. They are shared by the parts of the server that handle gRPC without tonic, such as the fast path, the JSON
//! gateway and the metrics.

use std::time::Duration;

use bytes::{Buf as _, Bytes};
use http::HeaderName;

/// The HTTP header that names the compression algorithm of the gRPC messages in a body.
pub(crate) static COMPRESSION: HeaderName = HeaderName::from_static("grpc-encoding");

/// The maximum HTTP/2 receive window of one stream, in bytes.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The HTTP/2 receive window of a connection. It bounds how many bytes a peer can send on the connection that have not
/// been read.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;

/// The maximum total size of a request's HTTP/2 headers, in bytes.
pub(crate) const HEADERS_BYTES_MAX: usize = 16 << 10;

/// The size of the prefix before each gRPC message: one byte for the compression flag, and four for the length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Splits a gRPC request path into its service and method names.
pub(crate) fn split_path(path: &str) -> (&str, &str) {
    path.strip_prefix('/').unwrap_or(path).rsplit_once('/').unwrap_or((path, ""))
}

/// Returns `message` with the five-byte gRPC prefix of an uncompressed message.
pub(crate) fn framed(message: &[u8]) -> Bytes {
    let length = u32::try_from(message.len()).unwrap_or(u32::MAX);
    [&[0][..], &length.to_be_bytes(), message].concat().into()
}

/// Strips the gRPC prefix from a body that contains exactly one uncompressed message of at most `bytes_max` bytes.
/// Returns `None` for any other body.
pub(crate) fn unframed(mut body: Bytes, bytes_max: usize) -> Option<Bytes> {
    let compressed = body.try_get_u8().ok()?;
    let length = body.try_get_u32().ok()? as usize;
    if compressed != 0 || length != body.len() || length > bytes_max {
        return None;
    }
    Some(body)
}

/// Tracks the gRPC message boundaries in an HTTP body that arrives in chunks of any size, without buffering the
/// messages.
#[derive(Debug, Default)]
pub(crate) struct Framing {
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of the current gRPC message have been consumed, including its prefix.
    seen_bytes: usize,
}

/// The gRPC message boundaries that [`Framing::pass`] found in one chunk of a body.
#[derive(Debug, Default)]
pub(crate) struct Passed {
    /// The compression flag and message length from the last gRPC prefix that was completed in the chunk, if any.
    pub last_prefix: Option<(bool, usize)>,
    /// How many gRPC messages were completed in the chunk.
    pub messages: u64,
}

impl Framing {
    /// Returns whether the body so far ends in the middle of a gRPC message or its prefix.
    pub fn is_in_message(&self) -> bool {
        self.seen_bytes > 0
    }

    /// Consumes the next chunk of the body, and returns the gRPC message boundaries found in it.
    pub fn pass(&mut self, chunk: &[u8]) -> Passed {
        self.visit(chunk, |_, _| {})
    }

    /// Consumes the next chunk like [`Self::pass`], and calls `on_part` with each part of a message in it, without the
    /// prefix. The callback's flag is `true` for the last part of a message.
    pub fn visit(&mut self, mut chunk: &[u8], mut on_part: impl FnMut(&[u8], bool)) -> Passed {
        let mut passed = Passed::default();
        while !chunk.is_empty() {
            let was_in_prefix = self.seen_bytes < PREFIX_BYTES;
            if was_in_prefix {
                let missing = PREFIX_BYTES - self.seen_bytes;
                let (part, rest) = chunk.split_at(chunk.len().min(missing));
                self.prefix[self.seen_bytes..self.seen_bytes + part.len()].copy_from_slice(part);
                self.seen_bytes += part.len();
                chunk = rest;
                if self.seen_bytes < PREFIX_BYTES {
                    break;
                }
            }

            let [flag, length @ ..] = self.prefix;
            let length = u32::from_be_bytes(length) as usize;
            if was_in_prefix {
                passed.last_prefix = Some((flag != 0, length));
            }

            // Go on even if the chunk has ended with the prefix: an empty message is complete at that point.
            let missing = PREFIX_BYTES + length - self.seen_bytes;
            let (part, rest) = chunk.split_at(chunk.len().min(missing));
            chunk = rest;
            let is_complete = part.len() == missing;
            if is_complete {
                self.seen_bytes = 0;
                passed.messages += 1;
            } else {
                self.seen_bytes += part.len();
            }
            on_part(part, is_complete);
        }
        passed
    }
}

/// Parses a `grpc-timeout` value: at most eight digits and a unit letter, such as `500m` for 500 milliseconds.
pub(crate) fn parse_timeout(text: &str) -> Option<Duration> {
    let unit_start = text.len().checked_sub(1)?;
    let (digits, unit) = text.split_at_checked(unit_start)?;
    if digits.len() > 8 {
        return None;
    }
    let number: u32 = digits.parse().ok()?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    Some(unit * number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_single_plain_message_is_unframed() {
        let usual = framed(b"abc").to_vec();
        assert_eq!(unframed(usual.clone().into(), 3), Some("abc".into()));
        let compressed = [&[1], &usual[1..]].concat();
        for (body, bytes_max) in
            [(usual.repeat(2), 99), (usual[..7].to_vec(), 99), (vec![0], 99), (compressed, 99), (usual, 2)]
        {
            assert_eq!(unframed(body.into(), bytes_max), None);
        }
    }

    #[test]
    fn last_prefix_is_found_at_any_chunk_size() {
        let bytes = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02d";
        for chunk in 1..bytes.len() {
            let mut framing = Framing::default();
            let left = bytes.chunks(chunk).filter_map(|chunk| framing.pass(chunk).last_prefix).last();
            assert_eq!((left, framing.seen_bytes), (Some((false, 2)), 6), "in pieces of {chunk}");
        }
        assert_eq!(Framing::default().pass(&bytes[..4]).last_prefix, None);
    }

    #[test]
    fn messages_are_counted_at_any_chunk_size() {
        let all = [0, 1, 4, 5, 300, 0, 0, 70_000].map(|bytes| framed(&vec![7; bytes])).concat();
        for size in [1, 2, 3, 7, 64, 100_000] {
            let mut framing = Framing::default();
            let count: u64 = all.chunks(size).map(|chunk| framing.pass(chunk).messages).sum();
            assert_eq!(count, 8, "in chunks of {size}");
        }
    }

    #[test]
    fn incomplete_message_is_not_counted() {
        let mut framing = Framing::default();
        assert_eq!(framing.pass(&framed(&[7; 10])[..14]).messages, 0);
        assert_eq!(framing.pass(&[7]).messages, 1);
    }
}
