//! Tracks the linearizable reads that wait for a read index (Raft thesis, section 6.4), on the leader and on followers.
//!
//! A leader collects reads, opens a *round* for all of them, and sends the round's id with its heartbeats. Once a
//! quorum has responded to this round or a later one, the reads get the commit index from when the round was opened. A
//! response to round 7 proves that the leader still led after round 7 was opened, so it counts for rounds 1 to 7. Round
//! ids never repeat: they consist of the term and a counter, and a term has one leader.
//!
//! A follower sends one read index request at a time for all its reads, and later reads wait for the next request. A
//! request that gets no response in time is resent under a new id, which also covers the reads that have arrived since.
//! A response to any of these requests counts for the reads that had arrived when that request was sent. So if every
//! response takes longer than the timeout, reads are answered late, but they are answered.

use std::collections::VecDeque;

use bytes::{BufMut, Bytes, BytesMut};

use super::ReadId;
use crate::{
    knob::Knob,
    types::{Index, NodeId, Term},
};

/// The origin of a read index request on the leader: a local client, or a peer.
#[derive(Debug)]
pub(super) enum Requester {
    Here(ReadId),
    Peer { from: NodeId, context: Bytes },
}

#[derive(Debug)]
pub(super) struct Round {
    pub id: u64,
    pub index: Index,
    pub requesters: Vec<Requester>,
}

/// The reads that wait on a leader for a quorum to confirm its leadership. They are batched into rounds of heartbeats.
#[derive(Debug, Default)]
pub(super) struct Rounds {
    /// The reads that wait for the next round of heartbeats to be opened.
    pub waiting: Vec<Requester>,
    /// The rounds of heartbeats that a quorum has not confirmed yet, oldest first.
    open: VecDeque<Round>,
    last: u64,
    count: usize,
}

impl Rounds {
    pub fn count(&self) -> usize {
        self.count
    }

    pub fn push(&mut self, requester: Requester) {
        self.count += 1;
        self.waiting.push(requester);
    }

    pub fn is_idle(&self) -> bool {
        self.open.is_empty()
    }

    /// Opens a round of heartbeats for all waiting reads. `index` becomes their read index, and must cover everything
    /// committed so far.
    pub fn open(&mut self, index: Index) {
        assert!(!self.waiting.is_empty(), "read round has no requests");
        self.last += 1;
        assert!(self.open.back().is_none_or(|round| round.index <= index), "read index regressed");
        let requesters = std::mem::take(&mut self.waiting);
        self.open.push_back(Round { id: self.last, index, requesters });
    }

    /// Returns the context for heartbeats: the term and the id of the newest open round of reads, or empty bytes if no
    /// round is open.
    pub fn context(&self, term: Term) -> Bytes {
        match self.open.back() {
            Some(round) => encode_context(term.0, round.id),
            None => Bytes::new(),
        }
    }

    /// Parses the round id from the context of a heartbeat response. Returns `None` unless this leader opened that
    /// round in `term`.
    pub fn parse_round_id(&self, term: Term, reply: &[u8]) -> Option<u64> {
        let (reply_term, id) = parse_context(reply)?;
        if reply_term != term.0 || id > self.last {
            return None;
        }
        Some(id)
    }

    /// Removes and returns the open rounds of reads whose id is at most `confirmed`.
    pub fn take_confirmed(&mut self, confirmed: u64) -> Vec<Round> {
        let mut done = Vec::new();
        while let Some(round) = self.open.pop_front_if(|round| round.id <= confirmed) {
            self.count -= round.requesters.len();
            done.push(round);
        }
        assert!(self.count >= self.waiting.len(), "pending read count is too low");
        assert!(!self.is_idle() || self.count == self.waiting.len(), "completed reads are still counted");
        done
    }

    /// Consumes the rounds when the leader steps down, and returns the pending reads of its own clients. Peers' reads
    /// are dropped.
    pub fn into_own(self) -> impl Iterator<Item = ReadId> {
        let open = self.open.into_iter().flat_map(|round| round.requesters);
        open.chain(self.waiting).filter_map(|requester| match requester {
            Requester::Here(id) => Some(id),
            Requester::Peer { .. } => None,
        })
    }
}

/// The reads that wait on a follower for a read index, and the requests for it that are in flight to the leader.
#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    /// The reads that no read index request covers yet.
    waiting: Vec<ReadId>,
    /// The read index requests in flight, oldest first. Each has the reads that arrived since the previous request.
    in_flight: VecDeque<IndexRequest>,
    /// The ticks since the last read index request was sent, to decide when to resend it.
    ticks: u64,
    overdue: bool,
}

#[derive(Debug)]
struct IndexRequest {
    context: Bytes,
    ids: Vec<ReadId>,
}

/// The maximum number of read index requests that a follower tracks at once. Beyond that it forgets the oldest, whose
/// reads move to the next request.
const REQUESTS_MAX: Knob<usize> = Knob::new("reads.questions_max", 16, 2..=4);

impl FollowerReads {
    pub fn count(&self) -> usize {
        self.waiting.len() + self.in_flight.iter().map(|request| request.ids.len()).sum::<usize>()
    }

    pub fn push(&mut self, id: ReadId) {
        self.waiting.push(id);
    }

    /// Whether a read index request must be sent: reads are waiting and no request is in flight, or the last request is
    /// overdue.
    pub fn is_request_due(&self) -> bool {
        self.overdue || (self.in_flight.is_empty() && !self.waiting.is_empty())
    }

    /// Records that a read index request is sent with the id `context`. It covers the waiting reads, and those of all
    /// earlier requests.
    pub fn begin_request(&mut self, context: Bytes) {
        assert!(
            self.in_flight.iter().all(|request| request.context != context),
            "read index context is reused"
        );
        let ids = std::mem::take(&mut self.waiting);
        self.in_flight.push_back(IndexRequest { context, ids });
        self.ticks = 0;
        self.overdue = false;
        if self.in_flight.len() > REQUESTS_MAX.get()
            && let Some(oldest) = self.in_flight.pop_front()
            && let Some(next) = self.in_flight.front_mut()
        {
            next.ids.splice(0..0, oldest.ids);
        }
        assert!(self.in_flight.len() <= REQUESTS_MAX.get(), "too many pending read index requests");
    }

    /// Advances the resend timer by one tick. After `ticks_max` ticks without a response, another read index request is
    /// due.
    pub fn tick(&mut self, ticks_max: u64) {
        if !self.in_flight.is_empty() {
            self.ticks += 1;
            self.overdue = self.ticks >= ticks_max;
        }
    }

    /// Removes and returns the reads that the response to the request `context` covers: its own, and those of all
    /// earlier requests. Returns no reads for an unknown request.
    pub fn take_confirmed(&mut self, context: &Bytes) -> Vec<ReadId> {
        let Some(position) = self.in_flight.iter().position(|request| request.context == *context) else {
            return Vec::new();
        };
        let ids = self.in_flight.drain(..=position).flat_map(|request| request.ids).collect();
        // Later requests that were only resends have no reads of their own, so nothing waits for their responses.
        if self.in_flight.iter().all(|request| request.ids.is_empty()) {
            self.in_flight.clear();
            self.overdue = false;
        }
        ids
    }

    pub fn into_all(self) -> impl Iterator<Item = ReadId> {
        self.in_flight.into_iter().flat_map(|request| request.ids).chain(self.waiting)
    }
}

/// Encodes two numbers as the 16-byte context of a heartbeat or read index request.
pub(super) fn encode_context(high: u64, low: u64) -> Bytes {
    let mut bytes = BytesMut::with_capacity(16);
    bytes.put_u64(high);
    bytes.put_u64(low);
    bytes.freeze()
}

/// Decodes the two numbers that [`context`] encoded, the high one first.
fn parse_context(bytes: &[u8]) -> Option<(u64, u64)> {
    let bytes: [u8; 16] = bytes.try_into().ok()?;
    let number = u128::from_be_bytes(bytes);
    Some(((number >> 64) as u64, number as u64))
}
