//! Summarizes a request for the request log and the list of slow requests. The summary is in protobuf's text format,
//! with each value replaced by its size.

use std::fmt::Write as _;

use prost::Message as _;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, Value};

use crate::{
    go,
    wire::{DESCRIPTORS, grpc::PREFIX_BYTES},
};

/// Returns the length of a request's message, read from the gRPC prefix at the start of `body`.
pub(in crate::server::api) fn message_bytes(body: &[u8]) -> Option<u32> {
    let length = body.get(1..PREFIX_BYTES)?;
    length.try_into().ok().map(u32::from_be_bytes)
}

/// Formats a `KV` request as text from `body`, the start of its body; fields beyond that are omitted. Returns `None`
/// for a compressed request, and for other services, whose requests may contain a password.
pub(in crate::server::api) fn format_request(service: &str, method: &str, body: &[u8]) -> Option<String> {
    let is_compressed = *body.first()? != 0;
    if is_compressed {
        return None;
    }
    let message = body.get(PREFIX_BYTES..)?;
    let service = DESCRIPTORS.get_service_by_name(service).filter(|service| service.name() == "KV")?;
    let method = service.methods().find(|known| known.name() == method)?;

    let mut request = DynamicMessage::new(method.input());
    // Decoding fails if the message continues in later frames, but keeps the fields read so far.
    let _ = request.merge(message);
    let mut text = String::new();
    write_fields(&request, &mut text);
    Some(text)
}

fn write_fields(message: &DynamicMessage, out: &mut String) {
    for (field, value) in message.fields() {
        match value {
            Value::List(values) => {
                for value in values {
                    write_field(&field, value, out);
                }
            }
            value => write_field(&field, value, out),
        }
    }
}

fn write_field(field: &FieldDescriptor, value: &Value, out: &mut String) {
    let name = field.name();
    let written = match value {
        Value::Bytes(bytes) if name == "value" => write!(out, "value_size:{} ", bytes.len()),
        Value::Bytes(bytes) => write!(out, "{name}:{} ", go::quote(bytes)),
        Value::String(text) => write!(out, "{name}:{} ", go::quote(text.as_bytes())),
        Value::Message(message) => {
            let _ = write!(out, "{name}:<");
            write_fields(message, out);
            write!(out, "> ")
        }
        Value::EnumNumber(number) => match field.kind() {
            Kind::Enum(kind) if let Some(known) = kind.get_value(*number) => {
                write!(out, "{name}:{} ", known.name())
            }
            _ => write!(out, "{name}:{number} "),
        },
        Value::Bool(value) => write!(out, "{name}:{value} "),
        Value::I64(value) => write!(out, "{name}:{value} "),
        other => write!(out, "{name}:{other:?} "),
    };
    written.expect("failed to write to a String");
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::etcdserverpb::{
        Compare, PutRequest, RangeRequest, RequestOp, TxnRequest, compare::TargetUnion, request_op::Request,
    };

    fn body(message: &impl prost::Message) -> Vec<u8> {
        let mut body = vec![0];
        body.extend((message.encoded_len() as u32).to_be_bytes());
        message.encode(&mut body).expect("there is room");
        body
    }

    #[test]
    fn keys_are_logged_and_values_are_not() {
        let put = PutRequest { key: "slow".into(), value: "secret".into(), lease: 7, ..Default::default() };
        let summary =
            |method, body: &[u8]| format_request("etcdserverpb.KV", method, body).expect("it is known");
        assert_eq!(summary("Put", &body(&put)), r#"key:"slow" value_size:6 lease:7 "#);
        assert_eq!(message_bytes(&body(&put)), Some(16));
        assert_eq!(summary("Put", &body(&put)[..12]), r#"key:"slow" "#, "the first frame of several");
        let range =
            RangeRequest { key: "a".into(), range_end: "\0".into(), sort_order: 2, ..Default::default() };
        assert_eq!(summary("Range", &body(&range)), r#"key:"a" range_end:"\x00" sort_order:DESCEND "#);
        let compare =
            Compare { key: "k".into(), target_union: Some(TargetUnion::Version(0)), ..Default::default() };
        let success = vec![RequestOp { request: Some(Request::RequestPut(put)) }];
        let txn = TxnRequest { compare: vec![compare], success, failure: Vec::new() };
        assert_eq!(
            summary("Txn", &body(&txn)),
            r#"compare:<key:"k" version:0 > success:<request_put:<key:"slow" value_size:6 lease:7 > > "#
        );
        assert_eq!(format_request("etcdserverpb.Auth", "UserAdd", &body(&range)), None);
    }
}
