//! Encodes and decodes streams of checksummed frames, for data that are too large to be written or sent as one message.
//!
//! ```text
//!   stream  magic, frame…, end
//!   frame   length of the payload u32 | CRC-32C u32 | payload        numbers little endian
//!   end     0 u32 | CRC-32C u32
//! ```
//!
//! The CRC is cumulative: a frame's CRC covers the magic and all payloads up to its own. So a reader detects lost,
//! duplicated or reordered frames, and the end marker lets it detect truncation. This module does not interpret the
//! payloads.

use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The length in bytes of the magic number that begins a stream and identifies its format.
pub const MAGIC_BYTES: usize = 8;
const HEAD_BYTES: usize = 8;
/// The maximum size of a frame's payload. A reader rejects a larger frame without buffering it. The limit is this high
/// because a frame may hold a batch of backend rows, the last of which can have a 2 GiB value.
const FRAME_BYTES_MAX: usize = (2 << 30) + (256 << 20);

/// The error for a corrupt or truncated stream of frames. It contains a description of the problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Broken(pub &'static str);

/// Returns the bytes that begin a stream, and the initial running checksum to pass to [`frame`].
pub fn start(magic: &'static [u8; MAGIC_BYTES]) -> (Bytes, u32) {
    (Bytes::from_static(magic), crc32c::crc32c(magic))
}

/// Encodes one frame, and updates the stream's running `checksum`. `fill` appends the payload, which must not be empty.
pub fn frame(checksum: &mut u32, fill: impl FnOnce(&mut BytesMut)) -> Bytes {
    let mut out = BytesMut::zeroed(HEAD_BYTES);
    fill(&mut out);
    *checksum = crc32c::crc32c_append(*checksum, &out[HEAD_BYTES..]);
    let length = u32::try_from(out.len() - HEAD_BYTES).expect("frame exceeds 4 GiB");
    assert!(length > 0, "empty frame is reserved as the end marker");
    out[..4].copy_from_slice(&length.to_le_bytes());
    out[4..HEAD_BYTES].copy_from_slice(&checksum.to_le_bytes());
    out.freeze()
}

/// Returns the end marker of a stream. `checksum` is the running checksum after the last frame.
pub fn end(checksum: u32) -> Bytes {
    let mut out = BytesMut::with_capacity(HEAD_BYTES);
    out.put_u32_le(0);
    out.put_u32_le(checksum);
    out.freeze()
}

/// An incremental decoder for a stream of checksummed frames, whose bytes may arrive in chunks of any size.
#[derive(Debug)]
pub struct Frames {
    magic: &'static [u8; MAGIC_BYTES],
    buffer: BytesMut,
    checksum: Option<u32>,
    ended: bool,
}

impl Frames {
    /// Creates a decoder for a stream that must begin with `magic`.
    pub fn new(magic: &'static [u8; MAGIC_BYTES]) -> Self {
        Self { magic, buffer: BytesMut::new(), checksum: None, ended: false }
    }

    /// Appends the next bytes of the stream to the decoder's buffer.
    pub fn push(&mut self, bytes: &[u8]) {
        self.buffer.put_slice(bytes);
    }

    /// Verifies the next frame, and returns its payload. Returns `None` if the frame has not fully arrived, or if the
    /// stream has ended.
    pub fn next_frame(&mut self) -> Result<Option<Bytes>, Broken> {
        let checksum = match self.checksum {
            Some(checksum) => checksum,
            None if self.buffer.len() < MAGIC_BYTES => return Ok(None),
            None if self.buffer.starts_with(self.magic) => {
                self.buffer.advance(MAGIC_BYTES);
                *self.checksum.insert(crc32c::crc32c(self.magic))
            }
            None => return Err(Broken("invalid file header")),
        };
        if self.ended {
            if !self.buffer.is_empty() {
                return Err(Broken("trailing data after the end marker"));
            }
            return Ok(None);
        }

        let Some(mut head) = self.buffer.get(..HEAD_BYTES) else { return Ok(None) };
        let length = head.get_u32_le() as usize;
        let expected = head.get_u32_le();
        if length > FRAME_BYTES_MAX {
            return Err(Broken("frame is too large"));
        }
        if self.buffer.len() < HEAD_BYTES + length {
            return Ok(None);
        }

        self.buffer.advance(HEAD_BYTES);
        let payload = self.buffer.split_to(length).freeze();
        let checksum = crc32c::crc32c_append(checksum, &payload);
        if checksum != expected {
            return Err(Broken("checksum mismatch"));
        }
        self.checksum = Some(checksum);
        if length == 0 {
            self.ended = true;
            // The recursive call checks that no bytes follow the end marker.
            return self.next_frame();
        }
        Ok(Some(payload))
    }

    /// Returns the checksum of the whole stream. Fails unless [`Self::next_frame`] has read the end marker and no bytes
    /// follow it.
    pub fn finish(&self) -> Result<u32, Broken> {
        match self.checksum {
            Some(checksum) if self.ended && self.buffer.is_empty() => Ok(checksum),
            Some(_) | None => Err(Broken("file is truncated")),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAGIC: &[u8; MAGIC_BYTES] = b"frames!!";

    fn stream(payloads: &[&'static [u8]]) -> Vec<u8> {
        let (begin, mut checksum) = start(MAGIC);
        let mut out = begin.to_vec();
        for payload in payloads {
            out.extend_from_slice(&frame(&mut checksum, |out| out.put_slice(payload)));
        }
        out.extend_from_slice(&end(checksum));
        out
    }

    fn read(bytes: &[u8], step: usize) -> Result<(Vec<Bytes>, u32), Broken> {
        let mut frames = Frames::new(MAGIC);
        let mut payloads = Vec::new();
        for chunk in bytes.chunks(step) {
            frames.push(chunk);
            while let Some(payload) = frames.next_frame()? {
                payloads.push(payload);
            }
        }
        Ok((payloads, frames.finish()?))
    }

    #[test]
    fn frames_round_trip_and_any_damage_is_rejected() {
        let bytes = stream(&[b"one", b"another", b"3"]);
        let whole = read(&bytes, bytes.len()).expect("it is whole");
        assert_eq!(whole.0, [&b"one"[..], b"another", b"3"]);
        for step in 1..20 {
            assert_eq!(read(&bytes, step).as_ref(), Ok(&whole));
        }
        for at in 0..bytes.len() {
            assert!(read(&bytes[..at], 5).is_err(), "cut at {at}");
            let mut wrong = bytes.clone();
            wrong[at] ^= 0x10;
            assert!(read(&wrong, 5).is_err(), "byte {at}");
        }
        assert!(read(&[&bytes[..], b"x"].concat(), 5).is_err(), "more behind the end");
    }

    #[test]
    fn oversized_frame_and_wrong_magic_are_rejected() {
        let head = |length: u32| {
            let mut frames = Frames::new(MAGIC);
            frames.push(MAGIC);
            frames.push(&[length.to_le_bytes(), [0; 4]].concat());
            frames.next_frame()
        };
        assert_eq!(head(FRAME_BYTES_MAX as u32), Ok(None));
        let mut other = Frames::new(MAGIC);
        other.push(b"another!");
        assert_eq!(other.next_frame(), Err(Broken("invalid file header")));
        assert_eq!(head(FRAME_BYTES_MAX as u32 + 1), Err(Broken("frame is too large")));
    }

    #[test]
    fn finish_requires_the_end_marker_and_no_trailing_bytes() {
        let mut frames = Frames::new(MAGIC);
        frames.push(&stream(&[b"one"]));
        assert_eq!(frames.finish(), Err(Broken("file is truncated")), "nobody has read it");
        while frames.next_frame().expect("it is whole").is_some() {}
        assert!(frames.finish().is_ok());
        frames.push(b"x");
        assert_eq!(frames.finish(), Err(Broken("file is truncated")));
    }

    #[test]
    fn lost_or_swapped_frames_fail_the_checksum() {
        let [ab, ba] = [stream(&[b"aa", b"bb"]), stream(&[b"bb", b"aa"])];
        let first = MAGIC_BYTES..MAGIC_BYTES + HEAD_BYTES + 2;
        let lost = [&ab[..first.start], &ab[first.end..]].concat();
        let other = [&ba[..first.end], &ab[first.end..]].concat();
        for wrong in [lost, other] {
            assert_eq!(read(&wrong, 100), Err(Broken("checksum mismatch")));
        }
    }
}
