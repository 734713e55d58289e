//! Classifies the errors that a reverse proxy causes, as Go's gRPC does.
//!
//! A proxy sends error pages, cuts idle streams and retires connections. tonic reports the first two only as text.

use std::error::Error as _;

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

/// Whether a request met a connection that was being retired, so that no server has processed it.
///
/// h2 reports a GOAWAY only to the streams above its last stream id. hyper cancels only requests that are still queued.
pub fn is_unprocessed(status: &Status) -> bool {
    let is_retired = |error: &h2::Error| {
        error.is_go_away() && error.is_remote() && error.reason() == Some(h2::Reason::NO_ERROR)
    };
    std::iter::successors(status.source(), |&error| error.source()).any(|error| {
        error.downcast_ref().is_some_and(is_retired)
            || error.downcast_ref().is_some_and(hyper::Error::is_canceled)
    })
}

#[cfg(test)]
mod tests {
    use hyper::client::conn::http2;
    use hyper_util::rt::{TokioExecutor, TokioIo};
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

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

    /// A write that may have been applied must not be sent again.
    #[tokio::test]
    async fn only_streams_above_the_last_id_of_a_goaway_are_unprocessed() {
        for (last_id, unprocessed) in [(0, true), (1, false)] {
            let (client, mut proxy) = tokio::io::duplex(4096);
            let (mut sender, connection) =
                http2::handshake(TokioExecutor::new(), TokioIo::new(client)).await.unwrap();
            tokio::spawn(connection);
            let response = sender
                .send_request(hyper::Request::post("http://proxy/").body("payload".to_owned()).unwrap());
            let mut received = Vec::new();
            while !received.ends_with(b"payload") {
                received.push(proxy.read_u8().await.unwrap());
            }
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let goaway = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, last_id, 0, 0, 0, 0];
            proxy.write_all(&[&settings[..], &goaway[..]].concat()).await.unwrap();
            proxy.shutdown().await.unwrap();
            let status = Status::from_error(response.await.unwrap_err().into());
            assert_eq!(is_unprocessed(&status), unprocessed, "{status:?}");
        }
    }
}
