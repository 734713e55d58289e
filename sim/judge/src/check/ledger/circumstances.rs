//! What the ledger oracle must know of a simulated run besides its history and its rows.

use std::{collections::BTreeMap, ops::Range};

use crate::history::Micros;

/// The settings and events of a simulated run that decide which rules apply to it.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Circumstances {
    /// With `--strict-reconfig-check`, the time within which a member notices that a peer is down.
    pub absence_noticed_within: Option<Micros>,
    /// Whether a request's handler may be paused, so that it goes on after its client has left.
    pub pauses_handlers: bool,
    /// Whether clients use connections, on which a cancellation may be delayed.
    pub has_connections: bool,
    /// For each member that has had a relay target, the last time at which it had one.
    pub relayed_until: BTreeMap<u32, Micros>,
    /// The times in which no member ran, in ascending order.
    pub pauses_of_all: Vec<Range<Micros>>,
    /// The members' `--auth-token-ttl`.
    pub token_ttl: Option<Micros>,
    /// The most by which any two readings of members' wall clocks can disagree about the true time.
    pub wall_clock_spread: Micros,
}

impl Circumstances {
    /// Returns whether `member` has had a relay target at any time since `since`.
    pub(super) fn has_relayed(&self, member: u32, since: Micros) -> bool {
        self.relayed_until.get(&member).is_some_and(|until| *until >= since)
    }
}
