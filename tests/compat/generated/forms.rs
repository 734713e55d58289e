//! Encodes the requests of the generated sessions, as protobuf or in the various JSON styles that clients use. Some
//! encodings are deliberately malformed.

use prost::Message;
use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::Value;

use super::{methods::Method, requests::Requests};

pub enum Body {
    Grpc(Vec<u8>),
    Json(String),
}

impl Body {
    /// Returns the request's method and body as text, for the report of a differing response.
    pub fn shown(&self, method: &Method, message: &prost_reflect::MessageDescriptor) -> String {
        match self {
            Self::Json(text) => format!("/v3/{} {text}", method.path),
            Self::Grpc(bytes) => {
                let read = DynamicMessage::decode(message.clone(), &bytes[..]).ok();
                let text = read.and_then(|read| serde_json::to_string(&read).ok());
                format!("{} {}", method.name, text.unwrap_or_else(|| format!("{bytes:x?}")))
            }
        }
    }
}

/// Encodes `message` as a request body, occasionally a malformed one. If the method has a gateway path, one request in
/// three is JSON; the others are protobuf.
pub fn body(requests: &mut Requests, method: &Method, message: DynamicMessage) -> Body {
    if !method.path.is_empty() && requests.one_in(3) {
        return Body::Json(json(requests, method, &message));
    }
    let mut bytes = message.encode_to_vec();
    match requests.below(100) {
        // Add a field that no etcd version knows, after or before the other fields.
        0 => bytes.extend([0xc0, 0x3e, 0x01]),
        1 => bytes.splice(0..0, [0xc2, 0x3e, 0x02, 0x08, 0x01]).for_each(drop),
        // The last byte is missing.
        2 => drop(bytes.pop()),
        _ => {}
    }
    Body::Grpc(bytes)
}

fn json(requests: &mut Requests, method: &Method, message: &DynamicMessage) -> String {
    let options = SerializeOptions::new()
        .use_proto_field_name(!requests.one_in(3))
        .stringify_64_bit_integers(!requests.one_in(3))
        .use_enum_numbers(requests.one_in(3))
        .skip_default_fields(!requests.one_in(5));
    let mut text = Vec::new();
    message
        .serialize_with_options(&mut serde_json::Serializer::new(&mut text), &options)
        .expect("it has a form");
    let text = String::from_utf8(text).expect("JSON is text");
    // If the request lost its lease id, the server would create a lease that expires during the session.
    let steady = !["lease", "lock", "election"].iter().any(|service| method.path.starts_with(service));
    // Kontiki's errors for malformed JSON follow 3.5, so sessions that are compared only with 3.7 send none.
    match if requests.later() { 60 } else { requests.below(60) } {
        0 => text[..text.len() - 1].to_owned(),
        1 => text.replacen('{', "{\"unknown\":{\"a\":[1]},", 1).replace(",}", "}"),
        2 | 3 if steady => with_mistyped_field(requests, &text),
        4 => text.replacen("\":\"", "\":\"*", 1),
        5 => text.replacen("\":\"", "\":[\"", 1),
        6 if steady => ["", "[]", "null", "{}x", " { } ", "7", "\"a\"", "true"][requests.below(8)].to_owned(),
        _ => text,
    }
}

/// Returns the JSON object `text` with one random top-level field set to a random value, usually of the wrong type.
fn with_mistyped_field(requests: &mut Requests, text: &str) -> String {
    let mut value: Value = serde_json::from_str(text).expect("it was just written");
    let fields = value.as_object_mut().expect("a message is an object");
    if !fields.is_empty() {
        let at = requests.below(fields.len());
        let other = ["null", "true", "1", "-1", "1.5", "1e3", "\"1\"", "\"\"", "[]", "[1]", "{}", "\"a b\""];
        let other = other[requests.below(other.len())];
        let field = fields.values_mut().nth(at).expect("it is below their number");
        *field = serde_json::from_str(other).expect("it is JSON");
    }
    value.to_string()
}
