//! The client side of the peer requests for data integrity: etcd's `HashKV` for corruption checks, and Kontiki's own
//! calls for consistency checks and self-repair. `serve.rs` has the handlers.

use std::{io, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde::Deserialize;

use super::client::{ClientError, PeerRequest, PeerResponse, ResponseError, request_any};
use crate::{
    server::{net::Tls, transport::headers},
    types::{ClusterId, Revision},
};

/// The path on the peer port for Kontiki's own requests, which serve consistency checks and repairs.
pub(crate) const CALL_PATH: &str = "/kontiki/call";

/// The timeout for a `HashKV` request to a peer, which has to hash its whole store.
const HASH_TIMEOUT: Duration = Duration::from_secs(300);

/// Posts the encoded request `call` to `path` on the member at `urls`, and returns the response body. If the member
/// does not serve that path, the error has the kind `Unsupported`.
#[cfg(not(fuzzing))]
pub(crate) async fn call_member(
    tls: &Arc<Tls>,
    urls: &[String],
    path: &str,
    call: bytes::Bytes,
    timeout: Duration,
) -> Result<bytes::Bytes, ClientError> {
    // A backend row is never split, and its value may be as large as a WAL record.
    let response_bytes_max = crate::storage::wal::RECORD_MAX as usize + (64 << 20);
    let request = PeerRequest { response_bytes_max, ..PeerRequest::post(path, call) };
    request_any(tls, urls, request, timeout, |response| Ok(call_result(response)?)).await
}

/// Returns the body of the response to one of Kontiki's own requests, or the error that it stands for.
#[cfg_attr(fuzzing, allow(dead_code))]
pub(super) fn call_result(response: &PeerResponse) -> io::Result<bytes::Bytes> {
    match response.status {
        StatusCode::OK => Ok(response.body.clone()),
        StatusCode::NOT_FOUND => {
            Err(io::Error::new(io::ErrorKind::Unsupported, "it runs etcd or an earlier release"))
        }
        _ => Err(response.unexpected()),
    }
}

/// Requests the `HashKV` at revision `at` from the member with the peer `urls`. Returns the hash and that member's
/// compact revision.
pub(super) async fn hash_kv(
    tls: &Arc<Tls>,
    cluster: ClusterId,
    urls: &[String],
    at: Revision,
) -> Result<(u32, Revision), ClientError> {
    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Json {
        hash: u32,
        compact_revision: i64,
    }

    let body = format!("{{\"revision\":{}}}", at.0).into();
    let mut request = PeerRequest { body, ..PeerRequest::get("/members/hashkv") };
    headers::set_cluster(&mut request.headers, cluster);
    request_any(tls, urls, request, HASH_TIMEOUT, |response| {
        if response.status != StatusCode::OK {
            return Err(ResponseError::Unusable(response.unexpected()));
        }
        let json: Json = serde_json::from_slice(&response.body).map_err(io::Error::from)?;
        Ok((json.hash, Revision(json.compact_revision)))
    })
    .await
}
