//! What a request looks like on its way: JSON in the ways that clients write it, or bytes; now and then neither.

use prost::Message;
use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::Value;

use super::{methods::Method, requests::Requests};

pub enum Body {
    Grpc(Vec<u8>),
    Json(String),
}

impl Body {
    /// For whoever looks into a difference.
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

/// One request in three is JSON, if its method has a path.
pub fn body(requests: &mut Requests, method: &Method, message: DynamicMessage) -> Body {
    if !method.path.is_empty() && requests.one_in(3) {
        return Body::Json(json(requests, method, &message));
    }
    let mut bytes = message.encode_to_vec();
    match requests.below(100) {
        // A field that no version knows, before and behind the others.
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
    // Without a lease, the server would make one that ends during the session.
    let steady = !["lease", "lock", "election"].iter().any(|service| method.path.starts_with(service));
    // The texts for wrong JSON are those of 3.5.
    match if requests.later() { 60 } else { requests.below(60) } {
        0 => text[..text.len() - 1].to_owned(),
        1 => text.replacen('{', "{\"unknown\":{\"a\":[1]},", 1).replace(",}", "}"),
        2 | 3 if steady => confused(requests, &text),
        4 => text.replacen("\":\"", "\":\"*", 1),
        5 => text.replacen("\":\"", "\":[\"", 1),
        6 if steady => ["", "[]", "null", "{}x", " { } ", "7", "\"a\"", "true"][requests.below(8)].to_owned(),
        _ => text,
    }
}

/// One of the outer fields gets a value of another type.
fn confused(requests: &mut Requests, text: &str) -> String {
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
