//! gRPC on HTTP/2: the path of a method, the prefix in front of each message, and the windows of a connection.

use bytes::{Buf as _, Bytes};
use http::HeaderName;

/// Names the compression of the messages in a body.
pub(crate) static COMPRESSION: HeaderName = HeaderName::from_static("grpc-encoding");

/// The largest receive window of a stream.
pub(crate) const STREAM_WINDOW_BYTES: u32 = 256 << 10;

/// The receive window of a connection, which is what one can fill that is not read.
pub(crate) const CONNECTION_WINDOW_BYTES: u32 = 4 * STREAM_WINDOW_BYTES;

/// The most bytes in the headers of a request.
pub(crate) const HEADERS_BYTES_MAX: usize = 16 << 10;

/// The size of what comes before each message: whether it is compressed, and its length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// The service and the method that a request's path names.
pub(crate) fn split_path(path: &str) -> (&str, &str) {
    path.strip_prefix('/').unwrap_or(path).rsplit_once('/').unwrap_or((path, ""))
}

/// An uncompressed message with its prefix.
pub(crate) fn framed(message: &[u8]) -> Bytes {
    [&[0][..], &u32::try_from(message.len()).unwrap_or(u32::MAX).to_be_bytes(), message].concat().into()
}

/// The message in a body that has exactly one, uncompressed and of at most `bytes_max`. None for any other body.
pub(crate) fn unframed(mut body: Bytes, bytes_max: usize) -> Option<Bytes> {
    let (compressed, length) = (body.try_get_u8().ok()?, body.try_get_u32().ok()? as usize);
    (compressed == 0 && length == body.len() && length <= bytes_max).then_some(body)
}

/// Follows the messages of a body through chunks of any size, without keeping them.
#[derive(Debug, Default)]
pub(crate) struct Framing {
    prefix: [u8; PREFIX_BYTES],
    /// How many bytes of the current message have passed, with its prefix.
    seen: usize,
}

/// What [`Framing::pass`] has found in a chunk.
#[derive(Debug, Default)]
pub(crate) struct Passed {
    /// Of the last prefix that ends in the chunk: whether its message is compressed, and the message's length.
    pub last_prefix: Option<(bool, usize)>,
    /// How many messages end in the chunk.
    pub messages: u64,
}

impl Framing {
    /// Whether a message has begun and not ended.
    pub fn is_in_message(&self) -> bool {
        self.seen > 0
    }

    /// Advances by the next chunk of the body.
    pub fn pass(&mut self, chunk: &[u8]) -> Passed {
        self.visit(chunk, |_, _| {})
    }

    /// Like [`Self::pass`], but calls `on_piece` with each piece of a message, and whether it is the last of that message.
    pub fn visit(&mut self, mut chunk: &[u8], mut on_piece: impl FnMut(&[u8], bool)) -> Passed {
        let mut passed = Passed::default();
        while !chunk.is_empty() {
            let was_in_prefix = self.seen < PREFIX_BYTES;
            if was_in_prefix {
                let (now, rest) = chunk.split_at(chunk.len().min(PREFIX_BYTES - self.seen));
                self.prefix[self.seen..self.seen + now.len()].copy_from_slice(now);
                (self.seen, chunk) = (self.seen + now.len(), rest);
                if self.seen < PREFIX_BYTES {
                    break;
                }
            }
            let [flag, length @ ..] = self.prefix;
            let length = u32::from_be_bytes(length) as usize;
            if was_in_prefix {
                passed.last_prefix = Some((flag != 0, length));
            }
            let (now, rest) = chunk.split_at(chunk.len().min(PREFIX_BYTES + length - self.seen));
            (self.seen, chunk) = ((self.seen + now.len()) % (PREFIX_BYTES + length), rest);
            on_piece(now, self.seen == 0);
            passed.messages += u64::from(self.seen == 0);
        }
        passed
    }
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
    fn the_last_prefix_is_found_in_any_pieces() {
        let bytes = b"\0\0\0\0\x03abc\0\0\0\0\0\0\0\0\0\x02d";
        for piece in 1..bytes.len() {
            let mut framing = Framing::default();
            let left = bytes.chunks(piece).filter_map(|piece| framing.pass(piece).last_prefix).last();
            assert_eq!((left, framing.seen), (Some((false, 2)), 6), "in pieces of {piece}");
        }
        assert_eq!(Framing::default().pass(&bytes[..4]).last_prefix, None);
    }

    #[test]
    fn messages_are_counted_however_they_are_cut() {
        let all = [0, 1, 4, 5, 300, 0, 0, 70_000].map(|bytes| framed(&vec![7; bytes])).concat();
        for size in [1, 2, 3, 7, 64, 100_000] {
            let mut framing = Framing::default();
            let count: u64 = all.chunks(size).map(|chunk| framing.pass(chunk).messages).sum();
            assert_eq!(count, 8, "in chunks of {size}");
        }
    }

    #[test]
    fn a_message_that_is_not_whole_does_not_count() {
        let mut framing = Framing::default();
        assert_eq!(framing.pass(&framed(&[7; 10])[..14]).messages, 0);
        assert_eq!(framing.pass(&[7]).messages, 1);
    }
}
