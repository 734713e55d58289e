//! The protocol that members use with each other for consistency checks and self-repair. Requests travel through
//! `Runtime::call_member`, and `scrubber::serve` handles them.
//!
//! A request is JSON. A response is JSON and a newline, followed for some responses by a binary payload.

use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use serde::{Deserialize, Serialize};

use crate::{
    node::{HistoryId, MemberRecord},
    runtime::Runtime,
};

/// The timeout for a request that the peer can respond to without lengthy work.
pub(super) const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The position at which a download of backend rows resumes: the index of a backend table, and the first key to read in
/// it.
pub(super) type Cursor = (usize, Vec<u8>);

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Request {
    pub cluster: u64,
    pub from: u64,
    pub to: u64,
    pub call: Call,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Call {
    /// Requests the checksum of the member's stored data at the consistency check entry with this log index.
    Digest { index: u64 },
    /// Asks whether the receiver knows of damage to its own data. Only a damaged member sends this request.
    Health,
    /// Requests the receiver's history id, applied index and record of the caller, so that the caller can verify that
    /// both share one history of committed entries.
    History,
    /// Reports, from the leader, that the receiver's state hash at this log index differs from that of a quorum.
    Outvoted { index: u64 },
    /// Starts a repair of the caller, which has stopped taking part in Raft. The receiver commits a consistency check,
    /// at which it will offer a snapshot.
    BeginRepair,
    /// Polls for the snapshot that an earlier `BeginRepair` requested.
    Offer,
    /// Requests the next backend rows, starting at `from`, of the snapshot that was offered at log index `index`.
    Rows { index: u64, from: Cursor },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Response {
    Done,
    Digest(u64),
    History(MemberRecord),
    /// The responding member takes part in Raft, but its backend is damaged.
    Damaged,
    /// The requested digest or snapshot is not ready yet.
    Pending,
    /// The responding member has not yet applied the consistency check entry that the request names.
    Behind,
    /// Offers a repair snapshot whose contents a majority has confirmed. `term` is the sender's current term. The
    /// payload is the snapshot's metadata, encoded as in a `.snap` file.
    Offer {
        term: u64,
        history: Option<HistoryId>,
        /// About how many bytes the snapshot's rows have. It is 0 if the sender runs release 0.5 or older.
        #[serde(default)]
        bytes: u64,
    },
    /// The payload holds backend rows with the CRC-32C `checksum`. `next` is where to resume, or `None` after the last
    /// rows.
    Rows {
        checksum: u32,
        next: Option<Cursor>,
    },
    /// The caller was removed from the cluster.
    Removed,
    /// The member can't serve the request, for the given reason.
    Refused(String),
}

impl Response {
    pub fn encode(&self, payload: &[u8]) -> Bytes {
        let mut out = serde_json::to_vec(self).expect("failed to encode a response as JSON");
        out.put_u8(b'\n');
        out.put_slice(payload);
        out.into()
    }

    fn decode(bytes: &Bytes) -> Option<(Self, Bytes)> {
        let end = bytes.iter().position(|byte| *byte == b'\n')?;
        let response = serde_json::from_slice(&bytes[..end]).ok()?;
        let payload = bytes.slice(end + 1..);
        Some((response, payload))
    }
}

impl Request {
    /// Sends the request to the member at `urls`. Returns the response and its binary payload, or an error message.
    pub async fn send(
        &self,
        runtime: &impl Runtime,
        urls: &[String],
        timeout: Duration,
    ) -> Result<(Response, Bytes), String> {
        let request = serde_json::to_vec(self).expect("failed to encode a request as JSON");
        let response = runtime.call_member(urls.to_vec(), request.into(), timeout).await?;
        Response::decode(&response).ok_or_else(|| "failed to decode its response".into())
    }
}
