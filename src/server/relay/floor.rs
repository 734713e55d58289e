//! Ensures that a member's responses reflect everything that it has already acknowledged to clients, whether it served
//! those requests itself or relayed them.
//!
//! A relayed response carries the relay target's commit index. The highest such index is this member's *floor*. A call
//! is served only by a member that has applied the floor: a relayed request carries the floor to the target, and a
//! local call waits for it. The later messages of a stream carry no index, so the floor also includes the highest
//! revision in their headers.

use std::sync::{
    Arc,
    atomic::{AtomicI64, AtomicU64, Ordering::Relaxed},
};

use http_body_util::BodyExt as _;
use prost::Message as _;
use tonic::body::Body;

use crate::{
    error::Refusal,
    runtime::Runtime,
    server::{api::LocalMember, member::Handle},
    types::{Index, Revision},
    wire::{etcdserverpb::ResponseHeader, grpc::Framing},
};

/// A member whose applied and committed Raft indexes can be read cheaply.
pub(super) trait LogPosition: LocalMember {
    fn applied_index(&self) -> Index;

    /// Returns an upper bound on the log index that any response from this member has reflected so far.
    fn newest_index(&self) -> Index;
}

impl<R: Runtime> LogPosition for Handle<R> {
    fn applied_index(&self) -> Index {
        self.applied()
    }

    fn newest_index(&self) -> Index {
        self.committed().max(self.applied())
    }
}

pub(super) struct Floor {
    pub member: Arc<dyn LogPosition>,
    relayed_index: AtomicU64,
    /// The highest revision seen on a relayed stream, or 0 once this member has applied that revision.
    revision: AtomicI64,
    /// The highest index of a relayed response whose auth revision differed from this member's. Until that index is
    /// applied, the local users and roles may be stale.
    auth_index: AtomicU64,
}

impl Floor {
    pub fn new(member: Arc<dyn LogPosition>) -> Arc<Self> {
        Arc::new(Self {
            member,
            relayed_index: AtomicU64::new(0),
            revision: AtomicI64::new(0),
            auth_index: AtomicU64::new(0),
        })
    }

    /// Raises the floor, the index that must be applied before serving further calls, to the `index` of a relayed
    /// response. It must be called before the client receives that response.
    pub fn raise(&self, index: Index, auth_revision: Option<u64>) {
        self.relayed_index.fetch_max(index.0, Relaxed);
        if auth_revision != self.member.auth_revision() {
            self.auth_index.fetch_max(index.0, Relaxed);
        }
    }

    /// Wraps the body of a relayed stream, to record the revision in each message's header. Later calls are served only
    /// by a member that has applied that revision.
    pub fn track_revisions(self: Arc<Self>, body: Body) -> Body {
        let mut headers = HeaderReader::default();
        Body::new(body.map_frame(move |frame| {
            if let Some(data) = frame.data_ref() {
                self.revision.fetch_max(headers.highest_revision(data), Relaxed);
            }
            frame
        }))
    }

    /// Returns the index and the revision that a relay target must have applied before it serves a call. They cover
    /// everything that this member has relayed or served itself.
    pub fn for_target(&self) -> (Index, Revision) {
        let served_index = self.member.newest_index();
        let relayed_index = Index(self.relayed_index.load(Relaxed));
        let revision = Revision(self.revision.load(Relaxed));
        (served_index.max(relayed_index), revision)
    }

    pub fn is_reached(&self) -> bool {
        let revision = self.revision.load(Relaxed);
        if revision > 0 {
            if self.member.header().revision.0 < revision {
                return false;
            }
            // If a stream has raised the revision in the meantime, the new one must stay.
            let _ = self.revision.compare_exchange(revision, 0, Relaxed, Relaxed);
        }
        self.member.applied_index().0 >= self.relayed_index.load(Relaxed)
    }

    /// Waits until this member has applied everything that its relayed responses have reflected. It uses a read barrier
    /// if necessary, and fails as a linearizable read does.
    pub async fn catch_up(&self) -> Result<(), Refusal> {
        if self.is_reached() { Ok(()) } else { self.member.read_barrier().await }
    }

    /// Waits until this member's users and roles are at least as recent as those behind any relayed response. This
    /// replaces [`Self::catch_up`] for calls that need no other state.
    pub async fn catch_up_users(&self) -> Result<(), Refusal> {
        if self.are_users_current() { Ok(()) } else { self.catch_up().await }
    }

    /// Returns whether this member's users and roles are at least as recent as those behind any relayed response.
    pub fn are_users_current(&self) -> bool {
        self.member.applied_index().0 >= self.auth_index.load(Relaxed)
    }
}

/// The maximum encoded size, in bytes, of the `ResponseHeader` field at the start of a response message.
const HEADER_BYTES_MAX: usize = 48;

/// Extracts each message's `ResponseHeader` from the chunks of a gRPC stream, without buffering whole messages.
#[derive(Default)]
struct HeaderReader {
    framing: Framing,
    /// The first bytes of the current message, enough to hold its response header.
    start: Vec<u8>,
}

impl HeaderReader {
    /// Consumes the next `chunk` of the stream. Returns the highest header revision among the messages that end in it,
    /// or 0 if there are none.
    fn highest_revision(&mut self, chunk: &[u8]) -> i64 {
        let mut highest = 0;
        self.framing.visit(chunk, |part, is_last| {
            self.start.extend(part.iter().take(HEADER_BYTES_MAX - self.start.len()));
            if is_last {
                // The header is field 1.
                if let Some(field) = self.start.strip_prefix(b"\x0a")
                    && let Ok(header) = ResponseHeader::decode_length_delimited(field)
                {
                    highest = highest.max(header.revision);
                }
                self.start.clear();
            }
        });
        highest
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{etcdserverpb::WatchResponse, grpc::framed};

    #[test]
    fn the_revisions_of_a_stream_are_found_in_chunks_of_any_size() {
        let message = |(revision, padding)| {
            let header =
                ResponseHeader { cluster_id: u64::MAX, member_id: u64::MAX, revision, raft_term: u64::MAX };
            framed(
                &WatchResponse {
                    header: Some(header),
                    cancel_reason: "x".repeat(padding),
                    ..Default::default()
                }
                .encode_to_vec(),
            )
        };
        let stream = [(3, 0), (4, 300), (i64::MAX, 20)].map(message).concat();
        for size in 1..40 {
            let mut reader = HeaderReader::default();
            let found = stream
                .chunks(size)
                .map(|chunk| reader.highest_revision(chunk))
                .filter(|revision| *revision > 0);
            assert_eq!(found.collect::<Vec<_>>(), [3, 4, i64::MAX], "chunks of {size} bytes");
        }
    }
}
