//! Reassembles a client's header block from HEADERS and CONTINUATION frames for the inbound filter. Each field passes
//! through `authority` as it arrives, which removes invalid `:authority` values.

use super::{
    authority::Table,
    frames::{CONTINUATION, END_HEADERS, END_STREAM, Frame, HEADERS, PAYLOAD_BYTES_MAX, ProtocolError},
    hpack::Field,
    output::Output,
};
use crate::{server::limits::Limit, wire::grpc::HEADERS_BYTES_MAX};

/// The maximum number of bytes buffered for one header block. h2 rejects headers at a much smaller size.
const BLOCK_BYTES_MAX: usize = 128 * 1024;

/// The overhead that HTTP/2 counts for each field when it computes the size of a header list.
const FIELD_OVERHEAD_BYTES: usize = 32;

/// The maximum buffer capacity that is retained from one header block to the next.
const SPARE_BYTES_MAX: usize = 1024;

/// Reassembles and repairs the header blocks of one connection, one block at a time.
#[derive(Debug, Default)]
pub(super) struct HeaderBlock {
    table: Table,
    /// The HEADERS frame that began the current header block. `None` once the block's last frame has arrived.
    open: Option<Frame>,
    /// The HPACK encoding of the block's complete fields so far, with invalid `:authority` fields removed.
    fields: Vec<u8>,
    /// The first bytes of a header field that continues in the next frame.
    partial: Vec<u8>,
    /// The number of bytes of a removed field that have yet to arrive and will be skipped.
    bytes_to_skip: usize,
}

impl HeaderBlock {
    /// Returns whether a header block is incomplete, so that the next frame must be a CONTINUATION.
    pub fn is_open(&self) -> bool {
        self.open.is_some()
    }

    /// Adds a HEADERS or CONTINUATION frame to the header block. Returns the block's HEADERS frame once the block is
    /// complete, and `None` before that.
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
            let taken = self.repair_fields(content);
            self.partial = content[taken..].to_vec();
        } else {
            let mut bytes = std::mem::take(&mut self.partial);
            bytes.extend_from_slice(content);
            let taken = self.repair_fields(&bytes);
            bytes.drain(..taken);
            self.partial = bytes;
        }

        if self.fields.len() + self.partial.len() > BLOCK_BYTES_MAX {
            return Err(ProtocolError);
        }
        if !frame.has(END_HEADERS) {
            self.open = Some(first);
            return Ok(None);
        }
        let ends_within_field = !self.partial.is_empty() || self.bytes_to_skip > 0;
        if ends_within_field {
            return Err(ProtocolError);
        }
        if self.is_too_large() {
            Limit::Headers.record_reached();
        }
        Ok(Some(first))
    }

    /// Returns whether h2 will reject the completed header block as too large, which h2 reports only to the client.
    /// Names and values taken from HPACK's tables are not counted.
    fn is_too_large(&self) -> bool {
        // Usual blocks are far smaller, and are not parsed again.
        if self.fields.len() <= HEADERS_BYTES_MAX / 8 {
            return false;
        }
        let mut rest = &self.fields[..];
        let mut bytes = 0;
        while let Some(field) = Field::parse(rest) {
            bytes += FIELD_OVERHEAD_BYTES;
            for text in field.name.into_iter().chain(field.value) {
                let (_, encoded) = text.as_sent();
                bytes += match text.decoded() {
                    Some(plain) => plain.len(),
                    None => encoded.len(),
                };
            }
            rest = rest.get(field.length..).unwrap_or_default();
        }
        bytes > HEADERS_BYTES_MAX
    }

    /// Repairs the header fields at the start of `bytes` and appends them to `fields`. Returns the number of bytes
    /// consumed; the rest begin an incomplete field.
    fn repair_fields(&mut self, bytes: &[u8]) -> usize {
        let mut at = self.bytes_to_skip;
        while let Some(field) = bytes.get(at..).and_then(Field::parse)
            && self.table.repair(&field, &mut self.fields)
        {
            at += field.length;
        }
        self.bytes_to_skip = at.saturating_sub(bytes.len());
        at.min(bytes.len())
    }

    /// Returns the HPACK encoding of the repaired header block, once the block is complete.
    pub fn fields(&self) -> &[u8] {
        &self.fields
    }

    /// Writes the repaired header block to `out` in as few frames as possible. They replace the client's frames, of
    /// which `first` was the HEADERS frame.
    pub fn write(&self, first: Frame, out: &mut Output<'_>) {
        let mut kind = HEADERS;
        let mut flags = first.flags & END_STREAM;
        let mut rest = &self.fields[..];
        while rest.len() > PAYLOAD_BYTES_MAX {
            let (payload, after) = rest.split_at(PAYLOAD_BYTES_MAX);
            out.add(Frame { kind, flags, length: payload.len(), ..first }, payload);
            kind = CONTINUATION;
            flags = 0;
            rest = after;
        }
        out.add(Frame { kind, flags: flags | END_HEADERS, length: rest.len(), ..first }, rest);
    }
}
