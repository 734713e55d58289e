//! The server side of the protocol in `calls`. It responds to other members' requests for digests, health and history,
//! and supplies the snapshot from which a peer repairs itself.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};

use crate::{
    error::Fault,
    knob::Knob,
    node::{Condition, Verdict},
    runtime::{Clock, PeerNet, Runtime},
    server::{
        api::{LocalMember as _, Requester},
        integrity::{
            calls::{Call, Cursor, Request, Response},
            checked::CheckedMember,
            findings::{Offer, PeerOffer},
        },
        member::hooks::{BackendView, CheckView},
    },
    state::{self, Check, Rows},
    storage::{snapshot_body, snapshot_file},
    types::{Index, NodeId},
};

/// The lower bound on the size limit of one response with backend rows, in bytes. It applies however small the snapshot
/// frame size is.
const ROWS_BYTES_MIN: Knob<usize> = Knob::new("serve.rows_bytes_min", 16 << 10, 256..=4_096);

/// The error text with which a member rejects a repair or health request when its own data is damaged.
const DAMAGED: &str = "its data is damaged";

/// A response to a peer's request together with its binary payload, or the reason for rejecting the request.
type CallResult = Result<(Response, Bytes), String>;

/// A repair snapshot that is offered to a peer: its log index, and the view of the backend at that index.
type Offered<R> = (Index, Arc<BackendView<R>>);

fn without_payload(response: Response) -> CallResult {
    Ok((response, Bytes::new()))
}

impl<R: Runtime> CheckedMember<R> {
    /// Handles an encoded consistency-check or repair request from another member, and returns the encoded response.
    pub(in super::super) async fn respond(&self, request: &[u8]) -> Bytes {
        let result = match serde_json::from_slice(request) {
            Ok(request) => self.handle_call(request).await,
            Err(error) => Err(format!("it does not know this request: {error}")),
        };
        match result {
            Ok((response, payload)) => response.encode(&payload),
            Err(why) => Response::Refused(why).encode(&[]),
        }
    }

    async fn handle_call(&self, Request { cluster, from, to, call }: Request) -> CallResult {
        let from = NodeId(from);
        let view = self.view();
        let integrity = &self.integrity;
        if cluster != self.cluster().0 || to != self.id().0 {
            return Err(format!("it is member {} of cluster {}", self.id(), self.cluster()));
        }
        if view.roster.is_removed(from) {
            return without_payload(Response::Removed);
        }
        if view.roster.member(from).is_none() {
            return Err(format!("it does not know member {from}"));
        }

        match call {
            Call::Digest { index } => without_payload(integrity.digest(Index(index), self.applied())),
            // Only entries that are synced to the WAL are applied, so a member with a frozen disk does not respond.
            Call::Health => {
                self.note_damaged_peer(from);
                self.catch_up().await.map_err(|refusal| refusal.to_string())?;
                match self.condition() {
                    Condition::Damaged => without_payload(Response::Damaged),
                    condition if condition.is_source() => without_payload(Response::Done),
                    _ => Err(DAMAGED.into()),
                }
            }
            Call::BeginRepair if self.condition().is_source() => self.begin_repair(from).await,
            Call::BeginRepair => Err(DAMAGED.into()),
            Call::History => {
                self.catch_up().await.map_err(|refusal| refusal.to_string())?;
                let present = self.record_of(from);
                let is_removed = self.view().roster.is_removed(from);
                without_payload(if is_removed { Response::Removed } else { Response::History(present) })
            }
            Call::Outvoted { index } if self.known_leader() == Some(from) => {
                integrity.note_outvoted(self.id(), Index(index));
                without_payload(Response::Done)
            }
            Call::Outvoted { .. } => Err("it follows another leader".into()),
            Call::Offer => self.offer(from),
            Call::Rows { index, from: cursor } => self.rows(from, Index(index), cursor).await,
        }
    }

    /// Starts the repair of `member` by committing a consistency check entry without that member's help. The `repair`
    /// module explains why a snapshot at that entry is safe for the member to install.
    async fn begin_repair(&self, member: NodeId) -> CallResult {
        if self.links().active_since(member).is_some() {
            return Err(format!("it is still connected to a process that runs as member {member}"));
        }

        let (id, entry) = self.check_entry(Check { restarts_hash: false, urgent: true });
        // Register the offer before proposing, so that it exists however soon the check finishes.
        self.register_offer(member, id);
        let proposed = self.submit(id, entry).await;
        proposed.map_err(|refusal| format!("it cannot commit without member {member}: {refusal}"))?;
        without_payload(Response::Done)
    }

    /// Records that the consistency check with the request id `id` is proposed for the repair of `member`. This
    /// replaces any earlier offer to that member.
    fn register_offer(&self, member: NodeId, id: u64) {
        let mut findings = self.integrity.findings();
        let requested_at = self.runtime().clock().now();
        let replaced = findings.offers.insert(member, PeerOffer { offer: Offer::Proposed(id), requested_at });
        // Dropping the last reference to a replaced backend closes it, which must not happen under the lock.
        drop(findings);
        drop(replaced);
    }

    /// Resolves the pending repair offers that wait for the consistency check at `index` or an earlier one. They get
    /// the view in `moment` if `verdict` is agreement, and are rejected otherwise.
    pub(super) fn settle_offers(&self, index: Index, moment: &CheckView<R>, verdict: Option<Verdict>) {
        for PeerOffer { offer, .. } in self.integrity.findings().offers.values_mut() {
            if matches!(offer, Offer::Wanted(after) if *after <= index) {
                *offer = match verdict {
                    Some(Verdict::Agreed) => Offer::Made(index, moment.view.clone()),
                    Some(Verdict::Outvoted | Verdict::Split) => {
                        Offer::Refused("no majority has its data".into())
                    }
                    Some(Verdict::Unknown) | None => {
                        Offer::Refused("no majority has confirmed its data".into())
                    }
                };
            }
        }
    }

    /// Returns the repair snapshot that is offered to `member`, `None` while it is not ready, or the reason why there
    /// will be none.
    fn offered_snapshot(&self, member: NodeId) -> Result<Option<Offered<R>>, String> {
        let mut findings = self.integrity.findings();
        let peer = findings.offers.get_mut(&member).ok_or("it has restarted")?;
        peer.requested_at = self.runtime().clock().now();
        match &peer.offer {
            Offer::Proposed(_) | Offer::Wanted(_) => Ok(None),
            Offer::Made(index, view) => Ok(Some((*index, view.clone()))),
            Offer::Refused(why) => Err(why.clone()),
        }
    }

    fn offer(&self, member: NodeId) -> CallResult {
        let Some((index, view)) = self.offered_snapshot(member)? else {
            return without_payload(Response::Pending);
        };
        let snapshot = snapshot_body::describe(&*view).map_err(|fault| fault.to_string())?;
        tracing::info!(%member, %index, "sending a snapshot to a member that repairs itself");
        let term = self.term().0;
        let history = self.record_of(member).history;
        let response = Response::Offer { term, history, bytes: self.db_size() };
        Ok((response, snapshot_file::encode_snapshot(&snapshot)))
    }

    async fn rows(&self, member: NodeId, index: Index, cursor: Cursor) -> CallResult {
        let view = match self.offered_snapshot(member)? {
            Some((offered_index, view)) if offered_index == index => view,
            Some(_) | None => return Err("it no longer has that snapshot".into()),
        };
        let bytes_max = (4 * self.settings().tuning.snapshot_frame_bytes_max).max(ROWS_BYTES_MIN.get());
        let read = move || -> Result<_, Fault> {
            let mut rows = Rows::new(&*view, bytes_max).resumed(cursor.clone());
            let mut out = BytesMut::new();
            let batch = rows.next().transpose()?.unwrap_or_default();
            state::encode_rows(&batch, &mut out);
            Ok((Response::Rows { checksum: crc32c::crc32c(&out), next: rows.rest() }, out.freeze()))
        };
        match self.integrity.pool.run(Requester::default(), move || Some(read())).await {
            Ok(result) => result.map_err(|fault| fault.to_string()),
            Err(refusal) => Err(refusal.to_string()),
        }
    }
}
