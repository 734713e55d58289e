//! Notices that the log has lost entries which this member had acknowledged.
//!
//! Damage to the newest write of the WAL looks like a torn write, and is cut off. But a leader's heartbeat names only a commit
//! index that the member has acknowledged, so one beyond the log's end shows the loss. The leader would never send those
//! entries again.

use crate::{
    error::{Fault, REPLACE_OR_SALVAGE},
    raft::{Body, Message, Raft},
    types::Instant,
};

/// Since when the leader's heartbeats have been beyond the log.
#[derive(Debug, Default)]
pub(super) struct LostTail(Option<Instant>);

impl LostTail {
    /// Fails once that has gone on for `patience_ms`. Anybody may send one such message.
    pub fn look(
        &mut self,
        message: &Message,
        raft: &Raft,
        now: Instant,
        patience_ms: u64,
    ) -> Result<(), Fault> {
        let Body::Heartbeat { commit, .. } = message.body else { return Ok(()) };
        let last = raft.last().index;
        if commit <= last || message.term != raft.term() || raft.leader() != Some(message.from) {
            self.0 = None;
        } else if now.since(*self.0.get_or_insert(now)) > patience_ms {
            self.0 = None;
            return Err(Fault::corrupt(format!(
                "the WAL is corrupt: it ends at index {last}, but this member had acknowledged index {commit} to the \
                 leader. {REPLACE_OR_SALVAGE}"
            )));
        }
        Ok(())
    }
}
