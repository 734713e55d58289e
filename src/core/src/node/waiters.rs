//! The node's pending client requests: proposals that wait to be applied, and linearizable reads that wait for a read
//! index and then for that index to be applied. Reads are batched into rounds that share one read index request.

use std::collections::BTreeMap;

use crate::{
    raft::{Payload, ReadId},
    types::{Index, Instant, LeaseId, NodeId, Term},
};

/// The proposals whose clients wait for the result of applying them, by request id.
#[derive(Debug)]
pub(super) struct Proposals<W> {
    by_id: BTreeMap<u64, Proposal<W>>,
    // Request ids in deadline order. All have the same timeout, so a queue is enough.
    deadlines: std::collections::VecDeque<(Instant, u64)>,
}

#[derive(Debug)]
struct Proposal<W> {
    waiter: W,
    proposed_at: Instant,
    /// The only term in which the proposal can enter the log, if that is known, and its payload for a retry.
    bound: Option<(Term, Payload)>,
}

impl<W> Default for Proposals<W> {
    fn default() -> Self {
        Self { by_id: BTreeMap::new(), deadlines: Default::default() }
    }
}

impl<W> Proposals<W> {
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Registers `waiter` for the request `id` until `deadline`, which must not be earlier than any previous deadline.
    /// Returns the waiter that was registered under the same id before, if any.
    #[must_use]
    pub fn insert(&mut self, id: u64, waiter: W, now: Instant, deadline: Instant) -> Option<W> {
        let last = self.deadlines.back();
        assert!(last.is_none_or(|(last, _)| *last <= deadline), "waiters are not in deadline order");
        self.deadlines.push_back((deadline, id));
        let older = self.by_id.insert(id, Proposal { waiter, proposed_at: now, bound: None })?;
        Some(older.waiter)
    }

    pub fn bind(&mut self, id: u64, term: Term, payload: Payload) {
        if let Some(proposal) = self.by_id.get_mut(&id) {
            proposal.bound = Some((term, payload));
        }
    }

    /// Removes and returns the request id and payload of each proposal that could enter the log only in a term before
    /// `term`. The waiters stay registered.
    pub fn unbind_before(&mut self, term: Term) -> Vec<(u64, Payload)> {
        let mut unbound = Vec::new();
        for (id, proposal) in &mut self.by_id {
            if let Some((_, payload)) = proposal.bound.take_if(|(bound_term, _)| *bound_term < term) {
                unbound.push((*id, payload));
            }
        }
        unbound
    }

    pub fn is_pending(&self, id: u64) -> bool {
        self.by_id.contains_key(&id)
    }

    pub fn waiter(&self, id: u64) -> Option<&W> {
        self.by_id.get(&id).map(|proposal| &proposal.waiter)
    }

    pub fn take(&mut self, id: u64) -> Option<W> {
        self.by_id.remove(&id).map(|proposal| proposal.waiter)
    }

    /// Removes the proposals whose deadline has passed, and returns each one's request id, waiter and arrival time.
    pub fn expire(&mut self, now: Instant) -> Vec<(u64, W, Instant)> {
        let mut removed = Vec::new();
        while let Some(&(deadline, id)) = self.deadlines.front() {
            // Also pop the requests that were answered already, so that only a long-pending request makes the queue
            // grow.
            if deadline > now && self.by_id.contains_key(&id) {
                break;
            }
            self.deadlines.pop_front();
            if deadline <= now
                && let Some(proposal) = self.by_id.remove(&id)
            {
                removed.push((id, proposal.waiter, proposal.proposed_at));
            }
        }
        removed
    }
}

/// What the node does for a linearizable read once its read index has been applied.
#[derive(Debug)]
pub(super) enum Purpose {
    /// Notify the waiter, which then reads the store itself.
    Read,
    /// Renew these leases, if this member is still the leader of this term.
    Renew(Vec<LeaseId>, Term),
    /// Report the lease's remaining TTL, if this member is still the leader of this term.
    Remaining(LeaseId, Term),
}

#[derive(Debug)]
pub(super) struct Reader<W> {
    pub waiter: W,
    pub purpose: Purpose,
    pub deadline: Instant,
}

/// The pending linearizable reads, batched into rounds that share one read index request. Reads that arrive while a
/// round is in flight form the next round.
#[derive(Debug)]
pub(super) struct Reads<W> {
    /// The reads that arrived after the current read index request was made, and wait for the next one.
    next: Vec<Reader<W>>,
    /// The batch of reads whose read index request is in flight, if any.
    round: Option<Round<W>>,
    /// The reads that have their read index and wait for it to be applied, keyed by that index.
    confirmed: BTreeMap<Index, Vec<Reader<W>>>,
    count: usize,
    ids: u64,
}

#[derive(Debug)]
struct Round<W> {
    /// The ids of all read index requests made for this round, including retries. A response to any of them is valid,
    /// because each was made after the round's reads arrived.
    ids: Vec<ReadId>,
    /// When the read index was last requested, or `None` if it must be requested again immediately.
    requested_at: Option<Instant>,
    readers: Vec<Reader<W>>,
}

impl<W> Default for Reads<W> {
    fn default() -> Self {
        Self { next: Vec::new(), round: None, confirmed: BTreeMap::new(), count: 0, ids: 0 }
    }
}

impl<W> Reads<W> {
    pub fn len(&self) -> usize {
        self.count
    }

    pub fn push(&mut self, reader: Reader<W>) {
        self.count += 1;
        self.next.push(reader);
    }

    /// Returns the id of a read index request to make now: for a new round of reads, or to retry one that has had no
    /// response for `retry_ms`. Returns `None` if no request is due.
    pub fn next_request(&mut self, now: Instant, retry_ms: u64) -> Option<ReadId> {
        let due = match &self.round {
            None => !self.next.is_empty(),
            Some(round) => round.requested_at.is_none_or(|requested_at| now.since(requested_at) >= retry_ms),
        };
        if !due {
            return None;
        }
        self.ids += 1;
        let id = ReadId(self.ids);
        match &mut self.round {
            None => {
                let readers = std::mem::take(&mut self.next);
                self.round = Some(Round { ids: vec![id], requested_at: Some(now), readers });
            }
            Some(round) => {
                round.ids.push(id);
                round.requested_at = Some(now);
            }
        }
        Some(id)
    }

    /// Records that Raft dropped the read index request `id` because the leader changed. If it was the latest request,
    /// it is retried immediately.
    pub fn record_dropped(&mut self, id: ReadId) {
        if let Some(round) = &mut self.round
            && round.ids.last() == Some(&id)
        {
            round.requested_at = None;
        }
    }

    /// Records that Raft rejected the read index request `id`. It is retried after the retry interval.
    pub fn record_rejected(&mut self, id: ReadId) {
        if let Some(round) = &mut self.round {
            round.ids.retain(|request| *request != id);
        }
    }

    /// Makes the read index request in flight due again immediately. Called when there is a new leader.
    pub fn retry_now(&mut self) {
        if let Some(round) = &mut self.round {
            round.requested_at = None;
        }
    }

    /// Records the read index for the request `id`. The reads of that round can be served once `index` is applied.
    pub fn confirm(&mut self, id: ReadId, index: Index) {
        if let Some(round) = self.round.take_if(|round| round.ids.contains(&id)) {
            self.confirmed.entry(index).or_default().extend(round.readers);
        }
    }

    /// Returns the leases of all pending renewal requests.
    pub fn renewals(&self) -> impl Iterator<Item = LeaseId> {
        let in_flight = self.round.iter().flat_map(|round| &round.readers);
        let confirmed = self.confirmed.values().flatten();
        self.next
            .iter()
            .chain(in_flight)
            .chain(confirmed)
            .flat_map(|reader| match &reader.purpose {
                Purpose::Renew(leases, _) => leases.as_slice(),
                Purpose::Read | Purpose::Remaining(..) => &[],
            })
            .copied()
    }

    /// Removes and returns the reads whose read index is at most `applied`.
    pub fn take_ready(&mut self, applied: Index) -> Vec<Reader<W>> {
        let mut removed = Vec::new();
        while let Some(entry) = self.confirmed.first_entry() {
            if *entry.key() > applied {
                break;
            }
            removed.extend(entry.remove());
        }
        assert!(self.count >= removed.len() + self.next.len(), "pending read count is too low");
        self.count -= removed.len();
        removed
    }

    /// Removes and returns the reads whose deadline has passed.
    pub fn expire(&mut self, now: Instant) -> Vec<Reader<W>> {
        self.take_if(|reader| reader.deadline <= now)
    }

    /// Removes and returns the lease requests that this member can no longer serve as leader. `leading` is the term
    /// that it leads, if any; requests from that term stay.
    pub fn take_deposed(&mut self, leading: Option<Term>) -> Vec<Reader<W>> {
        self.take_if(|reader| match reader.purpose {
            Purpose::Read => false,
            Purpose::Renew(_, term) | Purpose::Remaining(_, term) => Some(term) != leading,
        })
    }

    fn take_if(&mut self, is_taken: impl Fn(&Reader<W>) -> bool) -> Vec<Reader<W>> {
        let mut removed = Vec::new();
        let mut remove_from = |readers: &mut Vec<Reader<W>>| {
            removed.extend(readers.extract_if(.., |reader| is_taken(reader)));
        };
        remove_from(&mut self.next);
        if let Some(round) = &mut self.round {
            remove_from(&mut round.readers);
            if round.readers.is_empty() {
                self.round = None;
            }
        }
        for readers in self.confirmed.values_mut() {
            remove_from(readers);
        }
        self.confirmed.retain(|_, readers| !readers.is_empty());
        self.count -= removed.len();
        removed
    }
}

/// A requested leadership transfer whose caller waits for it to complete.
#[derive(Debug)]
pub(super) struct Transfer<W> {
    pub to: NodeId,
    pub waiter: W,
    pub deadline: Instant,
}

#[cfg(test)]
mod tests {
    use super::*;

    const RETRY_MS: u64 = 500;

    fn push(reads: &mut Reads<char>, waiter: char, deadline: u64) {
        reads.push(Reader { waiter, purpose: Purpose::Read, deadline: Instant(deadline) });
    }

    fn next_request(reads: &mut Reads<char>, now: u64) -> Option<ReadId> {
        reads.next_request(Instant(now), RETRY_MS)
    }

    fn waiters(readers: Vec<Reader<char>>) -> Vec<char> {
        readers.into_iter().map(|reader| reader.waiter).collect()
    }

    fn ready(reads: &mut Reads<char>, applied: u64) -> Vec<char> {
        waiters(reads.take_ready(Index(applied)))
    }

    #[test]
    fn request_is_resent_after_loss_or_timeout() {
        let mut reads = Reads::default();
        assert_eq!(next_request(&mut reads, 0), None, "nobody wants to know");
        push(&mut reads, 'a', 9000);
        let first = next_request(&mut reads, 0).expect("a new round");
        push(&mut reads, 'b', 9000);
        assert_eq!(next_request(&mut reads, 499), None);
        let second = next_request(&mut reads, 500).expect("late");
        assert_ne!(first, second);
        reads.record_dropped(first);
        assert_eq!(next_request(&mut reads, 501), None, "the second is still under way");
        reads.record_dropped(second);
        let third = next_request(&mut reads, 501).expect("lost");
        assert_eq!(next_request(&mut reads, 502), None);
        reads.record_rejected(third);
        assert_eq!(next_request(&mut reads, 1000), None, "refused a moment ago");
        reads.retry_now();
        let fourth = next_request(&mut reads, 1000).expect("another leader");
        assert_eq!(next_request(&mut reads, 1499), None);
        // A response to any request of the round counts, except to a rejected one. Later reads wait for the next round.
        reads.confirm(third, Index(3));
        assert!(ready(&mut reads, 9).is_empty());
        reads.confirm(first, Index(3));
        assert!(ready(&mut reads, 2).is_empty());
        assert_eq!(ready(&mut reads, 3), ['a']);
        assert_eq!(reads.len(), 1);
        let next = next_request(&mut reads, 1001).expect("a new round");
        reads.confirm(fourth, Index(4));
        assert!(ready(&mut reads, 9).is_empty());
        reads.confirm(next, Index(4));
        assert_eq!(ready(&mut reads, 9), ['b']);
        assert_eq!((reads.len(), next_request(&mut reads, 9999)), (0, None));
    }

    #[test]
    fn reads_time_out_at_every_stage() {
        let mut reads = Reads::default();
        push(&mut reads, 'a', 10);
        push(&mut reads, 'b', 20);
        let first = next_request(&mut reads, 0).expect("a new round");
        reads.confirm(first, Index(5));
        push(&mut reads, 'c', 20);
        push(&mut reads, 'd', 30);
        next_request(&mut reads, 0).expect("a new round");
        push(&mut reads, 'e', 20);
        push(&mut reads, 'f', 40);
        assert_eq!((waiters(reads.expire(Instant(9))), reads.len()), (vec![], 6));
        assert_eq!((waiters(reads.expire(Instant(10))), reads.len()), (vec!['a'], 5));
        assert_eq!((waiters(reads.expire(Instant(20))), reads.len()), (vec!['e', 'c', 'b'], 2));
        assert!(ready(&mut reads, 9).is_empty());
        // A round without readers is over.
        assert_eq!(next_request(&mut reads, 29), None);
        assert_eq!((waiters(reads.expire(Instant(30))), reads.len()), (vec!['d'], 1));
        let last = next_request(&mut reads, 30).expect("a new round");
        reads.confirm(last, Index(7));
        assert_eq!((ready(&mut reads, 7), reads.len()), (vec!['f'], 0));
    }

    #[test]
    fn proposals_wait_until_answered_or_timed_out() {
        let mut proposals = Proposals::default();
        for (id, since) in [(1, 0), (2, 5), (3, 5)] {
            assert_eq!(proposals.insert(id, "first", Instant(since), Instant(since + 10)), None);
        }
        assert_eq!(proposals.insert(3, "second", Instant(6), Instant(16)), Some("first"));
        assert_eq!((proposals.len(), proposals.is_pending(1), proposals.is_pending(4)), (3, true, false));
        assert_eq!(proposals.take(2), Some("first"));
        assert_eq!(proposals.take(2), None);
        assert_eq!(proposals.expire(Instant(9)), []);
        assert_eq!(proposals.expire(Instant(10)), [(1, "first", Instant(0))]);
        // The second waiter expires at the deadline of the one that it replaced; both came from one client with one id.
        assert_eq!(proposals.expire(Instant(15)), [(3, "second", Instant(6))]);
        assert_eq!((proposals.len(), proposals.expire(Instant(99))), (0, vec![]));
        // An answered proposal leaves the queue before its deadline.
        assert_eq!(proposals.insert(5, "answered", Instant(20), Instant(30)), None);
        assert_eq!(proposals.take(5), Some("answered"));
        assert_eq!((proposals.expire(Instant(20)), proposals.deadlines.len()), (vec![], 0));
    }
}
