//! The server side of the Raft transport: accepts the streams that peers dial and the messages that they POST, after
//! checking the sender's cluster, version and history. The caller, such as `peer/serve.rs`, has already routed each
//! request by method and path.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::StreamExt as _;
use http::{HeaderMap, HeaderValue, StatusCode};
use prost::Message as _;
use serde_json::json;

use super::{
    Refused, Transport, UNKNOWN_SENDER, bad_request,
    frames::StreamKind,
    headers::{self, Mismatch},
    not_found,
    seam::{Body, Count, Environment},
};
use crate::{
    raft::Message,
    types::NodeId,
    wire::{raft::WireError, raftpb},
};

impl<E: Environment> Transport<E> {
    /// Adds the cluster id header, which all responses of the Raft transport carry.
    pub fn add_cluster_header(&self, headers: &mut HeaderMap) {
        headers::set_cluster(headers, self.local.cluster);
    }

    /// Adds the headers that a response to a stream request carries in addition to the cluster id: this member's
    /// version, protocol level and history id.
    pub fn add_stream_headers(&self, headers: &mut HeaderMap) {
        if let Ok(version) = HeaderValue::from_str(&self.local.server_version) {
            headers.insert(headers::VERSION, version);
        }
        headers.insert(headers::KONTIKI, headers::KONTIKI_LEVEL);
        self.add_origin(headers);
    }

    /// Reads the whole body of a peer's request. Returns `None` if it is cut off, times out or exceeds the memory
    /// limits.
    pub(crate) async fn read_body(&self, body: Body) -> Option<Bytes> {
        self.bodies.read(&self.env, body).await
    }

    /// Checks the headers of a Raft request: the sender must have a compatible version, and the same cluster id and
    /// history as this member.
    pub(crate) fn admit(self: &Arc<Self>, headers: &HeaderMap) -> Result<(), Refused> {
        self.check_cluster(headers)?;
        self.admit_sender(headers)
    }

    fn check_cluster(&self, headers: &HeaderMap) -> Result<(), Refused> {
        let Err(mismatch) = headers::check(headers, &self.local) else { return Ok(()) };
        if mismatch == Mismatch::Cluster {
            self.log().refused_other_cluster(headers::cluster_id(headers));
        }
        Err((StatusCode::PRECONDITION_FAILED, mismatch.text().to_owned()))
    }

    /// Checks that the sender's history id does not conflict with this member's, and records the sender's capabilities.
    /// A sender that is not in the member list is registered, so that responses can be sent to it.
    fn admit_sender(self: &Arc<Self>, headers: &HeaderMap) -> Result<(), Refused> {
        let Some(from) = headers::member_id(headers, headers::FROM) else {
            return Ok(());
        };
        self.check_origin(from, headers).map_err(|why| (StatusCode::PRECONDITION_FAILED, why.to_owned()))?;
        if let Some(urls) = headers::text(headers, headers::URLS) {
            self.add_remote(from, urls);
        }
        if let Some(peer) = self.target(from) {
            peer.update_capabilities(headers);
        }
        Ok(())
    }

    /// Handles `GET /raft/stream/…`, with which a peer dials a stream. Returns the response body that carries Raft
    /// messages to that peer.
    pub fn open_stream(self: &Arc<Self>, path: &str, headers: &HeaderMap) -> Result<Body, Refused> {
        self.check_cluster(headers)?;

        let (path, id) = path.rsplit_once('/').unwrap_or_default();
        let name = path.strip_prefix("/raft/stream/").unwrap_or_default();
        let Some(kind) = StreamKind::ALL.into_iter().find(|kind| kind.name() == name) else {
            return Err(not_found("invalid path"));
        };
        let from: NodeId = id.parse().map_err(|_| not_found("invalid from"))?;

        // Check for removal before the history id, so that a removed member learns of its removal whatever its history.
        if self.is_removed(from) {
            self.log().refused_removed(from);
            return Err((StatusCode::GONE, "removed member".into()));
        }
        self.admit_sender(headers)?;
        let peer = self.peer(from).ok_or_else(|| not_found(UNKNOWN_SENDER))?;
        let to = headers::text(headers, headers::TO);
        if to != Some(self.local.id.to_string().as_str()) {
            // `fetch_absence` names no recipient.
            if let Some(to) = to {
                self.log().refused_other_member(from, to.parse().ok());
            }
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
        }

        self.log().writer_established(from, kind);
        peer.record_greeting(headers);
        // This member may learn its own history id while the stream is open, so check each chunk.
        let transport = Arc::clone(self);
        let origin = headers::origin(headers);
        let chunks =
            peer.attach(self, kind).take_while(move |_| std::future::ready(!transport.is_foreign(origin)));
        Ok(Body::Chunks(chunks.boxed()))
    }

    /// Handles `POST /raft`: decodes the Raft message in the body and delivers it to the member.
    pub async fn receive_message(self: &Arc<Self>, headers: &HeaderMap, body: Body) -> Result<(), Refused> {
        self.admit(headers)?;

        let body = self.read_body(body).await.ok_or_else(|| bad_request("error reading raft message"))?;
        let size = body.len();
        let wire =
            raftpb::Message::decode(body).map_err(|_| bad_request("error unmarshalling raft message"))?;
        let message = match Message::try_from(wire) {
            Ok(message) => message,
            // As with etcd, a message that no member may send is dropped silently.
            Err(WireError::Local(_) | WireError::Unknown { .. }) => return Ok(()),
            Err(_) => return Err(bad_request("error unmarshalling raft message")),
        };
        if let Some(peer) = self.target(message.from) {
            self.env.count(&peer.env_state, Count::Received(size as u64));
        }

        if self.is_removed(message.from) {
            let text = json!({"message": "cannot process message from removed member"}).to_string();
            return Err((StatusCode::FORBIDDEN, text));
        }
        // Newer versions of etcd answer 403 here. Their senders read that as "you were removed" and stop for good, so
        // this answers 412.
        if message.to != self.local.id {
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
        }
        self.deliver_message(message, None).await;
        Ok(())
    }
}
