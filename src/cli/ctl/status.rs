//! Classifies the errors that a reverse proxy causes, as Go's gRPC does.
//!
//! A proxy sends error pages and cuts idle streams. tonic reports both only as text.

use hyper::StatusCode;
use tonic::{Code, Status};

const HTTP_ERROR: &str = "unexpected HTTP status code received from server";

/// Gives an error page, or a stream that was cut, a code that says whether to retry. Other statuses are unchanged.
pub fn classified(status: Status) -> Status {
    if status.code() == Code::Unknown && status.message().contains("missing grpc-status trailer") {
        return Status::unavailable("the stream was closed without a status");
    }
    let Some(http) = error_page(&status) else { return status };
    let code = match http.as_u16() {
        400 => Code::Internal,
        401 => Code::Unauthenticated,
        403 => Code::PermissionDenied,
        404 => Code::Unimplemented,
        429 | 502..=504 => Code::Unavailable,
        _ => Code::Unknown,
    };
    let reason = http.canonical_reason().unwrap_or_default();
    Status::new(code, format!("{HTTP_ERROR}: {} ({reason})", http.as_u16()))
}

/// The HTTP status of a page that tonic failed to decode as a message.
fn error_page(status: &Status) -> Option<StatusCode> {
    let (_, rest) = status.message().split_once(" while receiving response with status: ")?;
    let http: StatusCode = rest.get(..3)?.parse().ok()?;
    (status.code() == Code::Internal && http != StatusCode::OK).then_some(http)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_pages_get_the_codes_of_grpc() {
        for (http, code) in [
            ("502 Bad Gateway", Code::Unavailable),
            ("404 Not Found", Code::Unimplemented),
            ("413 Payload Too Large", Code::Unknown),
            ("200 OK", Code::Internal),
        ] {
            let text = format!("invalid compression flag: 60 while receiving response with status: {http}");
            assert_eq!(classified(Status::internal(text)).code(), code, "{http}");
        }
    }
}
