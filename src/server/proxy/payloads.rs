//! Implements the gRPC proxy's `--experimental-enable-grpc-logging`. It wraps request and response bodies, and logs
//! each gRPC message as JSON, with the same log messages and fields as etcd.

use std::{net::SocketAddr, sync::Arc};

use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::{HeaderMap, body::Body};
use prost_reflect::{DynamicMessage, MessageDescriptor, MethodDescriptor, Value};
use tonic::{Code, Status};

use crate::wire::{DESCRIPTORS, grpc::PREFIX_BYTES};

/// The maximum size, in bytes, of a gRPC message whose content is logged. A larger message is logged with empty
/// content.
const MESSAGE_BYTES_MAX: usize = 2 << 20;

/// The protobuf fields whose values are redacted in the log.
const SECRETS: [&str; 3] = ["password", "hashedPassword", "token"];

/// The context for logging the messages of one gRPC call: its method and the client's address.
pub(super) struct Logged {
    method: MethodDescriptor,
    peer: String,
}

impl Logged {
    /// Creates the logging context for a call to the gRPC method at `path`. Returns `None` if `path` is not a method of
    /// etcd's API.
    pub(super) fn of(path: &str, peer: Option<SocketAddr>) -> Option<Arc<Self>> {
        let (service, name) = path.trim_start_matches('/').split_once('/')?;
        let method =
            DESCRIPTORS.get_service_by_name(service)?.methods().find(|method| method.name() == name)?;
        let peer = peer.map(|peer| peer.to_string()).unwrap_or_default();
        Some(Arc::new(Self { method, peer }))
    }

    /// Wraps a request body so that each gRPC message in it is logged as it is read.
    pub(super) fn request<B>(self: Arc<Self>, body: B) -> impl Body<Data = Bytes, Error = B::Error> + Send
    where
        B: Body<Data = Bytes> + Send,
    {
        let mut messages = Messages::default();
        body.map_frame(move |frame| {
            let Some(data) = frame.data_ref() else { return frame };
            for message in messages.feed(data) {
                tracing::info!(
                    "grpc.request.content" = format_message(self.method.input(), message),
                    "grpc.service" = self.method.parent_service().full_name(),
                    "grpc.method" = self.method.name(),
                    "peer.address" = self.peer,
                    "received payload logged as grpc.request.content field"
                );
            }
            frame
        })
    }

    /// Wraps a response body so that each gRPC message in it is logged as it is sent. An error status in `headers` or
    /// in the trailers is logged too.
    pub(super) fn response<B>(
        self: Arc<Self>,
        headers: &HeaderMap,
        body: B,
    ) -> impl Body<Data = Bytes, Error = B::Error> + Send + use<B>
    where
        B: Body<Data = Bytes> + Send,
    {
        self.log_status(headers);
        let mut messages = Messages::default();
        body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                for message in messages.feed(data) {
                    self.log_response(&format_message(self.method.output(), message), None);
                }
            }
            if let Some(trailers) = frame.trailers_ref() {
                self.log_status(trailers);
            }
            frame
        })
    }

    fn log_status(&self, headers: &HeaderMap) {
        if let Some(status) = Status::from_header_map(headers)
            && status.code() != Code::Ok
        {
            let error = format!("rpc error: code = {:?} desc = {}", status.code(), status.message());
            self.log_response("", Some(&error));
        }
    }

    fn log_response(&self, content: &str, error: Option<&str>) {
        tracing::info!(
            "grpc.response.error" = error,
            "grpc.response.content" = content,
            "grpc.service" = self.method.parent_service().full_name(),
            "grpc.method" = self.method.name(),
            "peer.address" = self.peer,
            "returned response payload logged as grpc.response.content field"
        );
    }
}

/// Formats a protobuf message of the type `kind` as JSON, with secrets redacted. Returns an empty string if `message`
/// is `None` or cannot be decoded.
fn format_message(kind: MessageDescriptor, message: Option<Bytes>) -> String {
    let Some(bytes) = message else { return String::new() };
    let Ok(mut message) = DynamicMessage::decode(kind, bytes) else { return String::new() };
    for name in SECRETS {
        if message.has_field_by_name(name) {
            message.set_field_by_name(name, Value::String("[redacted]".into()));
        }
    }
    serde_json::to_string(&message).unwrap_or_default()
}

/// An incremental parser that splits the data of an HTTP body into length-prefixed gRPC messages.
#[derive(Default)]
struct Messages {
    buffer: BytesMut,
    /// The number of bytes still to be discarded of a message that is compressed or too long to log.
    bytes_to_skip: usize,
}

impl Messages {
    /// Consumes the next chunk of the body, and returns the gRPC messages found so far. A message that is compressed or
    /// too long appears as `None`.
    fn feed(&mut self, data: &[u8]) -> Vec<Option<Bytes>> {
        self.buffer.extend_from_slice(data);
        let mut messages = Vec::new();
        loop {
            let skipped = self.bytes_to_skip.min(self.buffer.len());
            self.bytes_to_skip -= skipped;
            self.buffer.advance(skipped);

            let Some(&[compressed, length @ ..]) = self.buffer.first_chunk::<PREFIX_BYTES>() else {
                return messages;
            };
            let length = u32::from_be_bytes(length) as usize;
            if compressed != 0 || length > MESSAGE_BYTES_MAX {
                self.bytes_to_skip = PREFIX_BYTES + length;
                messages.push(None);
            } else if self.buffer.len() >= PREFIX_BYTES + length {
                let framed = self.buffer.split_to(PREFIX_BYTES + length).freeze();
                messages.push(Some(framed.slice(PREFIX_BYTES..)));
            } else {
                return messages;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::wire::etcdserverpb::AuthUserAddRequest;

    #[test]
    fn messages_are_found_wherever_the_body_is_cut() {
        let body = b"\0\0\0\0\x02ab\x01\0\0\0\x03zip\0\0\0\0\0\0\x7f\0\0\0long";
        for length in 1..=body.len() {
            let mut messages = Messages::default();
            let found: Vec<_> = body.chunks(length).flat_map(|data| messages.feed(data)).collect();
            assert_eq!(found, [Some(Bytes::from("ab")), None, Some(Bytes::new()), None]);
            assert!(messages.buffer.is_empty());
        }
    }

    #[test]
    fn passwords_are_not_logged() {
        let logged = Logged::of("/etcdserverpb.Auth/UserAdd", None).expect("a method");
        let request =
            AuthUserAddRequest { name: "a".into(), password: "secret".into(), ..Default::default() };
        let content = format_message(logged.method.input(), Some(request.encode_to_vec().into()));
        assert_eq!(content, r#"{"name":"a","password":"[redacted]"}"#);
    }
}
