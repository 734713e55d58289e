//! The leader's replication state for one peer, like etcd's `Progress`. It tracks the match and next indices and the
//! appends in flight, which limit what the leader may send.

use std::collections::VecDeque;

use super::{PeerState, PeerStatus, RaftOptions, latency::Latency, log::Log};
use crate::types::Index;

/// The mode in which the leader replicates to a peer, with the state of that mode.
#[derive(Debug)]
pub(super) enum SendMode {
    /// The leader is finding where the peer's log matches. It sends one append, and then waits for a response to that
    /// or to a heartbeat.
    Probe {
        /// Whether a probing append is in flight.
        waiting: bool,
        /// Whether the probing append has no entries. A repeated probe has none, because the first may still be in
        /// transit on a slow link.
        empty: bool,
    },
    /// The leader pipelines appends, and advances the peer's next index without waiting for acknowledgements.
    Replicate {
        /// The last index and the size in bytes of each unacknowledged append with entries, oldest first.
        inflight: VecDeque<(Index, usize)>,
        bytes: usize,
    },
    /// The leader sends no appends, because the peer needs a snapshot. `sent` is the snapshot's index once it has been
    /// built, and `ticks` is the time since it was requested or built.
    Snapshot { sent: Option<Index>, ticks: u64 },
}

/// What the leader sends to a peer next.
pub(super) enum NextSend {
    Nothing,
    Snapshot,
    /// An append: with the entries from the peer's next index on, or empty if `with_entries` is false.
    Append {
        with_entries: bool,
    },
}

#[derive(Debug)]
pub(super) struct Progress {
    pub matched: Index,
    pub next: Index,
    pub mode: SendMode,
    pub recent_active: bool,
    pub latency: Latency,
    /// The commit index that the last append to the peer carried.
    pub sent_commit: Index,
    /// Whether an append must be sent even if it has no entries, to detect whether earlier appends were lost.
    pub poke: bool,
    /// Whether the peer has responded to a heartbeat since the last tick.
    pub responded_in_tick: bool,
    /// The id of the newest round of reads that the peer has confirmed in a heartbeat response.
    pub round: u64,
    /// The number of consecutive snapshots that could not be sent to the peer. It determines the backoff before the
    /// next one.
    snapshots_failed: u32,
    pub snapshot_backoff: u64,
}

impl Progress {
    pub fn new(next: Index, recent_active: bool) -> Self {
        Self {
            matched: Index(0),
            next,
            mode: SendMode::Probe { waiting: false, empty: false },
            recent_active,
            latency: Latency::default(),
            sent_commit: Index(0),
            poke: false,
            responded_in_tick: false,
            round: 0,
            snapshots_failed: 0,
            snapshot_backoff: 0,
        }
    }

    /// Asserts the invariants between the match index, the next index and the appends in flight.
    fn check(&self) {
        assert!(self.matched < self.next, "next index is not above match index");
        if let SendMode::Replicate { inflight, bytes } = &self.mode {
            let first = inflight.front();
            let last = inflight.back();
            assert!(
                first.is_none_or(|(index, _)| *index > self.matched),
                "acknowledged entries are still in flight"
            );
            assert!(
                last.is_none_or(|(index, _)| *index < self.next),
                "in-flight index is not below next index"
            );
            assert_eq!(inflight.is_empty(), *bytes == 0, "in-flight size does not match in-flight appends");
        }
    }

    pub fn become_probe(&mut self, waiting: bool) {
        let sent = match self.mode {
            SendMode::Snapshot { sent, ticks: _ } => sent.unwrap_or_default(),
            SendMode::Probe { .. } | SendMode::Replicate { .. } => Index(0),
        };
        self.next = self.matched.max(sent).next();
        self.sent_commit = Index(0);
        self.mode = SendMode::Probe { waiting, empty: false };
        self.check();
    }

    fn become_replicate(&mut self) {
        self.next = self.matched.next();
        self.mode = SendMode::Replicate { inflight: VecDeque::new(), bytes: 0 };
    }

    /// Records that a snapshot could not be sent. The first retry is immediate. Building a snapshot is expensive, so
    /// further retries back off exponentially, up to eight election timeouts.
    pub fn record_snapshot_failure(&mut self, election_ticks: u64) {
        if self.snapshots_failed > 0 {
            self.snapshot_backoff = election_ticks << (self.snapshots_failed - 1).min(3);
        }
        self.snapshots_failed += 1;
    }

    pub fn await_snapshot(&mut self) {
        assert!(
            !matches!(self.mode, SendMode::Snapshot { .. }),
            "a snapshot is already pending for this peer"
        );
        self.mode = SendMode::Snapshot { sent: None, ticks: 0 };
    }

    /// Records that the peer has acknowledged entries up to `matched`. `base` is the last index that the leader has
    /// compacted.
    pub fn record_accepted(&mut self, matched: Index, base: Index) {
        let advanced = matched > self.matched;
        // The response to an empty probe advances nothing, but confirms the probed position. Other responses that
        // advance nothing are to duplicates: if each caused the window to be resent, a full send queue would multiply
        // them.
        let probed = matches!(self.mode, SendMode::Probe { empty: true, .. }) && matched.next() == self.next;
        self.matched = self.matched.max(matched);
        if advanced {
            self.snapshots_failed = 0;
        }
        self.next = self.next.max(self.matched.next());

        match &mut self.mode {
            SendMode::Probe { .. } if advanced || probed => self.become_replicate(),
            SendMode::Snapshot { .. } if advanced && self.matched >= base => self.become_replicate(),
            SendMode::Probe { .. } | SendMode::Snapshot { .. } => {}
            SendMode::Replicate { inflight, bytes } => {
                while let Some((_, size)) = inflight.pop_front_if(|(last, _)| *last <= matched) {
                    *bytes -= size;
                }
            }
        }
        self.check();
    }

    /// Records that the peer rejected the append that follows index `prev`, and returns to probing. `agree` is the
    /// highest index at which the two logs may match.
    pub fn record_rejected(&mut self, prev: Index, agree: Index) {
        match self.mode {
            SendMode::Replicate { .. } if prev > self.matched => self.become_probe(false),
            SendMode::Probe { .. } if prev.next() == self.next => {
                self.next = prev.min(agree.next()).max(self.matched.next());
                self.mode = SendMode::Probe { waiting: false, empty: false };
            }
            // A stale rejection, of an append that has been superseded.
            SendMode::Replicate { .. } | SendMode::Probe { .. } | SendMode::Snapshot { .. } => {}
        }
        self.check();
    }

    /// Records a heartbeat response, which suggests that an unacknowledged append was lost, and schedules an empty
    /// append to check. That happens at most once per tick, because reads cause extra heartbeats, which overtake
    /// appends. `last` is the leader's last index.
    pub fn record_heartbeat_response(&mut self, last: Index) {
        self.recent_active = true;
        if self.responded_in_tick {
            return;
        }
        self.responded_in_tick = true;

        match &mut self.mode {
            SendMode::Probe { waiting, empty } => {
                if *waiting {
                    *waiting = false;
                    *empty = true;
                }
            }
            SendMode::Replicate { .. } => self.poke = self.matched < last,
            SendMode::Snapshot { .. } => {}
        }
    }

    /// Whether the appends in flight to the peer have reached the limit on their number or size.
    pub fn is_full(&self, options: &RaftOptions) -> bool {
        match &self.mode {
            SendMode::Replicate { inflight, bytes } => {
                inflight.len() >= options.inflight_max || *bytes >= options.inflight_bytes_max
            }
            SendMode::Probe { .. } | SendMode::Snapshot { .. } => false,
        }
    }

    /// Decides what to send to the peer next, given the leader's log.
    pub fn next_send(&self, log: &Log, options: &RaftOptions) -> NextSend {
        let has_unsent_entries = self.next <= log.last().index;
        let needs_snapshot = self.next <= log.base().index;
        let is_full = self.is_full(options);
        match &self.mode {
            SendMode::Snapshot { .. } | SendMode::Probe { waiting: true, .. } => NextSend::Nothing,
            SendMode::Probe { .. } | SendMode::Replicate { .. } if needs_snapshot => {
                // A peer that does not respond can't take a snapshot.
                if self.recent_active && self.snapshot_backoff == 0 {
                    NextSend::Snapshot
                } else {
                    NextSend::Nothing
                }
            }
            SendMode::Probe { waiting: false, empty } => {
                NextSend::Append { with_entries: has_unsent_entries && !empty }
            }
            SendMode::Replicate { .. } if has_unsent_entries && !is_full => {
                NextSend::Append { with_entries: true }
            }
            // All appends of a full pipeline may have been lost. An empty append after them detects that.
            SendMode::Replicate { .. } if self.poke => NextSend::Append { with_entries: false },
            SendMode::Replicate { .. } if self.sent_commit < log.commit_to_send() && !is_full => {
                NextSend::Append { with_entries: false }
            }
            SendMode::Replicate { .. } => NextSend::Nothing,
        }
    }

    /// Records that an append was sent to the peer, with entries up to index `last` and of `size` bytes.
    pub fn record_sent(&mut self, last: Index, size: usize) {
        let is_paused =
            matches!(self.mode, SendMode::Probe { waiting: true, .. } | SendMode::Snapshot { .. });
        assert!(!is_paused, "append sent while the peer is paused");
        match &mut self.mode {
            SendMode::Probe { waiting, empty } => {
                *waiting = true;
                *empty = last < self.next;
            }
            SendMode::Replicate { inflight, bytes } => {
                if size > 0 {
                    inflight.push_back((last, size));
                    *bytes += size;
                }
                assert!(last.next() >= self.next, "append ends before next index");
                self.next = last.next();
            }
            SendMode::Snapshot { .. } => {}
        }
        self.check();
    }

    pub fn status(&self) -> PeerStatus {
        let (state, inflight) = match &self.mode {
            SendMode::Probe { .. } => (PeerState::Probe, 0),
            SendMode::Replicate { inflight, bytes: _ } => (PeerState::Replicate, inflight.len()),
            SendMode::Snapshot { .. } => (PeerState::Snapshot, 0),
        };
        PeerStatus {
            matched: self.matched,
            next: self.next,
            state,
            recent_active: self.recent_active,
            inflight,
        }
    }
}
