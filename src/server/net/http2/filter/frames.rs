//! Parses and writes HTTP/2 frame headers (RFC 9113, section 4), so that the filter can find frames in the raw bytes of
//! a connection.

/// The connection preface, which an HTTP/2 client sends before its first frame.
pub(in crate::server::net) const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

pub(in crate::server::net) const HEADER_BYTES: usize = 9;

/// The maximum size of a frame's payload. It is HTTP/2's default, which this server never raises.
pub(in crate::server::net) const PAYLOAD_BYTES_MAX: usize = 16 * 1024;

pub(in crate::server::net) const DATA: u8 = 0;
pub(in crate::server::net) const HEADERS: u8 = 1;
pub(in crate::server::net) const RST_STREAM: u8 = 3;
pub(in crate::server::net) const PING: u8 = 6;
pub(in crate::server::net) const CONTINUATION: u8 = 9;

pub(in crate::server::net) const END_STREAM: u8 = 0x1;
pub(in crate::server::net) const ACK: u8 = 0x1;
pub(in crate::server::net) const END_HEADERS: u8 = 0x4;
pub(in crate::server::net) const PADDED: u8 = 0x8;
pub(in crate::server::net) const PRIORITY: u8 = 0x20;

/// The client has violated the HTTP/2 protocol or exceeded a limit of the frame filter.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::server::net) struct ProtocolError;

/// The parsed header of an HTTP/2 frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::server::net) struct Frame {
    pub kind: u8,
    pub flags: u8,
    pub stream: u32,
    /// The length of the frame's payload, in bytes.
    pub length: usize,
}

impl Frame {
    pub fn parse([a, b, c, kind, flags, stream @ ..]: [u8; HEADER_BYTES]) -> Self {
        // The top bit of the stream id is reserved.
        let stream = u32::from_be_bytes(stream) & (u32::MAX >> 1);
        Self { kind, flags, stream, length: u32::from_be_bytes([0, a, b, c]) as usize }
    }

    pub fn header(self) -> [u8; HEADER_BYTES] {
        let [.., a, b, c] = self.length.to_be_bytes();
        let [d, e, f, g] = self.stream.to_be_bytes();
        [a, b, c, self.kind, self.flags, d, e, f, g]
    }

    pub fn has(self, flag: u8) -> bool {
        self.flags & flag != 0
    }

    /// Returns the payload of a DATA, HEADERS or CONTINUATION frame without its padding and priority fields.
    pub fn content(self, mut payload: &[u8]) -> Result<&[u8], ProtocolError> {
        if self.kind != CONTINUATION && self.has(PADDED) {
            let (padding, rest) = payload.split_first().ok_or(ProtocolError)?;
            let unpadded_bytes = rest.len().checked_sub(usize::from(*padding)).ok_or(ProtocolError)?;
            payload = &rest[..unpadded_bytes];
        }
        if self.kind == HEADERS && self.has(PRIORITY) {
            // The priority fields are four bytes of stream id and one byte of weight.
            payload = payload.get(5..).ok_or(ProtocolError)?;
        }
        Ok(payload)
    }

    /// Returns whether the server ends a stream by sending this frame.
    pub fn ends_response(self) -> bool {
        self.kind == RST_STREAM || matches!(self.kind, DATA | HEADERS) && self.has(END_STREAM)
    }
}

/// An incremental scanner for HTTP/2 frame headers in a byte stream. The bytes may be split anywhere, even within a
/// header.
#[derive(Debug, Default)]
pub(in crate::server::net) struct Frames {
    /// A buffer for the next frame's header, of which the first `seen` bytes have arrived.
    header: [u8; HEADER_BYTES],
    seen: usize,
    /// The number of payload bytes of the current frame that remain to be skipped before the next header.
    payload_remaining: usize,
}

impl Frames {
    /// Returns the next frame header that is completed within `chunk`, and advances `chunk` past it. Returns `None`
    /// once `chunk` is used up.
    pub fn next(&mut self, chunk: &mut &[u8]) -> Option<Frame> {
        let skipped = self.payload_remaining.min(chunk.len());
        self.payload_remaining -= skipped;
        *chunk = &chunk[skipped..];

        let missing = HEADER_BYTES - self.seen;
        let (arrived, rest) = chunk.split_at(missing.min(chunk.len()));
        *chunk = rest;
        self.header[self.seen..][..arrived.len()].copy_from_slice(arrived);
        self.seen += arrived.len();
        if self.seen < HEADER_BYTES {
            return None;
        }

        let frame = Frame::parse(self.header);
        self.seen = 0;
        self.payload_remaining = frame.length;
        Some(frame)
    }
}

#[cfg(test)]
pub(in crate::server::net) mod tests {
    use super::*;

    /// Encodes an HTTP/2 frame, with its header and payload.
    pub fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
        [&Frame { kind, flags, stream, length: payload.len() }.header()[..], payload].concat()
    }

    /// Returns the bytes that a client sends: the connection preface, then `frames`.
    pub fn client(frames: &[Vec<u8>]) -> Vec<u8> {
        [PREFACE, &frames.concat()].concat()
    }

    #[test]
    fn frames_are_found_wherever_the_bytes_are_cut() {
        let sent =
            [frame(4, 0, 0, &[0; 6]), frame(HEADERS, 4, 1, b"block"), frame(DATA, 1, 300, b"")].concat();
        for length in 1..=sent.len() {
            let mut frames = Frames::default();
            let mut found = Vec::new();
            for mut chunk in sent.chunks(length) {
                found.extend(std::iter::from_fn(|| frames.next(&mut chunk)));
            }
            let found: Vec<_> = found.iter().map(|f| (f.kind, f.flags, f.stream, f.length)).collect();
            assert_eq!(
                found,
                [(4, 0, 0, 6), (HEADERS, 4, 1, 5), (DATA, 1, 300, 0)],
                "pieces of {length} bytes"
            );
        }
    }

    #[test]
    fn frame_content_excludes_padding_and_priority() {
        let headers = Frame { kind: HEADERS, flags: PADDED | PRIORITY, stream: 1, length: 0 };
        assert_eq!(headers.content(b"\x0212345block\0\0"), Ok(&b"block"[..]));
        assert_eq!(Frame { kind: DATA, ..headers }.content(b"\x01data\0"), Ok(&b"data"[..]));
        for payload in [&b""[..], b"\x02\0", b"\x011234\0"] {
            assert_eq!(headers.content(payload), Err(ProtocolError));
        }
    }
}
