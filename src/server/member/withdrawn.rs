//! The proposals that followers have withdrawn from this leader. `server/relay/withdraw.rs` says why they do.

use std::collections::BTreeSet;

use crate::{raft::Payload, types::Instant, wire};

const IDS_MAX: usize = 1 << 17;

/// How long the ids are kept after the last withdrawal. By then Linux has given up a connection that delivers nothing.
const KEEP_MS: u64 = 20 * 60 * 1_000;

#[derive(Default)]
pub(crate) struct WithdrawnProposals {
    ids: BTreeSet<u64>,
    until: Instant,
}

impl WithdrawnProposals {
    /// Adds request ids. Returns false, and adds none, if there would be too many.
    pub fn add(&mut self, ids: &[u64], now: Instant) -> bool {
        self.expire(now);
        let fits = self.ids.len() + ids.len() <= IDS_MAX;
        if fits {
            self.ids.extend(ids);
            self.until = now.after(KEEP_MS);
        }
        fits
    }

    /// Removes the withdrawn ones from the proposals of a follower.
    pub fn filter(&mut self, proposals: &mut Vec<Payload>, now: impl FnOnce() -> Instant) {
        if self.ids.is_empty() {
            return;
        }
        proposals.retain(|payload| {
            let Payload::Command(command) = payload else { return true };
            !wire::command::request_id(command).is_some_and(|id| self.ids.remove(&id))
        });
        self.expire(now());
    }

    fn expire(&mut self, now: Instant) {
        if now >= self.until {
            self.ids.clear();
        }
    }
}
