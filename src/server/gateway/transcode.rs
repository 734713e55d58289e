//! Converts a large protobuf response to JSON incrementally, for the gateway. `prost-reflect`, which converts small
//! ones, needs the whole message in memory, and many times its size.
//!
//! This relies on how Kontiki's own encoders behave: fields come in order, default values are omitted, and repeated
//! numbers are not packed.

use std::io::Write as _;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost_reflect::{FieldDescriptor, Kind, MessageDescriptor};

use super::json;
use crate::varint::take_varint;

/// A protobuf message, possibly nested, whose JSON object has been opened but not yet closed.
struct Open {
    message: MessageDescriptor,
    /// The offset in the protobuf input at which this message ends.
    end: usize,
    /// The field most recently written for this message.
    last: Option<WrittenField>,
}

#[derive(Clone, Copy)]
struct WrittenField {
    number: u32,
    /// Whether the field is repeated, in which case its JSON array is still open.
    is_list: bool,
}

impl Open {
    /// Writes what precedes a value of `field`: a comma within an array, or else the end of the previous field and
    /// the name of this one.
    fn begin_value(&mut self, field: &FieldDescriptor, out: &mut Vec<u8>) {
        let previous = self.last.replace(WrittenField { number: field.number(), is_list: field.is_list() });
        let before_name = match previous {
            Some(previous) if previous.is_list && previous.number == field.number() => {
                out.push(b',');
                return;
            }
            Some(previous) if previous.is_list => "],\"",
            Some(_) => ",\"",
            None => "\"",
        };
        let after_name = if field.is_list() { "\":[" } else { "\":" };
        for part in [before_name, field.name(), after_name] {
            out.extend_from_slice(part.as_bytes());
        }
    }
}

pub(super) struct Transcoder {
    /// The stack of messages whose JSON objects are still open, outermost first.
    open: Vec<Open>,
    /// How many input bytes have been converted. `pending` has the bytes after those, which do not form a complete
    /// token yet.
    position: usize,
    pending: Vec<u8>,
    /// Inside a `bytes` field, how many of its bytes remain to be converted to base64.
    bytes_remaining: Option<usize>,
    out: Vec<u8>,
}

impl Transcoder {
    /// Returns whether messages of this type can be converted incrementally. Kontiki's own `kontikipb` messages can't,
    /// because they use more field types, but their size is bounded.
    pub fn supports(message: &MessageDescriptor) -> bool {
        message.package_name() != "kontikipb"
    }

    pub fn new(message: MessageDescriptor, bytes: usize) -> Self {
        let open = vec![Open { message, end: bytes, last: None }];
        Self { open, position: 0, pending: Vec::new(), bytes_remaining: None, out: b"{".into() }
    }

    /// Returns whether the JSON output is complete. If it is not after the last input chunk, the message was malformed.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Consumes the next chunk of the protobuf message, and returns the JSON that it produces.
    pub fn push(&mut self, chunk: &[u8]) -> Vec<u8> {
        let input = [&self.pending, chunk].concat();
        self.out.reserve(input.len() * 3 / 2);
        let mut rest = &input[..];
        while let Some(used) = self.convert_token(rest) {
            rest = &rest[used..];
            self.position += used;
        }
        self.pending = rest.to_vec();
        std::mem::take(&mut self.out)
    }

    /// Converts the next protobuf token in `input` to JSON, and returns the number of input bytes consumed. Returns
    /// `None` if more input is needed.
    fn convert_token(&mut self, input: &[u8]) -> Option<usize> {
        if let Some(remaining) = self.bytes_remaining {
            return self.convert_base64(input, remaining);
        }
        if let Some(ended) = self.open.pop_if(|open| open.end <= self.position) {
            if ended.last.is_some_and(|field| field.is_list) {
                self.out.push(b']');
            }
            self.out.push(b'}');
            return Some(0);
        }

        let open = self.open.last_mut()?;
        let mut rest = input;
        let out = &mut self.out;
        // The lowest three bits of a tag are the wire type. `value` is a scalar, or the length of what follows.
        let number = (take_varint(&mut rest)? >> 3) as u32;
        let value = take_varint(&mut rest)?;
        let field = open.message.get_field(number)?;
        let head = input.len() - rest.len();
        let kind = field.kind();
        let text = if kind == Kind::String { rest.get(..value as usize)? } else { &[] };

        // Nothing is written before this point, because an incomplete token is read again with the next chunk.
        open.begin_value(&field, out);
        let written = match kind {
            Kind::Message(message) => {
                self.open.push(Open { message, end: self.position + head + value as usize, last: None });
                out.write_all(b"{")
            }
            Kind::Bytes => {
                self.bytes_remaining = Some(value as usize);
                out.write_all(b"\"")
            }
            Kind::String => out.write_all(json::text(&String::from_utf8_lossy(text)).as_bytes()),
            Kind::Enum(kind) if let Some(named) = kind.get_value(value as i32) => {
                write!(out, "\"{}\"", named.name())
            }
            Kind::Bool => write!(out, "{}", value != 0),
            Kind::Int64 => write!(out, "\"{}\"", value as i64),
            Kind::Uint64 => write!(out, "\"{value}\""),
            _ => write!(out, "{}", value as i64),
        };
        written.ok()?;
        Some(head + text.len())
    }

    /// Converts the start of `input`, within a `bytes` field that has `remaining` bytes to go. Returns as
    /// `convert_token` does.
    fn convert_base64(&mut self, input: &[u8], remaining: usize) -> Option<usize> {
        let used = if input.len() >= remaining {
            remaining
        } else if input.len() >= 3 {
            // Only whole groups of three bytes can be encoded without padding.
            input.len() / 3 * 3
        } else {
            return None;
        };
        let start = self.out.len();
        self.out.resize(start + used.div_ceil(3) * 4, 0);
        STANDARD.encode_slice(&input[..used], &mut self.out[start..]).ok()?;

        if used < remaining {
            self.bytes_remaining = Some(remaining - used);
        } else {
            self.bytes_remaining = None;
            self.out.push(b'"');
        }
        Some(used)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, Value};

    use super::*;
    use crate::wire::DESCRIPTORS;

    /// Builds a message of the given type with every field set, down to a fixed nesting depth.
    fn filled(message: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut filled_in = DynamicMessage::new(message.clone());
        if depth < 5 {
            for field in message.fields() {
                let value = match field.kind() {
                    Kind::Message(inner) => Value::Message(filled(&inner, depth + 1)),
                    Kind::Bytes => Value::Bytes(vec![0xfb; 130 + field.number() as usize].into()),
                    Kind::String => Value::String("<ü\"\n".into()),
                    Kind::Enum(_) => Value::EnumNumber(1),
                    Kind::Bool => Value::Bool(true),
                    Kind::Int64 => Value::I64(-5),
                    Kind::Uint64 => Value::U64(u64::MAX),
                    Kind::Uint32 => Value::U32(u32::MAX),
                    other => panic!("{} is a {other:?}", field.full_name()),
                };
                let list =
                    || Value::List(vec![value.clone(), Value::default_value(&field.kind()), value.clone()]);
                filled_in.set_field(&field, if field.is_list() { list() } else { value.clone() });
            }
        }
        filled_in
    }

    #[test]
    fn chunked_json_matches_whole_json_for_every_response_type() {
        let methods = DESCRIPTORS.services().flat_map(|service| service.methods().collect::<Vec<_>>());
        for message in methods.map(|method| method.output()).filter(Transcoder::supports) {
            let bytes = filled(&message, 0).encode_to_vec();
            let whole = json::Json(message.clone()).encode(bytes.clone().into()).expect("it is valid");
            for chunk in [1, 2, 7, 100, 1 << 20] {
                let mut transcoder = Transcoder::new(message.clone(), bytes.len());
                let text: Vec<u8> = bytes.chunks(chunk).flat_map(|chunk| transcoder.push(chunk)).collect();
                assert_eq!(
                    (String::from_utf8_lossy(&text), transcoder.is_done()),
                    (whole.as_str().into(), true)
                );
            }
        }
    }
}
