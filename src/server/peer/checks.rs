//! The requests with which members check each other's data, and repair their own.

use std::{io, sync::Arc, time::Duration};

use hyper::StatusCode;
use serde::Deserialize;

use super::client::{ClientError, PeerRequest, ask_any};
use crate::{
    server::{net::Tls, transport::headers},
    types::{ClusterId, Revision},
};

/// The route of Kontiki's own calls.
pub(crate) const CALL_PATH: &str = "/kontiki/call";

/// How long a peer may take to hash its store.
const HASH_MAX: Duration = Duration::from_secs(300);

/// Posts a call to `path` of the member at `urls`. Returns its response, or why there is none: an error of the kind
/// `Unsupported` if the member does not know the path.
#[cfg(not(fuzzing))]
pub(crate) async fn call_member(
    tls: &Arc<Tls>,
    urls: &[String],
    path: &str,
    call: bytes::Bytes,
    timeout: Duration,
) -> Result<bytes::Bytes, ClientError> {
    // Rows are sent whole, and a value may be as large as a record of the WAL.
    let answer_bytes_max = crate::storage::wal::RECORD_MAX as usize + (64 << 20);
    let request = PeerRequest { answer_bytes_max, ..PeerRequest::post(path, call) };
    ask_any(tls, urls, request, timeout, |answer| {
        Ok(match answer.status {
            StatusCode::OK => Ok(answer.body.clone()),
            StatusCode::NOT_FOUND => {
                Err(io::Error::new(io::ErrorKind::Unsupported, "it runs etcd or an earlier release"))
            }
            _ => Err(answer.unknown()),
        })
    })
    .await
}

/// Asks a member, by its peer URLs, for its `HashKV` and the revision that it has compacted to.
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
    ask_any(tls, urls, request, HASH_MAX, |answer| {
        if answer.status != StatusCode::OK {
            return Ok(Err(answer.unknown()));
        }
        let json = serde_json::from_slice::<Json>(&answer.body).map_err(io::Error::from);
        Ok(json.map(|json| (json.hash, Revision(json.compact_revision))))
    })
    .await
}
