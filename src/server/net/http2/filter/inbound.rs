//! Rewrites the frames from a client that h2 would reject, and passes all others through. It works on plain byte
//! slices; `repaired` feeds it from the socket.
//!
//! ```text
//!   HEADERS, CONTINUATION   ──▶  header_block, authority  ──▶  output  ──▶  h2
//!   empty DATA              ──▶  dropped
//!   all other frames        ────────────────────────────────▶  output  ──▶  h2
//! ```

use std::ops::Range;

use super::{
    frames::{CONTINUATION, DATA, Frame, HEADER_BYTES, HEADERS, PAYLOAD_BYTES_MAX, PREFACE, ProtocolError},
    header_block::HeaderBlock,
    output::Output,
    pings::Pings,
};

/// The frame that the filter injects to make h2 close the connection. It is a CONTINUATION without a header block,
/// which h2 answers with a GOAWAY for `PROTOCOL_ERROR`.
const INVALID: Frame = Frame { kind: CONTINUATION, flags: 0, stream: 0, length: 0 };

/// The state of the filter for the bytes that one client sends.
#[derive(Default)]
pub(super) struct Inbound {
    /// The tracker that enforces the minimum interval between the client's pings. `None` if pings are not limited.
    pub pings: Option<Pings>,
    mode: Mode,
    /// The first bytes of an incomplete frame, buffered until enough has arrived to filter it.
    partial_frame: Vec<u8>,
    /// The number of bytes still to come of a frame that is being passed through unchanged.
    bytes_to_pass: usize,
    block: HeaderBlock,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// The connection preface is still arriving. The slice holds the bytes that are expected next.
    Preface(&'static [u8]),
    Frames,
    /// The client does not speak HTTP/2, so all bytes pass through unchanged.
    Other,
    /// The filter found a protocol error and sent [`INVALID`] to h2. All further input is discarded.
    Failed,
}

impl Default for Mode {
    fn default() -> Self {
        Self::Preface(PREFACE)
    }
}

impl Inbound {
    pub fn is_http2(&self) -> bool {
        matches!(self.mode, Mode::Frames | Mode::Failed)
    }

    /// Returns whether too few bytes have arrived to tell if the client speaks HTTP/2.
    pub fn may_be_http2(&self) -> bool {
        matches!(self.mode, Mode::Preface(_))
    }

    /// Filters the next bytes from the client. The output for h2 is the first `n` bytes of `chunk`, where `n` is the
    /// return value, followed by the bytes written to `rest`. `rest` must be empty on entry.
    pub fn pass(&mut self, chunk: &[u8], rest: &mut Vec<u8>) -> usize {
        if self.partial_frame.is_empty() {
            let mut out = Output::new(chunk, rest);
            let taken = self.filter_input(chunk, &mut out);
            self.partial_frame = chunk[taken..].to_vec();
            return out.in_place();
        }

        // The input no longer starts in the caller's buffer, so all output goes to `rest`.
        let mut input = std::mem::take(&mut self.partial_frame);
        input.extend_from_slice(chunk);
        let mut out = Output::new(&input, rest);
        let taken = self.filter_input(&input, &mut out);
        let in_place = out.in_place();
        rest.splice(..0, input[..in_place].iter().copied());
        self.partial_frame = if taken == 0 { input } else { input[taken..].to_vec() };
        0
    }

    /// Filters `input` into `out`. Returns the number of bytes consumed; the rest begin an incomplete frame.
    fn filter_input(&mut self, input: &[u8], out: &mut Output<'_>) -> usize {
        if let Mode::Preface(preface) = self.mode {
            let (arrived, rest) = preface.split_at(preface.len().min(input.len()));
            self.bytes_to_pass = arrived.len();
            self.mode = if !input.starts_with(arrived) {
                Mode::Other
            } else if rest.is_empty() {
                Mode::Frames
            } else {
                Mode::Preface(rest)
            };
        }
        match self.mode {
            Mode::Preface(_) | Mode::Frames => match self.filter_frames(input, out) {
                Ok(taken) => return taken,
                Err(ProtocolError) => {
                    self.mode = Mode::Failed;
                    out.add(INVALID, &[]);
                }
            },
            Mode::Other => out.keep(0..input.len()),
            Mode::Failed => {}
        }
        input.len()
    }

    fn filter_frames(&mut self, input: &[u8], out: &mut Output<'_>) -> Result<usize, ProtocolError> {
        let mut at = self.bytes_to_pass.min(input.len());
        self.bytes_to_pass -= at;
        out.keep(0..at);
        while let Some(header) = input[at..].first_chunk() {
            let frame = Frame::parse(*header);
            let span = at..at + HEADER_BYTES + frame.length;
            if self.block.is_open() && frame.kind != CONTINUATION {
                return Err(ProtocolError);
            }
            if matches!(frame.kind, HEADERS | CONTINUATION) {
                if frame.length > PAYLOAD_BYTES_MAX {
                    return Err(ProtocolError);
                }
                let Some(payload) = input.get(at + HEADER_BYTES..span.end) else { break };
                self.filter_headers(frame, payload, span.clone(), out)?;
            } else if matches!(frame, Frame { kind: DATA, flags: 0, length: 0, stream: 1.. }) {
                // Drop an empty DATA frame: it has no effect, and h2 closes a connection on the 101st.
            } else if span.end > input.len() {
                self.bytes_to_pass = span.end - input.len();
                out.keep(at..input.len());
            } else {
                out.keep(span.clone());
            }
            if let Some(pings) = &mut self.pings {
                pings.read(frame);
            }
            at = span.end.min(input.len());
        }
        Ok(at)
    }

    fn filter_headers(
        &mut self,
        frame: Frame,
        payload: &[u8],
        span: Range<usize>,
        out: &mut Output<'_>,
    ) -> Result<(), ProtocolError> {
        let Some(first) = self.block.add(frame, payload)? else { return Ok(()) };
        if frame.kind == HEADERS && frame.content(payload)? == self.block.fields() {
            out.keep(span);
        } else {
            self.block.write(first, out);
        }
        Ok(())
    }
}

/// Runs the frame filter over `bytes` in place, in chunks of `chunk_bytes`, and returns the length of the output. It is
/// the entry point for the fuzz target in `fuzz/`.
#[doc(hidden)]
pub fn repair_authority(bytes: &mut [u8], chunk_bytes: usize) -> usize {
    let mut inbound = Inbound::default();
    let mut repaired = Vec::<u8>::new();
    for chunk in bytes.chunks(chunk_bytes) {
        let mut rest = Vec::new();
        let in_place = inbound.pass(chunk, &mut rest);
        repaired.extend(chunk[..in_place].iter().chain(&rest));
    }
    bytes[..repaired.len()].copy_from_slice(&repaired);
    repaired.len()
}

#[cfg(test)]
mod tests {
    use super::{
        super::frames::{
            END_HEADERS, END_STREAM, PADDED, PING, PRIORITY,
            tests::{client, frame},
        },
        *,
    };

    fn passed(sent: &[u8], chunk: usize) -> Vec<u8> {
        let mut bytes = sent.to_vec();
        let left = repair_authority(&mut bytes, chunk);
        bytes.truncate(left);
        bytes
    }

    /// Asserts that the filter turns the frames `sent` into `expected`, for every size of the chunks in which they
    /// arrive.
    fn check(sent: &[Vec<u8>], expected: &[Vec<u8>]) {
        let sent = client(sent);
        for chunk in 1..=sent.len() {
            assert_eq!(passed(&sent, chunk), client(expected), "pieces of {chunk} bytes");
        }
    }

    #[test]
    fn ordinary_requests_are_not_copied() {
        let headers = frame(HEADERS, END_HEADERS, 1, b"\x83\x86\x44\x02/p\x41\x06host:1");
        let frames = [frame(4, 0, 0, &[]), headers, frame(DATA, 0, 1, b"a"), frame(DATA, END_STREAM, 1, b"")];
        let sent = client(&frames);
        let mut rest = Vec::new();
        let mut inbound = Inbound::default();
        assert_eq!((inbound.pass(&sent, &mut rest), rest), (sent.len(), Vec::new()));
        check(&frames, &frames);
    }

    #[test]
    fn an_empty_data_frame_passes_only_if_it_ends_its_stream() {
        let sent = [frame(DATA, 0, 1, b""), frame(DATA, 0, 1, b"a"), frame(DATA, END_STREAM, 1, b"")];
        check(&sent, &sent[1..]);
    }

    #[test]
    fn a_block_is_repaired_across_its_frames() {
        let sent = [
            frame(HEADERS, END_STREAM | PADDED | PRIORITY, 1, b"\x0212345\x83\x41\x08ht\0\0"),
            frame(CONTINUATION, 0, 1, b""),
            frame(CONTINUATION, END_HEADERS, 1, b"tp://a\x86"),
            frame(PING, 0, 0, &[0; 8]),
        ];
        check(&sent, &[frame(HEADERS, END_STREAM | END_HEADERS, 1, b"\x83\x86"), sent[3].clone()]);
    }

    #[test]
    fn an_invalid_block_ends_the_connection() {
        let begun = frame(HEADERS, 0, 1, b"\x83");
        let ping = frame(PING, 0, 0, &[0; 8]);
        for sent in [
            [frame(HEADERS, END_HEADERS, 1, b"\x41"), ping.clone()],
            [frame(HEADERS, END_HEADERS, 1, b"\x41\x7f\xff\x7f"), ping.clone()],
            [frame(HEADERS, END_HEADERS | PADDED, 1, b"\x09"), ping.clone()],
            [begun.clone(), frame(CONTINUATION, END_HEADERS, 3, b"")],
            [begun.clone(), ping],
        ] {
            check(&sent, &[INVALID.header().into()]);
        }
        let endless = client(&[begun, frame(CONTINUATION, 0, 1, &[0x83; PAYLOAD_BYTES_MAX]).repeat(8)]);
        assert_eq!(passed(&endless, 1000), client(&[INVALID.header().into()]));
    }

    #[test]
    fn other_protocols_pass_as_they_are() {
        for start in ["GET / HTTP/1.1\r\n\r\n", "PRI * HTTP/1.1\r\n\r\n"] {
            let sent = [start.as_bytes(), &frame(HEADERS, END_HEADERS, 1, b"\x41\x00").repeat(3)].concat();
            assert!((1..=sent.len()).all(|chunk| passed(&sent, chunk) == sent), "{start}");
        }
    }
}
