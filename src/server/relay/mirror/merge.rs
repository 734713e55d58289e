//! Merges the responses of a local watch stream with those of its mirror at the relay target. This is a state machine
//! without I/O. It keeps no watches of its own: it reads them from the stream's `WatchTable`, and records there each
//! response that it lets through.
//!
//! A local watch and its mirrored watch each deliver all events from their start revision, in order, and the mirrored
//! watch starts at the first revision that the client lacks. So taking each revision from whichever stream has it first
//! gives the client every revision exactly once, in order.
//!
//! The client may then be ahead of the local stream. Only a local bookmark proves that it no longer is, because a
//! bookmark follows the events of every watch. From then on the local stream repeats nothing, and the merge can end.

use std::collections::BTreeSet;

use tokio::sync::mpsc::{self, UnboundedReceiver};

use super::target_stream::TargetStream;
use crate::{
    error::Refusal,
    mvcc::KvRef,
    server::api::{WatchTable, is_bookmark, revision_of},
    watch::revoke::REVOKED,
    wire::{etcdserverpb as pb, kv},
};

/// For whom the local stream owes a bookmark.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LocalProgress {
    NotRequested,
    ForClient,
    /// The client gets this bookmark only if it awaits one by then.
    ForMerge,
}

pub(super) struct Merge {
    mirror: Option<TargetStream>,
    /// The newest revision that the client may have seen through a relay target, or 0 once the local stream has caught
    /// up with it.
    relayed_revision: i64,
    /// The ids of the watches that the relay target has canceled for lost permissions, but that still exist on the
    /// local stream.
    revoked_watch_ids: BTreeSet<i64>,
    local_progress: LocalProgress,
    fragment_bytes_max: usize,
}

impl Merge {
    /// Creates the merge for a stream whose requests and responses have all been local so far.
    pub fn new(table: &WatchTable, fragment_bytes_max: usize) -> Self {
        let local_progress =
            if table.awaits_progress() { LocalProgress::ForClient } else { LocalProgress::NotRequested };
        Self {
            mirror: None,
            relayed_revision: 0,
            revoked_watch_ids: BTreeSet::new(),
            local_progress,
            fragment_bytes_max,
        }
    }

    /// Returns whether the merge can be dropped: all further responses of the local stream are right for the client as
    /// they are, and none is missing.
    pub fn is_settled(&self, table: &WatchTable) -> bool {
        let client_is_ahead = self.relayed_revision > 0 || !self.revoked_watch_ids.is_empty();
        let bookmark_is_due = table.awaits_progress() || self.local_progress != LocalProgress::NotRequested;
        self.mirror.is_none() && !client_is_ahead && !bookmark_is_due
    }

    /// Returns whether every watch on the stream has a mirrored watch at the relay target.
    pub fn is_covered(&self, table: &WatchTable) -> bool {
        self.mirror.as_ref().is_some_and(|mirror| mirror.watch_count() == table.ids().len())
    }

    /// Returns whether [`Self::merge_mirrored`] may be called now.
    pub fn accepts_mirrored(&self, table: &WatchTable) -> bool {
        self.mirror.is_some() && !table.is_in_fragments()
    }

    pub fn is_mirror_behind(&self) -> bool {
        self.mirror.as_ref().is_some_and(TargetStream::is_behind)
    }

    /// Starts a mirror, and returns the channel of requests to send to the relay target; the next tick fills it.
    /// Returns `None` if a mirror is already open, or there are no watches.
    pub fn open(
        &mut self,
        table: &WatchTable,
        is_authorized: bool,
    ) -> Option<UnboundedReceiver<pb::WatchRequest>> {
        if self.mirror.is_some() || table.ids().len() == 0 {
            return None;
        }
        let (sender, receiver) = mpsc::unbounded_channel();
        self.mirror = Some(TargetStream::new(sender, is_authorized));
        Some(receiver)
    }

    pub fn close(&mut self) {
        self.mirror = None;
    }

    /// Runs the mirror's periodic work: creates any missing mirrored watches, and requests a bookmark.
    pub fn tick(&mut self, table: &WatchTable) {
        if self.mirror.is_some() && !self.is_covered(table) {
            for id in table.ids() {
                self.mirror_watch(table, id);
            }
        }
        if let Some(mirror) = &mut self.mirror {
            mirror.tick();
        }
    }

    /// Records that the client may have seen `revision` through a relay target. Returns the newest such revision that
    /// the local stream may lack, or 0. A new watch without a start revision starts after it.
    pub fn raise_relayed_revision(&mut self, revision: i64) -> i64 {
        self.relayed_revision = self.relayed_revision.max(revision);
        self.relayed_revision
    }

    /// Returns whether the local stream should be asked for a bookmark: for the client, or to learn whether it has
    /// caught up.
    pub fn needs_local_progress(&self, table: &WatchTable) -> bool {
        let is_useful = table.awaits_progress() || self.relayed_revision > 0;
        is_useful && self.local_progress == LocalProgress::NotRequested && !self.is_covered(table)
    }

    /// Returns whether the caller must send a progress request to the local stream. It must not if one is outstanding.
    pub fn begin_local_progress(&mut self) -> bool {
        if self.local_progress != LocalProgress::NotRequested {
            return false;
        }
        self.local_progress = LocalProgress::ForMerge;
        true
    }

    /// Records a progress request of the client. Returns whether the caller must pass it on to the local stream.
    pub fn client_requests_progress(&mut self, table: &mut WatchTable) -> bool {
        table.record_progress_request();
        if !self.is_covered(table) && self.local_progress != LocalProgress::ForMerge {
            self.local_progress = LocalProgress::ForClient;
            return true;
        }
        if let Some(mirror) = &mut self.mirror {
            mirror.request_progress();
        }
        false
    }

    /// Processes a response of the local stream, and returns what to send to the client, if anything. An error means
    /// that the stream must fail, so that the client resumes on a new one.
    pub fn merge_local(
        &mut self,
        table: &mut WatchTable,
        mut response: pb::WatchResponse,
    ) -> Result<Option<pb::WatchResponse>, Refusal> {
        let id = response.watch_id;
        if response.created {
            table.record_response(&mut response);
            self.mirror_watch(table, id);
            return Ok(Some(response));
        }
        if response.canceled {
            return self.merge_local_cancellation(table, response);
        }
        if is_bookmark(&response) {
            return Ok(self.merge_local_bookmark(table, response));
        }

        if self.revoked_watch_ids.contains(&id) {
            return Ok(None);
        }
        let may_repeat = self.relayed_revision > 0;
        if may_repeat && !keep_unsent(table, &mut response) {
            return Ok(None);
        }
        table.record_response(&mut response);
        Ok(Some(response))
    }

    fn merge_local_cancellation(
        &mut self,
        table: &mut WatchTable,
        mut response: pb::WatchResponse,
    ) -> Result<Option<pb::WatchResponse>, Refusal> {
        let id = response.watch_id;
        let is_requested = response.cancel_reason.is_empty() && response.compact_revision == 0;
        let was_revoked = self.revoked_watch_ids.remove(&id);
        // The client knows already that a revoked watch has ended, but still expects a response to its own request.
        if was_revoked && !is_requested {
            return Ok(None);
        }

        // This member lacks only revisions that the client has already received, so the client can resume on a new
        // stream.
        if self.relayed_revision > 0
            && let Some(next_revision) = table.next_revision(id)
            && (1..=next_revision).contains(&response.compact_revision)
        {
            return Err(Refusal::Timeout);
        }

        if let Some(mirror) = &mut self.mirror {
            mirror.cancel(id);
        }
        table.record_response(&mut response);
        Ok(Some(response))
    }

    fn merge_local_bookmark(
        &mut self,
        table: &mut WatchTable,
        response: pb::WatchResponse,
    ) -> Option<pb::WatchResponse> {
        let is_wanted = table.awaits_progress() || self.local_progress != LocalProgress::ForMerge;
        self.local_progress = LocalProgress::NotRequested;
        if revision_of(&response) >= self.relayed_revision {
            self.relayed_revision = 0;
        }
        self.record_bookmark(table, response, is_wanted)
    }

    /// Processes a response of the mirror, and returns the responses to send to the client: none, one, or several
    /// fragments.
    pub fn merge_mirrored(
        &mut self,
        table: &mut WatchTable,
        mut response: pb::WatchResponse,
    ) -> Vec<pb::WatchResponse> {
        let Some(mirror) = &mut self.mirror else { return Vec::new() };
        let id = mirror.record_response(&response);
        if is_bookmark(&response) {
            return Vec::from_iter(self.merge_mirrored_bookmark(table, response));
        }
        let Some(id) = id else { return Vec::new() };
        response.watch_id = id;

        if response.canceled {
            // The next tick mirrors the watch again. But a revocation is final, as on any member: a later mirrored
            // watch would get the events that follow it.
            mirror.cancel(id);
            if !mirror.is_authorized || response.cancel_reason != REVOKED {
                return Vec::new();
            }
            self.revoked_watch_ids.insert(id);
            response.created = false;
            table.record_response(&mut response);
            return vec![response];
        }
        if response.created {
            return Vec::new();
        }

        self.raise_relayed_revision(revision_of(&response));
        // For a watch with the id -1, the client would take a progress notification for a bookmark.
        if !keep_unsent(table, &mut response) || is_bookmark(&response) {
            return Vec::new();
        }
        table.record_response(&mut response);
        let bytes_max = if table.wants_fragments(id) { self.fragment_bytes_max } else { usize::MAX };
        kv::watch_fragments(response, bytes_max)
    }

    fn merge_mirrored_bookmark(
        &mut self,
        table: &mut WatchTable,
        response: pb::WatchResponse,
    ) -> Option<pb::WatchResponse> {
        // The bookmark says nothing about watches that the target did not have yet.
        let is_creating = self.mirror.as_ref().is_some_and(TargetStream::is_creating);
        if is_creating || !self.is_covered(table) {
            return None;
        }
        self.raise_relayed_revision(revision_of(&response));
        // The client must not get a second bookmark when the local stream responds too.
        if self.local_progress == LocalProgress::ForClient {
            self.local_progress = LocalProgress::ForMerge;
        }
        let is_wanted = table.awaits_progress();
        self.record_bookmark(table, response, is_wanted)
    }

    /// Records a bookmark of either stream, and returns it if the client should get it. One that is older than what the
    /// client has seen is withheld, because clients resume from the latest bookmark.
    fn record_bookmark(
        &self,
        table: &mut WatchTable,
        mut response: pb::WatchResponse,
        is_wanted: bool,
    ) -> Option<pb::WatchResponse> {
        let revision = revision_of(&response);
        let is_stale = revision < table.newest_revision().max(self.relayed_revision);
        if is_stale || !is_wanted {
            table.record_complete_up_to(revision);
            return None;
        }
        table.record_response(&mut response);
        Some(response)
    }

    /// Mirrors the watch `id` from the first revision that the client lacks, if a mirror is open and lacks that watch.
    fn mirror_watch(&mut self, table: &WatchTable, id: i64) {
        if let Some(mirror) = &mut self.mirror
            && !mirror.has_watch(id)
            && let Some(request) = table.resume_request(id)
        {
            mirror.create(id, request);
        }
    }
}

/// Removes from one watch's response the events that the client has already been sent. Returns whether any news
/// remains: an event, or a progress notification that is not stale.
fn keep_unsent(table: &WatchTable, response: &mut pb::WatchResponse) -> bool {
    let Some(next_revision) = table.next_revision(response.watch_id) else { return true };
    if response.events.is_empty() {
        return revision_of(response) + 1 >= next_revision;
    }
    let kvs = response.events.iter().filter_map(|event| KvRef::decode(&event.kv.as_ref()?.0).ok());
    let sent = kvs.take_while(|kv| kv.modified.0 < next_revision).count();
    response.events.drain(..sent);
    !response.events.is_empty()
}
