//! Requests to a peer port over a connection that stays open between them, and a check that a new connection would
//! work. The problem list uses both: an open connection goes on working when a certificate has expired.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use hyper::StatusCode;
use tokio::{sync::Mutex, time::timeout};

use super::{
    checks::call_result,
    client::{ClientError, PeerRequest, PeerResponse, request_on},
    dial::Connection,
};
use crate::server::net::Tls;

/// How long a request waits for the kept connection while another request uses it. It then opens one of its own.
const BUSY_WAIT: Duration = Duration::from_millis(200);

/// The connection to one peer that is kept between requests, with the URL that it leads to.
#[derive(Default)]
pub(crate) struct KeptConnection(Mutex<Option<(String, Connection)>>);

impl KeptConnection {
    /// Posts `body` to `path` on the member at `urls`, and returns the response body. The request may be sent twice. If
    /// the member does not serve that path, the error has the kind `Unsupported`. `limit` applies to each attempt.
    pub async fn post(
        &self,
        tls: &Arc<Tls>,
        urls: &[String],
        path: &str,
        body: Bytes,
        limit: Duration,
    ) -> Result<Bytes, ClientError> {
        let request = PeerRequest::post(path, body);
        let mut slot = timeout(BUSY_WAIT, self.0.lock()).await.ok();
        let mut kept = slot.as_mut().and_then(|slot| slot.take());
        if kept.as_ref().is_some_and(|(url, _)| !urls.contains(url)) {
            kept = None;
        }

        let mut response = None;
        if let Some((_, connection)) = &mut kept {
            // The kept connection is dead if the peer has restarted since the last request, so a failure is not final.
            response = request_on(connection, &request, limit).await.ok();
        }
        let Exchange { url, connection, response } = match (kept, response) {
            (Some((url, connection)), Some(response)) => Exchange { url, connection, response },
            _ => request_on_new_connection(tls, urls, &request, limit).await?,
        };

        if let Some(slot) = &mut slot {
            **slot = Some((url.clone(), connection));
        }
        call_result(&response).map_err(|error| ClientError::Unreachable { url, error })
    }
}

/// A response, with the URL that sent it and the connection, which is still open.
struct Exchange {
    url: String,
    connection: Connection,
    response: PeerResponse,
}

/// Sends `request` to each of `urls` until one responds.
async fn request_on_new_connection(
    tls: &Arc<Tls>,
    urls: &[String],
    request: &PeerRequest<'_>,
    limit: Duration,
) -> Result<Exchange, ClientError> {
    let mut failure = ClientError::Unreachable { url: String::new(), error: io::ErrorKind::NotFound.into() };
    for url in urls {
        let attempt = async {
            let mut connection = Connection::open(tls, url, limit).await?;
            let response = request_on(&mut connection, request, limit).await?;
            Ok(Exchange { url: url.clone(), connection, response })
        };
        match attempt.await {
            Ok(exchange) => return Ok(exchange),
            Err(error) => failure = ClientError::Unreachable { url: url.clone(), error },
        }
    }
    Err(failure)
}

/// Why a new connection to a peer does not work.
pub(crate) enum ConnectError {
    /// The connection, or this member's side of the TLS handshake, has failed.
    Dial(io::Error),
    /// The connection was established, and then failed. With TLS 1.3, a peer rejects a certificate only then.
    Closed(io::Error),
    /// The server responds, but not as a member does.
    Unexpected(io::Error),
}

/// Opens a new connection to the peer `url`, and sends one request on it. `limit` applies to each step.
pub(crate) async fn check_connection(tls: &Arc<Tls>, url: &str, limit: Duration) -> Result<(), ConnectError> {
    let mut connection = Connection::open(tls, url, limit).await.map_err(ConnectError::Dial)?;
    let request = PeerRequest::get("/version");
    let response = request_on(&mut connection, &request, limit).await.map_err(ConnectError::Closed)?;
    if response.status == StatusCode::OK {
        Ok(())
    } else {
        Err(ConnectError::Unexpected(response.unexpected()))
    }
}
