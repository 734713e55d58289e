//! Defines [`NodeOptions`], the limits and timeouts of a node. The server derives them from the member's settings.

use crate::{
    error::Refusal,
    lease::ExpirerOptions,
    raft::{Payload, RaftOptions},
};

/// The limits and timeouts of a node. Times are in milliseconds.
#[derive(Clone, Debug)]
pub struct NodeOptions {
    /// The options for the Raft state machine.
    pub raft: RaftOptions,
    /// Checks that a payload can be stored in the log and decoded again. The node calls it for every proposal, and for
    /// every entry from a leader.
    pub accepts: fn(&Payload) -> Result<(), Refusal>,
    /// The interval between Raft ticks, in milliseconds.
    pub tick_ms: u64,
    /// How long a proposal or a read may wait before it fails, in milliseconds. As in etcd, this is 5 s plus two
    /// election timeouts.
    pub request_timeout_ms: u64,
    /// How long to wait for a read index before requesting it again, in milliseconds.
    pub read_retry_ms: u64,
    /// The maximum number of committed but unapplied entries, above which proposals are rejected. etcd uses 5,000.
    pub apply_lag_max: u64,
    /// The maximum number of pending proposals. Further ones are rejected.
    pub proposals_max: usize,
    /// The maximum number of pending linearizable reads. Further ones are rejected.
    pub reads_max: usize,
    /// The number of applied entries that triggers a checkpoint of the backend (`--snapshot-count`).
    pub snapshot_entries: u64,
    /// The size in bytes of applied entries that triggers a checkpoint of the backend, so that large values do not pile
    /// up in the WAL.
    pub snapshot_bytes: u64,
    /// How many applied entries are kept in memory, so that slow followers can catch up without a snapshot.
    pub catchup_entries: u64,
    /// How many bytes of applied entries are kept in memory, so that slow followers can catch up without a snapshot.
    pub catchup_bytes: u64,
    /// How many of its own past state hashes a member keeps, to compare with those of lagging peers.
    pub state_hashes_max: usize,
    /// The settings for lease expiry on the leader.
    pub expirer: ExpirerOptions,
}

impl NodeOptions {
    /// Returns the election timeout in milliseconds.
    pub fn election_ms(&self) -> u64 {
        self.raft.election_ticks * self.tick_ms
    }
}
