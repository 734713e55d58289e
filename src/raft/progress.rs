//! What a leader knows of one peer, and what that lets it send.

use std::collections::VecDeque;

use super::{PeerState, PeerStatus, RaftOptions, latency::Latency};
use crate::types::Index;

/// How appends go to a peer.
#[derive(Debug)]
pub(super) enum Pace {
    /// One append, then silence until it is answered or a heartbeat is.
    Probe {
        /// Whether the append is under way.
        waiting: bool,
        /// Whether it has no entries. A repeated one has none: the first may still be on a slow link.
        empty: bool,
    },
    /// A pipeline; `next` runs ahead of what is acknowledged.
    Replicate {
        /// The last index and the size of each append with entries that is under way.
        inflight: VecDeque<(Index, usize)>,
        bytes: usize,
    },
    /// Nothing. The snapshot's index, once it has been built.
    Snapshot { sent: Option<Index>, ticks: u64 },
}

#[derive(Debug)]
pub(super) struct Progress {
    pub matched: Index,
    pub next: Index,
    pub pace: Pace,
    pub recent_active: bool,
    pub latency: Latency,
    /// The commit index in the last append.
    pub sent_commit: Index,
    /// Whether an append is due even without entries, to see whether any got lost.
    pub poke: bool,
    /// Whether it has answered a heartbeat since the last tick.
    pub answered_in_tick: bool,
    /// The newest read round that the peer confirmed.
    pub round: u64,
    /// How many snapshots in a row could not be sent, and for how many ticks the next one has to wait.
    snapshots_failed: u32,
    pub snapshot_rest: u64,
}

impl Progress {
    pub fn new(next: Index, recent_active: bool) -> Self {
        Self {
            matched: Index(0),
            next,
            pace: Pace::Probe { waiting: false, empty: false },
            recent_active,
            latency: Latency::default(),
            sent_commit: Index(0),
            poke: false,
            answered_in_tick: false,
            round: 0,
            snapshots_failed: 0,
            snapshot_rest: 0,
        }
    }

    /// What holds after every change.
    fn check(&self) {
        assert!(self.matched < self.next, "next index is not above match index");
        if let Pace::Replicate { inflight, bytes } = &self.pace {
            let (first, last) = (inflight.front(), inflight.back());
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

    pub fn probe(&mut self, waiting: bool) {
        let sent = match self.pace {
            Pace::Snapshot { sent, ticks: _ } => sent.unwrap_or_default(),
            Pace::Probe { .. } | Pace::Replicate { .. } => Index(0),
        };
        self.next = self.matched.max(sent).next();
        self.sent_commit = Index(0);
        self.pace = Pace::Probe { waiting, empty: false };
        self.check();
    }

    fn replicate(&mut self) {
        self.next = self.matched.next();
        self.pace = Pace::Replicate { inflight: VecDeque::new(), bytes: 0 };
    }

    /// A snapshot could not be sent. The next one is made at once. But that is a lot of work, so if it fails, too, the ones
    /// after it wait, up to eight election timeouts.
    pub fn snapshot_failed(&mut self, election_ticks: u64) {
        if self.snapshots_failed > 0 {
            self.snapshot_rest = election_ticks << (self.snapshots_failed - 1).min(3);
        }
        self.snapshots_failed += 1;
    }

    pub fn await_snapshot(&mut self) {
        assert!(!matches!(self.pace, Pace::Snapshot { .. }), "a snapshot is already pending for this peer");
        self.pace = Pace::Snapshot { sent: None, ticks: 0 };
    }

    /// An append was accepted up to `matched`. `base` is where this leader's log begins.
    pub fn accepted(&mut self, matched: Index, base: Index) {
        let news = matched > self.matched;
        // An empty probe's answer brings no news but that the place was right. Other answers without news are to duplicates: if
        // each had the window sent again, a full send queue would multiply them.
        let probed = matches!(self.pace, Pace::Probe { empty: true, .. }) && matched.next() == self.next;
        self.matched = self.matched.max(matched);
        if news {
            self.snapshots_failed = 0;
        }
        self.next = self.next.max(self.matched.next());
        match &mut self.pace {
            Pace::Probe { .. } if news || probed => self.replicate(),
            Pace::Snapshot { .. } if news && self.matched >= base => self.replicate(),
            Pace::Probe { .. } | Pace::Snapshot { .. } => {}
            Pace::Replicate { inflight, bytes } => {
                while let Some((_, size)) = inflight.pop_front_if(|(last, _)| *last <= matched) {
                    *bytes -= size;
                }
            }
        }
        self.check();
    }

    /// The append behind `prev` was rejected; the logs agree at most at `agree`.
    pub fn rejected(&mut self, prev: Index, agree: Index) {
        match self.pace {
            Pace::Replicate { .. } if prev > self.matched => self.probe(false),
            Pace::Probe { .. } if prev.next() == self.next => {
                self.next = prev.min(agree.next()).max(self.matched.next());
                self.pace = Pace::Probe { waiting: false, empty: false };
            }
            // A late answer, to an append before the ones that count.
            Pace::Replicate { .. } | Pace::Probe { .. } | Pace::Snapshot { .. } => {}
        }
        self.check();
    }

    /// The peer answered a heartbeat, so an unanswered append may be lost. It is asked once a tick at most: each read
    /// sends a heartbeat, and those overtake appends.
    pub fn alive(&mut self, last: Index) {
        self.recent_active = true;
        if std::mem::replace(&mut self.answered_in_tick, true) {
            return;
        }
        match &mut self.pace {
            Pace::Probe { waiting, empty } => *empty |= std::mem::take(waiting),
            Pace::Replicate { .. } => self.poke = self.matched < last,
            Pace::Snapshot { .. } => {}
        }
    }

    /// Whether the pipeline takes no more entries.
    pub fn is_full(&self, options: &RaftOptions) -> bool {
        match &self.pace {
            Pace::Replicate { inflight, bytes } => {
                inflight.len() >= options.inflight_max || *bytes >= options.inflight_bytes_max
            }
            Pace::Probe { .. } | Pace::Snapshot { .. } => false,
        }
    }

    /// Entries up to `last` are on their way.
    pub fn sent(&mut self, last: Index, size: usize) {
        let waits = matches!(self.pace, Pace::Probe { waiting: true, .. } | Pace::Snapshot { .. });
        assert!(!waits, "append sent while the peer is paused");
        match &mut self.pace {
            Pace::Probe { waiting, empty } => (*waiting, *empty) = (true, last < self.next),
            Pace::Replicate { inflight, bytes } => {
                if size > 0 {
                    inflight.push_back((last, size));
                    *bytes += size;
                }
                assert!(last.next() >= self.next, "append ends before next index");
                self.next = last.next();
            }
            Pace::Snapshot { .. } => {}
        }
        self.check();
    }

    pub fn status(&self) -> PeerStatus {
        let (state, inflight) = match &self.pace {
            Pace::Probe { .. } => (PeerState::Probe, 0),
            Pace::Replicate { inflight, bytes: _ } => (PeerState::Replicate, inflight.len()),
            Pace::Snapshot { .. } => (PeerState::Snapshot, 0),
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
