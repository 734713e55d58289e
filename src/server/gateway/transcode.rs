//! Turns a large message into JSON piece by piece. `prost-reflect` needs the whole message, and many times its size.
//!
//! It relies on what our own encoders do: fields come in order, defaults are left out, and no number is packed.

use std::io::Write as _;

use base64::{Engine as _, engine::general_purpose::STANDARD};
use prost_reflect::{Kind, MessageDescriptor};

use super::json;
use crate::varint::take_varint;

/// A message whose fields are being written.
struct Open {
    message: MessageDescriptor,
    /// Where it ends in the input.
    end: usize,
    /// The number of its last field, and whether that is repeated.
    last: Option<(u32, bool)>,
}

pub(super) struct Transcoder {
    /// The outermost first.
    open: Vec<Open>,
    /// How much of the input is written, and the bytes after it that are no whole token yet.
    position: usize,
    pending: Vec<u8>,
    /// How much is left of a field of bytes.
    bytes_left: Option<usize>,
    out: Vec<u8>,
}

impl Transcoder {
    /// Kontiki's own messages have more kinds of fields, and limited sizes.
    pub fn supports(message: &MessageDescriptor) -> bool {
        message.package_name() != "kontikipb"
    }

    pub fn new(message: MessageDescriptor, bytes: usize) -> Self {
        let open = vec![Open { message, end: bytes, last: None }];
        Self { open, position: 0, pending: Vec::new(), bytes_left: None, out: b"{".into() }
    }

    /// Whether the JSON is complete. If it is not after the last piece, the message was malformed.
    pub fn is_done(&self) -> bool {
        self.open.is_empty()
    }

    /// Takes the next piece of the message, and returns more JSON.
    pub fn push(&mut self, piece: &[u8]) -> Vec<u8> {
        let input = [&self.pending, piece].concat();
        self.out.reserve(input.len() * 3 / 2);
        let mut rest = &input[..];
        while let Some(used) = self.token(rest) {
            (rest, self.position) = (&rest[used..], self.position + used);
        }
        self.pending = rest.to_vec();
        std::mem::take(&mut self.out)
    }

    /// Writes what `input` begins with, and returns its length. None if more input is needed.
    fn token(&mut self, input: &[u8]) -> Option<usize> {
        if let Some(left) = self.bytes_left {
            return self.base64(input, left);
        }
        if let Some(ended) = self.open.pop_if(|open| open.end <= self.position) {
            self.out.extend_from_slice(if matches!(ended.last, Some((_, true))) { b"]}" } else { b"}" });
            return Some(0);
        }
        let (open, mut rest, out) = (self.open.last_mut()?, input, &mut self.out);
        let (number, value) = ((take_varint(&mut rest)? >> 3) as u32, take_varint(&mut rest)?);
        let (field, head) = (open.message.get_field(number)?, input.len() - rest.len());
        let kind = field.kind();
        let text = if kind == Kind::String { rest.get(..value as usize)? } else { &[] };
        match open.last.replace((number, field.is_list())) {
            Some((last, true)) if last == number => out.push(b','),
            last => {
                let before = last.map_or("\"", |(_, is_list)| if is_list { "],\"" } else { ",\"" });
                for part in [before, field.name(), if field.is_list() { "\":[" } else { "\":" }] {
                    out.extend_from_slice(part.as_bytes());
                }
            }
        }
        let written = match kind {
            Kind::Message(message) => {
                self.open.push(Open { message, end: self.position + head + value as usize, last: None });
                out.write_all(b"{")
            }
            Kind::Bytes => {
                self.bytes_left = Some(value as usize);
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
        written.ok().map(|()| head + text.len())
    }

    fn base64(&mut self, input: &[u8], left: usize) -> Option<usize> {
        let used =
            if input.len() >= left { left } else { Some(input.len() / 3 * 3).filter(|whole| *whole > 0)? };
        let start = self.out.len();
        self.out.resize(start + used.div_ceil(3) * 4, 0);
        STANDARD.encode_slice(&input[..used], &mut self.out[start..]).ok()?;
        self.bytes_left = Some(left - used).filter(|left| *left > 0);
        self.out.extend(self.bytes_left.is_none().then_some(b'"'));
        Some(used)
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;
    use prost_reflect::{DynamicMessage, Value};

    use super::*;
    use crate::wire::DESCRIPTORS;

    /// A message with all its fields set.
    fn filled(message: &MessageDescriptor, depth: usize) -> DynamicMessage {
        let mut filled_in = DynamicMessage::new(message.clone());
        for field in message.fields().filter(|_| depth < 5) {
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
        filled_in
    }

    #[test]
    fn each_response_has_the_same_json_in_pieces() {
        let methods = DESCRIPTORS.services().flat_map(|service| service.methods().collect::<Vec<_>>());
        for message in methods.map(|method| method.output()).filter(Transcoder::supports) {
            let bytes = filled(&message, 0).encode_to_vec();
            let whole = json::Json(message.clone()).encode(bytes.clone().into()).expect("it is valid");
            for piece in [1, 2, 7, 100, 1 << 20] {
                let mut transcoder = Transcoder::new(message.clone(), bytes.len());
                let text: Vec<u8> = bytes.chunks(piece).flat_map(|piece| transcoder.push(piece)).collect();
                assert_eq!(
                    (String::from_utf8_lossy(&text), transcoder.is_done()),
                    (whole.as_str().into(), true)
                );
            }
        }
    }
}
