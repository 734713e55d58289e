//! Converts Kontiki's errors into gRPC statuses with etcd's codes and texts, and rewords tonic's own errors to match
//! etcd's. The handlers and the router rely on it, so that the mapping is in one place.

use tonic::{Code, Status};

use super::{RequestContext, WriteError};
use crate::{error::Refusal, wire::grpc::split_path};

impl From<WriteError> for Status {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::Refused(refusal) => refusal.into(),
            WriteError::OverQuota(text) => Self::resource_exhausted(text),
        }
    }
}

/// Returns a replacement for the error `status` of a unary call, if the client's API version expects a different gRPC
/// code for that error.
pub(super) fn for_client(status: &Status, context: &RequestContext) -> Option<Status> {
    let refusal = Refusal::of_text(status.message())?;
    let code = context.client_version?.code(refusal);
    if code == refusal.code() {
        return None;
    }
    Some(Status::new(Code::from_i32(code as i32), status.message()))
}

/// Returns an `Internal` status for a bug in the member, such as a reply of the wrong type or a truncated body.
pub(super) fn internal(what: &'static str) -> Status {
    Status::internal(what)
}

/// The error text for when the member's reply does not match the type of the proposed command.
pub(super) const OTHER_REPLY: &str = "unexpected response type for the request";

/// Converts an error of the lock or election service to a status with code `Unknown`. etcd serves these through an
/// internal client, whose errors lose their codes. The exception is `Stopped`, which stays `Unavailable`, as etcd's
/// clients see a closed connection then.
pub(super) fn without_code(refusal: Refusal) -> Status {
    if refusal == Refusal::Stopped { refusal.into() } else { Status::unknown(refusal.to_string()) }
}

/// Returns the status that closes a watch stream created before authentication was enabled. The code is `Unavailable`,
/// which makes etcd's clients log in, if they have a password, and resume their watches.
pub(super) fn auth_enabled() -> Status {
    Status::unavailable(
        "etcdserver: permission denied: authentication was enabled after this watch was created",
    )
}

pub(super) fn unknown_service(service: &str) -> Status {
    Status::unimplemented(format!("unknown service {service}"))
}

pub(super) fn unknown_method(path: &str) -> Status {
    let (service, method) = split_path(path);
    Status::unimplemented(format!("unknown method {method} for service {service}"))
}

pub(super) fn unknown_compression(name: &str) -> Status {
    Status::unimplemented(format!("grpc: Decompressor is not installed for grpc-encoding {name:?}"))
}

/// The prefix of tonic's error text for a message over the size limit.
const TONIC_TOO_LARGE: &str = "Error, decoded message length too large: found ";

/// The prefix of tonic's error text for a message that can't be decompressed.
const TONIC_DECOMPRESSING: &str = "Error decompressing: ";

/// Rewords tonic's own errors to the codes and texts that etcd's clients expect. Any other status is returned
/// unchanged.
pub(super) fn from_transport(status: Status, message_bytes_max: usize) -> Status {
    match etcd_wording(status.code(), status.message(), message_bytes_max) {
        Some((code, text)) => Status::new(code, text),
        None => status,
    }
}

/// Returns whether `status` says that a request was larger than the member allows, before or after [`etcd_wording`].
pub(super) fn is_too_large(status: &Status) -> bool {
    let text = status.message();
    if text.starts_with(TONIC_TOO_LARGE) || text.starts_with(GRPC_TOO_LARGE) {
        return true;
    }
    status.code() == Code::InvalidArgument && Refusal::of_text(text) == Some(Refusal::RequestTooLarge)
}

/// The start of grpc-go's error for a message above its size limit.
const GRPC_TOO_LARGE: &str = "grpc: received message larger than max";

/// Returns etcd's code and text for one of tonic's own errors, or `None` if the error needs no rewording.
pub(super) fn etcd_wording(code: Code, text: &str, message_bytes_max: usize) -> Option<(Code, String)> {
    if let Some(rest) = text.strip_prefix(TONIC_TOO_LARGE) {
        let found = rest.split(' ').next().unwrap_or_default();
        let text = format!("{GRPC_TOO_LARGE} ({found} vs. {message_bytes_max})");
        return Some((Code::ResourceExhausted, text));
    }
    if let Some(why) = text.strip_prefix(TONIC_DECOMPRESSING) {
        let text = match code {
            Code::ResourceExhausted => {
                format!("grpc: received message after decompression larger than max {message_bytes_max}")
            }
            _ => {
                let why = why.strip_suffix(", while sending request").unwrap_or(why);
                format!("grpc: failed to decompress the message: gzip: {why}")
            }
        };
        return Some((code, text));
    }
    if text.contains("received message with compressed-flag but no grpc-encoding") {
        return Some((code, "grpc: compressed flag set with identity or empty encoding".into()));
    }
    if code == Code::Internal && text.starts_with("failed to decode Protobuf message") {
        return Some((code, format!("grpc: error unmarshalling request: {text}")));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_keeps_its_code_and_text() {
        let status = Status::from(Refusal::TooManyRequests);
        assert_eq!((status.code(), status.message()), (Code::Unknown, "etcdserver: too many requests"));
        let status = Status::from(Refusal::Compacted);
        assert_eq!(status.code(), Code::OutOfRange);
        assert_eq!(status.message(), "etcdserver: mvcc: required revision has been compacted");
    }

    #[test]
    fn oversized_message_is_rejected_with_etcds_error_text() {
        let tonic =
            "Error, decoded message length too large: found 2200010 bytes, the limit is: 2097152 bytes";
        let status = from_transport(Status::out_of_range(tonic), 2_097_152);
        assert_eq!(status.code(), Code::ResourceExhausted);
        assert_eq!(status.message(), "grpc: received message larger than max (2200010 vs. 2097152)");
    }

    #[test]
    fn other_statuses_are_not_reworded() {
        let status = from_transport(Status::cancelled("gone"), 1);
        assert_eq!((status.code(), status.message()), (Code::Cancelled, "gone"));
    }
}
