//! Converts whole protobuf messages to and from JSON, in the format of etcd's gateway: field names as in the `.proto`
//! files, 64-bit integers as strings, bytes in base64, and empty fields omitted. Type errors get Go's texts.

use base64::{
    DecodeError, Engine, alphabet,
    engine::{
        DecodePaddingMode,
        general_purpose::{GeneralPurpose, GeneralPurposeConfig, STANDARD},
    },
};
use bytes::Bytes;
use prost::Message;
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor, SerializeOptions};
use serde_json::{Number, Value};
use tonic::Status;

use super::syntax;

/// Converts protobuf messages of one type, given by its descriptor, to and from JSON.
pub(super) struct Json(pub MessageDescriptor);

impl Json {
    /// Converts an encoded message to JSON.
    pub fn encode(&self, message: Bytes) -> Result<String, Status> {
        let message = DynamicMessage::decode(self.0.clone(), message).map_err(marshal_error)?;
        let mut text = Vec::new();
        let options = SerializeOptions::new().use_proto_field_name(true);
        let mut serializer = serde_json::Serializer::new(&mut text);
        message.serialize_with_options(&mut serializer, &options).map_err(marshal_error)?;
        let text = String::from_utf8(text).map_err(marshal_error)?;
        Ok(escape_html(text))
    }

    /// Converts a client's JSON to an encoded protobuf message. Unknown fields are ignored.
    pub fn decode(&self, mut value: Value) -> Result<Vec<u8>, Status> {
        check_types(&mut value, &self.0).map_err(Status::invalid_argument)?;
        if value.is_null() {
            return Ok(Vec::new());
        }
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let message = DynamicMessage::deserialize_with_options(self.0.clone(), value, &options)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        Ok(message.encode_to_vec())
    }
}

fn marshal_error(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("failed to marshal response to JSON: {error}"))
}

/// Checks the types in a JSON `value` against the descriptor `message`, and returns Go's error text on a mismatch.
/// `null` means that a field is unset. Also strips line breaks from base64 strings.
fn check_types(value: &mut Value, message: &MessageDescriptor) -> Result<(), String> {
    let fields = match value {
        Value::Null => return Ok(()),
        Value::Object(fields) => fields,
        other => return Err(type_error(other, "map[string]json.RawMessage")),
    };
    for (name, value) in fields {
        let field = message.get_field_by_json_name(name).or_else(|| message.get_field_by_name(name));
        let Some(field) = field else { continue };
        match value {
            Value::Null => {}
            Value::Array(values) if field.is_list() => {
                for value in values {
                    check_one(value, &field.kind())?;
                }
            }
            other if field.is_list() => return Err(type_error(other, "[]json.RawMessage")),
            value => check_one(value, &field.kind())?,
        }
    }
    Ok(())
}

fn check_one(value: &mut Value, kind: &Kind) -> Result<(), String> {
    match (kind, value) {
        (Kind::Message(inner), value) => check_types(value, inner),
        (Kind::Enum(kind), Value::String(text)) if kind.get_value_by_name(text).is_none() => {
            // The error text quotes the value's JSON form, which has quotes of its own.
            let as_json = Value::from(text.as_str()).to_string();
            let quoted = Value::from(as_json);
            Err(format!("unknown value {quoted} for enum {}", kind.full_name()))
        }
        (Kind::Bytes, Value::String(text)) => {
            text.retain(|letter| !matches!(letter, '\r' | '\n'));
            check_base64(text)
        }
        (Kind::Int64 | Kind::Uint64 | Kind::Int32 | Kind::Uint32, Value::String(text)) => {
            // Go removes the quotes and reads the rest as JSON.
            match serde_json::from_str(text) {
                Ok(mut value) => check_one(&mut value, kind),
                Err(_) if text.trim().is_empty() => Err("unexpected end of JSON input".to_owned()),
                Err(error) => Err(syntax::error_text(text.as_bytes()).unwrap_or_else(|| error.to_string())),
            }
        }
        (Kind::Bool, Value::Bool(_)) | (Kind::String | Kind::Enum(_), Value::String(_)) => Ok(()),
        (kind, Value::Number(number)) if fits(number, kind) => Ok(()),
        (kind, other) => Err(type_error(other, go_type(kind))),
    }
}

/// Validates a base64 string leniently, accepting anything that some etcd version accepts: the URL-safe alphabet,
/// missing padding, and non-zero trailing bits.
fn check_base64(text: &str) -> Result<(), String> {
    const LAX: GeneralPurposeConfig = GeneralPurposeConfig::new()
        .with_decode_allow_trailing_bits(true)
        .with_decode_padding_mode(DecodePaddingMode::Indifferent);
    for alphabet in [&alphabet::STANDARD, &alphabet::URL_SAFE] {
        if GeneralPurpose::new(alphabet, LAX).decode(text).is_ok() {
            return Ok(());
        }
    }
    let at = match STANDARD.decode(text) {
        Err(DecodeError::InvalidByte(at, _) | DecodeError::InvalidLastSymbol(at, _)) => at,
        _ => text.len(),
    };
    Err(format!("illegal base64 data at input byte {at}"))
}

fn fits(number: &Number, kind: &Kind) -> bool {
    match kind {
        Kind::Int64 => number.is_i64(),
        Kind::Uint64 => number.is_u64(),
        Kind::Int32 | Kind::Enum(_) => number.as_i64().is_some_and(|number| i32::try_from(number).is_ok()),
        Kind::Uint32 => number.as_u64().is_some_and(|number| u32::try_from(number).is_ok()),
        _ => false,
    }
}

/// Returns the name of the Go type for a protobuf field of this `kind`, for use in error texts.
fn go_type(kind: &Kind) -> &'static str {
    match kind {
        Kind::Bool => "bool",
        Kind::String => "string",
        Kind::Bytes => "[]uint8",
        Kind::Int64 => "int64",
        Kind::Uint64 => "uint64",
        Kind::Int32 => "int32",
        Kind::Uint32 => "uint32",
        _ => "protoreflect.EnumNumber",
    }
}

/// Formats Go's "cannot unmarshal" error for a JSON `value` that does not fit `go_type`. Like Go, it includes a
/// number's value only if the target type is numeric.
fn type_error(value: &Value, go_type: &str) -> String {
    let found = match value {
        Value::Null => "null".to_owned(),
        Value::Bool(_) => "bool".to_owned(),
        Value::Number(number) if go_type.contains("int") && go_type != "[]uint8" => {
            format!("number {number}")
        }
        Value::Number(_) => "number".to_owned(),
        Value::String(_) => "string".to_owned(),
        Value::Array(_) => "array".to_owned(),
        Value::Object(_) => "object".to_owned(),
    };
    format!("json: cannot unmarshal {found} into Go value of type {go_type}")
}

/// Quotes and escapes `text` as a JSON string, the way Go does.
pub(super) fn text(text: &str) -> String {
    escape_html(Value::from(text).to_string())
}

/// Escapes the characters in `json` that are special in HTML, as Go's JSON library does. A plain replacement is safe,
/// because these characters can occur only inside JSON strings.
fn escape_html(mut json: String) -> String {
    if !json.contains(['<', '>', '&', '\u{2028}', '\u{2029}']) {
        return json;
    }
    let escapes = [('<', "003c"), ('>', "003e"), ('&', "0026"), ('\u{2028}', "2028"), ('\u{2029}', "2029")];
    for (letter, code) in escapes {
        json = json.replace(letter, &format!("\\u{code}"));
    }
    json
}
