//! Internal limits that no flag sets: how much data is read, sent, applied or cached at once.
//!
//! They don't affect any response, except that a request may be rejected under load. The simulator makes them small, so
//! that even short runs split their work into many chunks, and read values that are not cached. [`Tuning`] is released
//! and can't gain fields, so define a further limit as a `Knob` where it is used.

use serde::{Deserialize, Serialize};

use crate::{lease::ExpirerOptions, mvcc::StoreOptions, raft::RaftOptions, types::NodeId, watch::HubOptions};

/// A member's internal batch sizes and buffer limits, which no flag sets. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// The maximum total bytes of keys' current values that are cached in memory. All other values are read from the
    /// backend.
    pub values_bytes_max: usize,
    /// A value that has never been read is cached only while all cached values together take at most this many bytes.
    pub unread_bytes_max: usize,
    /// The maximum number of keys that a scan visits before it releases the lock of the key index.
    pub chunk_keys_max: usize,
    /// The number of bytes after which a range read or a hash computation ends its current chunk.
    pub chunk_bytes_max: usize,
    /// The maximum total bytes of the entries in one Raft append message. A single larger entry is sent alone.
    pub append_bytes_max: usize,
    /// The maximum number of Raft append messages in flight to one peer.
    pub inflight_max: usize,
    /// The maximum total bytes of the Raft entries in flight to one peer.
    pub inflight_bytes_max: usize,
    /// The maximum total bytes of committed entries that Raft hands to the apply worker at once. A single larger entry
    /// is handed over alone.
    pub committed_bytes_max: usize,
    /// If more committed entries than this are waiting to be applied, proposals are rejected. etcd's limit is 5,000.
    pub apply_lag_max: u64,
    /// The approximate maximum number of entries in an apply batch, whose changes are written to the backend together.
    pub run_entries_max: usize,
    /// The maximum number of revisions that are read from the backend at once for watchers that have fallen behind.
    pub history_revisions_max: usize,
    /// The number of event bytes after which one read of past revisions, for watchers that have fallen behind, stops.
    pub history_bytes_max: usize,
    /// The maximum total bytes of the events that may be queued for one watch stream.
    pub stream_bytes_max: usize,
    /// The maximum size in bytes of a fragment of a watch response, for watchers that enable fragmentation.
    /// `--max-request-bytes` may lower it.
    pub fragment_bytes_max: usize,
    /// The maximum number of watch responses that one poll of the watch hub, which dispatches events to watch streams,
    /// returns.
    pub frames_max: usize,
    /// The target size in bytes of each checksummed frame of backend rows in a snapshot that is sent to a peer.
    pub snapshot_frame_bytes_max: usize,
    /// The number of bytes of a backup that are read from the backend as one chunk.
    pub backup_piece_bytes_max: usize,
    /// The maximum number of expired leases that the leader revokes per half second.
    pub revokes_max: usize,
}

impl Default for Tuning {
    fn default() -> Self {
        let store = StoreOptions::default();
        let raft = RaftOptions::new(NodeId(1), 0);
        let watch = HubOptions::default();
        Self {
            values_bytes_max: store.cache_bytes_max,
            unread_bytes_max: store.unread_bytes_max,
            chunk_keys_max: store.chunk_keys_max,
            chunk_bytes_max: store.chunk_bytes_max,
            append_bytes_max: raft.append_bytes_max,
            inflight_max: raft.inflight_max,
            inflight_bytes_max: raft.inflight_bytes_max,
            committed_bytes_max: raft.committed_bytes_max,
            apply_lag_max: 5_000,
            run_entries_max: 4_096,
            history_revisions_max: watch.batch_revisions_max,
            history_bytes_max: watch.batch_bytes_max,
            stream_bytes_max: watch.stream_bytes_max,
            fragment_bytes_max: usize::MAX,
            frames_max: watch.poll_frames_max,
            snapshot_frame_bytes_max: 1 << 20,
            backup_piece_bytes_max: 256 << 10,
            revokes_max: ExpirerOptions::default().window_revokes_max,
        }
    }
}

impl Tuning {
    /// Returns the subset of these limits that configures the MVCC store.
    pub fn store(&self) -> StoreOptions {
        StoreOptions {
            cache_bytes_max: self.values_bytes_max,
            unread_bytes_max: self.unread_bytes_max,
            chunk_keys_max: self.chunk_keys_max,
            chunk_bytes_max: self.chunk_bytes_max,
        }
    }
}
