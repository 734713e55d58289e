//! Limits that no flag sets: how much is read, sent, applied or kept at once.
//!
//! They change no answer, except that a client may be refused under load. The simulator makes them small. Then even
//! short runs work in many pieces and with values that are not in memory. [`Tuning`] is released, so a further limit
//! becomes a `Knob` where it is used.

use serde::{Deserialize, Serialize};

use crate::{lease::ExpirerOptions, mvcc::StoreOptions, raft::RaftOptions, types::NodeId, watch::HubOptions};

/// The limits. Sizes are in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Tuning {
    /// How many bytes of current values stay in memory. All others are read from the backend.
    pub values_bytes_max: usize,
    /// A value that nobody has read stays in memory only while all values there take at most this many bytes.
    pub unread_bytes_max: usize,
    /// How many keys are visited while the index is locked.
    pub chunk_keys_max: usize,
    /// After this many bytes a chunk of a range ends, or one of a hash.
    pub chunk_bytes_max: usize,
    /// The size of the entries in one message to a peer.
    pub append_bytes_max: usize,
    /// How many messages with entries may be on their way to one peer.
    pub inflight_max: usize,
    /// The size of all entries that may be on their way to one peer.
    pub inflight_bytes_max: usize,
    /// The size of the committed entries that the apply worker gets at once.
    pub committed_bytes_max: usize,
    /// If more committed entries than this wait to be applied, proposals are refused (etcd: 5,000).
    pub apply_lag_max: u64,
    /// How many entries may share one batch of table writes.
    pub run_entries_max: usize,
    /// How many revisions one read of history returns, for watches that are behind.
    pub history_revisions_max: usize,
    /// After this many bytes such a read ends.
    pub history_bytes_max: usize,
    /// The size of the events that may wait for one watch stream.
    pub stream_bytes_max: usize,
    /// The size of a fragment, for watches that asked for fragments. `--max-request-bytes` may make it smaller.
    pub fragment_bytes_max: usize,
    /// How many responses the watch hub returns at once.
    pub frames_max: usize,
    /// The size of a frame in a snapshot's body.
    pub snapshot_frame_bytes_max: usize,
    /// How many bytes of a backup are read at once.
    pub backup_piece_bytes_max: usize,
    /// How many leases the leader ends in half a second.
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
    /// The options of the store among them.
    pub fn store(&self) -> StoreOptions {
        StoreOptions {
            cache_bytes_max: self.values_bytes_max,
            unread_bytes_max: self.unread_bytes_max,
            chunk_keys_max: self.chunk_keys_max,
            chunk_bytes_max: self.chunk_bytes_max,
        }
    }
}
