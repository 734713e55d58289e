//! What a leader may send, for how long it may lead, and what its followers may respond.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki::raft::{Body, Entry, Message, Payload};

use super::{Kept, Promises, Step, is_voter};
use crate::history::{LogFact, TermRun};

/// After so many election timeouts without a quorum a leader has stepped down. It checks once in each, and may read a
/// response one check late.
const SILENT_TIMEOUTS_MAX: u64 = 3;

/// One term's leader, by what it has sent and received.
#[derive(Debug)]
pub(super) struct Leadership {
    pub leader: u64,
    /// The terms of its log; the last one is its own.
    runs: Vec<TermRun>,
    /// The highest index that it has sent.
    last: u64,
    peers: BTreeMap<u64, Peer>,
    /// When a heartbeat first carried each context.
    rounds: BTreeMap<Bytes, Step>,
    /// It has had at least so many ticks, the last of them by this time of its clock.
    ticks: u64,
    ticked: u64,
    /// Whom it has told to campaign without the whole log. Only a leader that steps down at once does that.
    hurried: Option<u64>,
}

/// A leader's peer.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The highest acknowledgement that the leader has received, and the highest that the peer has sent.
    acked: u64,
    promised: u64,
    /// It has responded to a heartbeat that was sent at this step or later.
    confirmed: Step,
    /// Whether it has ever acknowledged nine tenths of what the leader had applied, as a promotion demands.
    has_caught_up: bool,
    /// The leader's ticks when its last response came.
    heard: u64,
    /// Appends that follow each other and are not acknowledged: last index and bytes.
    pub inflight: VecDeque<(u64, usize)>,
}

impl Leadership {
    pub fn peer(&mut self, id: u64) -> &mut Peer {
        self.peers.entry(id).or_insert_with(|| Peer { heard: self.ticks, ..Peer::default() })
    }

    /// The quorum has changed. The leader misses a new one only at its next look.
    pub fn forget_silence(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.heard = self.ticks);
    }

    pub fn acked(&self, id: u64) -> u64 {
        self.peers.get(&id).map_or(0, |peer| peer.acked)
    }

    /// Whether a member has shown that it was in this term after `step`.
    pub fn is_confirmed_by(&self, id: u64, step: Step) -> bool {
        id == self.leader || self.peers.get(&id).is_some_and(|peer| peer.confirmed > step)
    }

    /// The index of the first entry of its term.
    pub fn first_own(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.first)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.runs.iter().rfind(|run| run.first <= index).map(|run| run.term)
    }

    /// Whether an entry may be in its log.
    fn may_hold(&self, id: LogFact) -> bool {
        self.term_at(id.index).is_none_or(|term| term == id.term)
    }

    pub fn has_caught_up(&self, id: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.has_caught_up)
    }

    /// A message comes when the leader has applied up to `applied`.
    pub fn receive(&mut self, message: &Message, applied: u64) {
        let (acked, confirmed) = match &message.body {
            Body::AppendAccepted { matched } => (matched.0, 0),
            Body::HeartbeatReply { context, .. } => (0, self.rounds.get(context).copied().unwrap_or(0)),
            Body::AppendRejected { .. } => (0, 0),
            _ => return,
        };
        let ticks = self.ticks;
        let peer = self.peer(message.from.0);
        peer.has_caught_up |= acked * 10 >= applied * 9;
        (peer.acked, peer.confirmed, peer.heard) =
            (peer.acked.max(acked), peer.confirmed.max(confirmed), ticks);
    }
}

impl Promises {
    pub(super) fn leadership(&mut self, term: u64) -> &mut Leadership {
        self.leaderships.get_mut(&term).expect("a leader's first message is noted")
    }

    pub(super) fn begin_leadership(&mut self, node: u64, term: u64, clock: u64) {
        let member = self.member(node);
        member.leads = Some(term);
        let (mut runs, last) = (member.log.runs(), member.log.last());
        if last.term < term {
            runs.push(TermRun { first: last.index + 1, term });
        }
        let (peers, rounds) = Default::default();
        let leadership =
            Leadership { leader: node, runs, last: 0, peers, rounds, ticks: 0, ticked: clock, hurried: None };
        self.leaderships.insert(term, leadership);
    }

    /// A leader that sends has not had to step down.
    pub(super) fn keeps_leading(&mut self, node: u64, term: u64, clock: u64) -> Kept {
        let options = &self.members[&node].options;
        let (tick_ms, silent_max) = (options.tick_ms, SILENT_TIMEOUTS_MAX * options.election_ticks);
        let leadership = self.leadership(term);
        demand!(
            leadership.hurried.is_none(),
            "raft/transfer",
            "{node:x} leads on in term {term}, and has told {:x?} to campaign before that had the whole log",
            leadership.hurried
        );
        // A process that stands still skips its ticks, so time alone says nothing.
        if clock < leadership.ticked + tick_ms {
            return Ok(());
        }
        (leadership.ticks, leadership.ticked) = (leadership.ticks + 1, clock);
        let Leadership { peers, ticks, .. } = &self.leaderships[&term];
        demand!(
            self.has_quorum(node, |id| peers.get(&id).is_none_or(|peer| ticks - peer.heard <= silent_max)),
            "raft/check-quorum",
            "{node:x} leads on in term {term}, and has not heard from a quorum for {silent_max} ticks"
        );
        Ok(())
    }

    /// A leader sends entries of its own log, within the limits of flow control.
    pub(super) fn appends(
        &mut self,
        node: u64,
        to: u64,
        term: u64,
        prev: LogFact,
        entries: &[Entry],
    ) -> Kept {
        let tuning = self.members[&node].options.tuning;
        let leadership = self.leadership(term);
        let last = entries.last().map_or(prev, |entry| LogFact { term: entry.term.0, index: entry.index.0 });
        demand!(
            leadership.may_hold(prev) && leadership.may_hold(last),
            "raft/log-matching",
            "{node:x} sends {prev:?} to {last:?} in term {term}, and its log has the terms {:?}",
            leadership.runs
        );
        leadership.last = leadership.last.max(last.index);
        let peer = leadership.peer(to);
        // The leader has given up the appends before one that does not follow them.
        if peer.inflight.back().is_some_and(|(end, _)| *end != prev.index) {
            peer.inflight.clear();
        }
        if entries.is_empty() {
            return Ok(());
        }
        while peer.inflight.pop_front_if(|(end, _)| *end <= peer.acked).is_some() {}
        let (count, bytes) =
            (peer.inflight.len(), peer.inflight.iter().map(|(_, bytes)| bytes).sum::<usize>());
        demand!(
            count == 0 || count < tuning.inflight_max && bytes < tuning.inflight_bytes_max,
            "raft/flow",
            "{node:x} sends more entries to {to:x}, with {count} appends of {bytes} bytes in flight"
        );
        let size = entries.iter().map(Entry::size).sum();
        demand!(
            entries.len() == 1 || size <= tuning.append_bytes_max,
            "raft/flow",
            "{node:x} sends {} entries of {size} bytes in one append",
            entries.len()
        );
        peer.inflight.push_back((last.index, size));
        Ok(())
    }

    /// A follower passes proposals on, in a message that a link carries.
    pub(super) fn forwards(&self, node: u64, to: u64, payloads: &[Payload]) -> Kept {
        let size: usize = payloads.iter().map(Payload::size).sum();
        let size_max = self.members[&node].options.tuning.append_bytes_max;
        demand!(
            payloads.len() == 1 || !payloads.is_empty() && size <= size_max,
            "raft/flow",
            "{node:x} forwards {} proposals of {size} bytes in one message",
            payloads.len()
        );
        self.turns_to_leader(node, to)
    }

    /// A leader sends a heartbeat. Its receiver can't tell whether the rest of its log is the leader's.
    pub(super) fn beats(&mut self, node: u64, to: u64, term: u64, commit: u64, context: &Bytes) -> Kept {
        let step = self.step;
        let leadership = self.leadership(term);
        if !leadership.rounds.contains_key(context) {
            leadership.rounds.insert(context.clone(), step);
        }
        let acked = leadership.peer(to).acked;
        demand!(
            commit <= acked,
            "raft/told",
            "{node:x} tells {to:x} in term {term} that {commit} is committed, and has its acknowledgement of {acked}"
        );
        Ok(())
    }

    /// A leader tells a peer to campaign.
    pub(super) fn hands_over(&mut self, node: u64, to: u64, term: u64) -> Kept {
        let member = &self.members[&node];
        demand!(
            self.committed.configs(member.counts_from, member.applied).any(|config| is_voter(config, to)),
            "raft/transfer",
            "{node:x} tells {to:x} to campaign, which is no voter"
        );
        let durable = member.log.last().index;
        let leadership = self.leadership(term);
        if leadership.acked(to) < leadership.last.max(durable) {
            leadership.hurried = Some(to);
        }
        Ok(())
    }

    /// A follower acknowledges entries: they are on its disk, and they are the leader's.
    pub(super) fn accepts(&mut self, node: u64, term: u64, matched: u64) -> Kept {
        // This says nothing of a log: it tells the leader of an older term that there is a newer one.
        if matched == 0 {
            return Ok(());
        }
        let log = &self.members[&node].log;
        demand!(
            log.term() == term && matched <= log.last().index,
            "raft/synced",
            "{node:x} acknowledges index {matched} in term {term}, and its disk has term {} and entries up to {}",
            log.term(),
            log.last().index
        );
        let own = log.term_at(matched).map(|term| LogFact { term, index: matched });
        demand!(
            self.leaderships
                .get(&term)
                .is_some_and(|leadership| own.is_none_or(|own| leadership.may_hold(own))),
            "raft/acknowledged",
            "{node:x} acknowledges {own:?}, which is not in the log of the leader of term {term}"
        );
        let peer = self.leadership(term).peer(node);
        peer.promised = peer.promised.max(matched);
        self.member(node).voter.agrees(term, own.unwrap_or_default());
        Ok(())
    }

    /// A follower rejects an append: it lacks the entry before it, and its hint skips nothing that the two logs share.
    pub(super) fn rejects(&self, node: u64, term: u64, prev: u64, hint: LogFact) -> Kept {
        let member = &self.members[&node];
        demand!(
            self.leaderships.contains_key(&term),
            "raft/rejected",
            "{node:x} rejects an append of term {term}, which has no leader"
        );
        let leadership = &self.leaderships[&term];
        let wanted = leadership.term_at(prev);
        // In an older term, its disk may have entries that it has replaced in memory.
        let has_it = member.log.term() == term && wanted.is_some() && member.log.term_at(prev) == wanted;
        demand!(
            !has_it,
            "raft/rejected",
            "{node:x} rejects what follows index {prev} in term {term}, and has that entry"
        );
        let promised =
            leadership.peers.get(&node).filter(|_| !member.forgets).map_or(0, |peer| peer.promised);
        let exists = self.leaderships.get(&hint.term).is_none_or(|maker| maker.may_hold(hint));
        demand!(
            (promised..prev).contains(&hint.index) || hint.index == prev && wanted != Some(hint.term),
            "raft/hint",
            "{node:x} rejects what follows index {prev} with the hint {hint:?}, and has acknowledged {promised}"
        );
        demand!(exists, "raft/hint", "{node:x} gives the hint {hint:?}, and there never was such an entry");
        Ok(())
    }
}
