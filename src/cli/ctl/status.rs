//! Maps the errors that a reverse proxy causes to the gRPC codes that grpc-go gives them, so that the `ctl` client can
//! decide whether to retry.
//!
//! A proxy may send HTTP error pages and close idle streams. tonic identifies both only in the text of the error.

use hyper::StatusCode;
use tonic::{Code, Status};

const HTTP_ERROR: &str = "unexpected HTTP status code received from server";

/// Returns `status` with the code that grpc-go would use, if it was caused by a proxy's HTTP error page or by a stream
/// closed without trailers. The code determines whether the call is retried. Other statuses are unchanged.
pub fn with_grpc_go_code(status: Status) -> Status {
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

/// Returns the HTTP status code if `status` is tonic's error for an HTTP error page that it failed to decode as gRPC.
fn error_page(status: &Status) -> Option<StatusCode> {
    let (_, rest) = status.message().split_once(" while receiving response with status: ")?;
    let http: StatusCode = rest.get(..3)?.parse().ok()?;
    if status.code() == Code::Internal && http != StatusCode::OK { Some(http) } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_error_pages_map_to_grpc_codes() {
        for (http, code) in [
            ("502 Bad Gateway", Code::Unavailable),
            ("404 Not Found", Code::Unimplemented),
            ("413 Payload Too Large", Code::Unknown),
            ("200 OK", Code::Internal),
        ] {
            let text = format!("invalid compression flag: 60 while receiving response with status: {http}");
            assert_eq!(with_grpc_go_code(Status::internal(text)).code(), code, "{http}");
        }
    }
}
