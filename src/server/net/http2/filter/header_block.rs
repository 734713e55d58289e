//! Collects a client's header block from its frames, and repairs its fields as they arrive.

use super::{
    authority::Table,
    frames::{CONTINUATION, END_HEADERS, END_STREAM, Frame, HEADERS, PAYLOAD_BYTES_MAX, ProtocolError},
    hpack::Field,
    output::Output,
};
use crate::{server::limits::Limit, wire::grpc::HEADERS_BYTES_MAX};

/// The most bytes that are kept of a block. h2 refuses headers long before that.
const BLOCK_BYTES_MAX: usize = 128 * 1024;

/// What HTTP/2 adds for each field to the size of a header list.
const FIELD_OVERHEAD_BYTES: usize = 32;

/// How much memory is kept for the next block.
const SPARE_BYTES_MAX: usize = 1024;

/// The header blocks of a connection, one after the other.
#[derive(Debug, Default)]
pub(super) struct HeaderBlock {
    table: Table,
    /// The HEADERS frame, until the block's last frame has arrived.
    open: Option<Frame>,
    /// The complete fields, repaired.
    fields: Vec<u8>,
    /// The beginning of a field that goes on in the next frame.
    partial: Vec<u8>,
    /// How many bytes of a removed field have yet to arrive.
    removed: usize,
}

impl HeaderBlock {
    /// Whether the next frame has to be a CONTINUATION.
    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Takes a HEADERS or CONTINUATION frame. Returns the HEADERS frame if the block is complete.
    pub fn add(&mut self, frame: Frame, payload: &[u8]) -> Result<Option<Frame>, ProtocolError> {
        let first = match (frame.kind, self.open.take()) {
            (HEADERS, None) => {
                self.fields.clear();
                self.fields.shrink_to(SPARE_BYTES_MAX);
                frame
            }
            (CONTINUATION, Some(first)) if first.stream == frame.stream => first,
            _ => return Err(ProtocolError),
        };
        let content = frame.content(payload)?;
        if self.partial.is_empty() {
            let taken = self.take_fields(content);
            self.partial = content[taken..].to_vec();
        } else {
            let mut bytes = std::mem::take(&mut self.partial);
            bytes.extend_from_slice(content);
            bytes.drain(..self.take_fields(&bytes));
            self.partial = bytes;
        }
        let (last, cut) = (frame.has(END_HEADERS), !self.partial.is_empty() || self.removed > 0);
        if last && cut || self.fields.len() + self.partial.len() > BLOCK_BYTES_MAX {
            return Err(ProtocolError);
        }
        if last && self.is_too_large() {
            Limit::Headers.reached();
        }
        self.open = (!last).then_some(first);
        Ok(last.then_some(first))
    }

    /// Whether h2 will refuse the complete block for its size, which it reports to the client alone. Names and values from HPACK's
    /// tables are not counted.
    fn is_too_large(&self) -> bool {
        let (mut rest, mut bytes) = (&self.fields[..], 0);
        // Usual blocks are far smaller, and are not parsed again.
        while self.fields.len() > HEADERS_BYTES_MAX / 8
            && let Some(field) = Field::parse(rest)
        {
            let texts = field.name.into_iter().chain(field.value);
            bytes += FIELD_OVERHEAD_BYTES
                + texts
                    .map(|text| text.decoded().map_or(text.as_sent().1.len(), |plain| plain.len()))
                    .sum::<usize>();
            rest = rest.get(field.length..).unwrap_or_default();
        }
        bytes > HEADERS_BYTES_MAX
    }

    /// Returns how many of the bytes are done with.
    fn take_fields(&mut self, bytes: &[u8]) -> usize {
        let mut at = self.removed;
        while let Some(field) = bytes.get(at..).and_then(Field::parse)
            && self.table.repair(&field, &mut self.fields)
        {
            at += field.length;
        }
        self.removed = at.saturating_sub(bytes.len());
        at.min(bytes.len())
    }

    /// The complete block.
    pub fn fields(&self) -> &[u8] {
        &self.fields
    }

    /// Writes the complete block in as few frames as possible, in place of those that began with `first`.
    pub fn write(&self, first: Frame, out: &mut Output<'_>) {
        let (mut kind, mut flags, mut rest) = (HEADERS, first.flags & END_STREAM, &self.fields[..]);
        while rest.len() > PAYLOAD_BYTES_MAX {
            let (payload, after) = rest.split_at(PAYLOAD_BYTES_MAX);
            out.add(Frame { kind, flags, length: payload.len(), ..first }, payload);
            (kind, flags, rest) = (CONTINUATION, 0, after);
        }
        out.add(Frame { kind, flags: flags | END_HEADERS, length: rest.len(), ..first }, rest);
    }
}
