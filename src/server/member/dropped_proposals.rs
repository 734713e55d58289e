//! Remembers the request ids of proposals that degraded followers have asked this leader to drop. Such a proposal may
//! still be in transit on the follower's link, and must not be committed after writes that the follower has since
//! relayed. See `server/relay/drop_proposals.rs`.

use std::collections::BTreeSet;

use crate::{raft::Payload, types::Instant, wire};

const IDS_MAX: usize = 1 << 17;

/// How long the request ids are remembered after the last request to drop one, in milliseconds. By then Linux has timed
/// out a TCP connection that delivers nothing.
const KEEP_MS: u64 = 20 * 60 * 1_000;

#[derive(Default)]
pub(crate) struct DroppedProposals {
    ids: BTreeSet<u64>,
    expires_at: Instant,
}

impl DroppedProposals {
    /// Records the request ids of proposals to drop. Returns false, and records none, if the total would exceed
    /// `IDS_MAX`.
    pub fn add(&mut self, ids: &[u64], now: Instant) -> bool {
        self.expire(now);
        let fits = self.ids.len() + ids.len() <= IDS_MAX;
        if fits {
            self.ids.extend(ids);
            self.expires_at = now.after(KEEP_MS);
        }
        fits
    }

    /// Removes from `proposals`, which a follower has forwarded, those whose request ids were withdrawn.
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
        if now >= self.expires_at {
            self.ids.clear();
        }
    }
}
