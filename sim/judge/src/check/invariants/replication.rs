//! The part of the `Invariants` oracle that checks log replication: which appends and heartbeats a leader may send,
//! when it must step down, and which acknowledgements and rejections its followers may send.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use kontiki::raft::{Body, Entry, Message, Payload};

use super::{Invariants, Kept, Step, is_voter};
use crate::history::{LogFact, TermRun};

/// The number of election timeouts without hearing from a quorum after which a leader must have stepped down. It checks
/// once per timeout, and may process a response one check late.
const SILENT_TIMEOUTS_MAX: u64 = 3;

/// The oracle's record of one term's leader, derived from the messages that it has sent and received.
#[derive(Debug)]
pub(super) struct Leadership {
    pub leader: u64,
    /// The first index of each term in the leader's log. The last run is the leader's own term.
    runs: Vec<TermRun>,
    /// The highest log index that the leader has sent in an append.
    last_sent_index: u64,
    peers: BTreeMap<u64, Peer>,
    /// For each heartbeat context, the event number at which the leader first sent it.
    heartbeat_rounds: BTreeMap<Bytes, Step>,
    /// A lower bound on the ticks that the leader has had in this term.
    ticks: u64,
    /// The time on the leader's clock when the last tick was counted.
    last_tick_at: u64,
    /// The peer that the leader told to campaign before it had acknowledged the whole log, if any. A leader that does
    /// so must step down at once.
    early_transferee: Option<u64>,
}

/// The oracle's record of the replication from a leader to one of its peers.
#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The highest index that the leader has received an acknowledgement for from this peer.
    received_ack_index: u64,
    /// The highest index that the peer has sent an acknowledgement for.
    sent_ack_index: u64,
    /// The event number at which the leader first sent the newest heartbeat context that this peer has responded to.
    confirmed_step: Step,
    /// Whether the peer has ever acknowledged 90 % of the leader's applied index, as the promotion of a learner
    /// requires.
    has_caught_up: bool,
    /// The leader's tick count when the last response from this peer arrived.
    last_heard_tick: u64,
    /// The consecutive appends to this peer that are not acknowledged yet, as (last index, size in bytes).
    pub inflight: VecDeque<(u64, usize)>,
}

impl Leadership {
    pub fn peer(&mut self, id: u64) -> &mut Peer {
        self.peers.entry(id).or_insert_with(|| Peer { last_heard_tick: self.ticks, ..Peer::default() })
    }

    /// Treats all peers as just heard from. Called when the configuration changes, since the leader notices that it
    /// lacks the new quorum only at its next check.
    pub fn reset_last_heard(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.last_heard_tick = self.ticks);
    }

    pub fn acked(&self, id: u64) -> u64 {
        self.peers.get(&id).map_or(0, |peer| peer.received_ack_index)
    }

    /// Returns true if the member `id` is the leader itself, or has responded to a heartbeat first sent after the event
    /// `step`, and so was still in this term then.
    pub fn is_confirmed_by(&self, id: u64, step: Step) -> bool {
        id == self.leader || self.peers.get(&id).is_some_and(|peer| peer.confirmed_step > step)
    }

    /// Returns the index of the first entry of the leader's own term.
    pub fn first_own_index(&self) -> u64 {
        self.runs.last().map_or(0, |run| run.first)
    }

    fn term_at(&self, index: u64) -> Option<u64> {
        self.runs.iter().rfind(|run| run.first <= index).map(|run| run.term)
    }

    /// Returns true unless the leader's log is known to have another term at the index of the entry `id`.
    fn may_hold(&self, id: LogFact) -> bool {
        self.term_at(id.index).is_none_or(|term| term == id.term)
    }

    pub fn has_caught_up(&self, id: u64) -> bool {
        self.peers.get(&id).is_some_and(|peer| peer.has_caught_up)
    }

    /// Records a follower's response to an append or heartbeat. `applied` is the leader's applied index when it
    /// arrives.
    pub fn receive(&mut self, message: &Message, applied: u64) {
        let (acked, confirmed) = match &message.body {
            Body::AppendAccepted { matched } => (matched.0, 0),
            Body::HeartbeatReply { context, .. } => {
                (0, self.heartbeat_rounds.get(context).copied().unwrap_or(0))
            }
            Body::AppendRejected { .. } => (0, 0),
            _ => return,
        };
        let ticks = self.ticks;
        let peer = self.peer(message.from.0);
        peer.has_caught_up |= acked * 10 >= applied * 9;
        peer.received_ack_index = peer.received_ack_index.max(acked);
        peer.confirmed_step = peer.confirmed_step.max(confirmed);
        peer.last_heard_tick = ticks;
    }
}

impl Invariants {
    pub(super) fn leadership(&mut self, term: u64) -> &mut Leadership {
        self.leaderships.get_mut(&term).expect("a leader's first message is noted")
    }

    pub(super) fn begin_leadership(&mut self, node: u64, term: u64, clock: u64) {
        let member = self.member(node);
        member.leader_term = Some(term);
        let mut runs = member.log.runs();
        let last = member.log.last();
        if last.term < term {
            runs.push(TermRun { first: last.index + 1, term });
        }

        let leadership = Leadership {
            leader: node,
            runs,
            last_sent_index: 0,
            peers: BTreeMap::new(),
            heartbeat_rounds: BTreeMap::new(),
            ticks: 0,
            last_tick_at: clock,
            early_transferee: None,
        };
        self.leaderships.insert(term, leadership);
    }

    /// Checks that the leader `node` may still lead `term`: it has heard from a quorum recently, and has not sent
    /// `TimeoutNow` to a lagging peer.
    pub(super) fn check_may_keep_leading(&mut self, node: u64, term: u64, clock: u64) -> Kept {
        let options = &self.members[&node].options;
        let tick_ms = options.tick_ms;
        let silent_max = SILENT_TIMEOUTS_MAX * options.election_ticks;
        let leadership = self.leadership(term);
        if leadership.early_transferee.is_some() {
            let text = format!(
                "{node:x} leads on in term {term}, and has told {:x?} to campaign before that had the whole log",
                leadership.early_transferee
            );
            return Err(super::Broken { rule: "raft/transfer", text });
        }
        // A paused process skips its ticks, so count ticks and not elapsed time.
        if clock < leadership.last_tick_at + tick_ms {
            return Ok(());
        }
        leadership.ticks += 1;
        leadership.last_tick_at = clock;
        let Leadership { peers, ticks, .. } = &self.leaderships[&term];
        demand!(
            self.has_quorum(node, |id| peers
                .get(&id)
                .is_none_or(|peer| ticks - peer.last_heard_tick <= silent_max)),
            "raft/check-quorum",
            "{node:x} leads on in term {term}, and has not heard from a quorum for {silent_max} ticks"
        );
        Ok(())
    }

    /// Checks an append from the leader `node` to `to`. The entries must be from the leader's log, and within the
    /// limits of flow control.
    pub(super) fn check_append(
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
        leadership.last_sent_index = leadership.last_sent_index.max(last.index);
        let peer = leadership.peer(to);
        // An append that does not follow those in flight means that the leader has given up on them.
        if peer.inflight.back().is_some_and(|(end, _)| *end != prev.index) {
            peer.inflight.clear();
        }
        if entries.is_empty() {
            return Ok(());
        }
        while peer.inflight.pop_front_if(|(end, _)| *end <= peer.received_ack_index).is_some() {}
        let count = peer.inflight.len();
        let bytes = peer.inflight.iter().map(|(_, bytes)| bytes).sum::<usize>();
        if count > 0 {
            demand!(
                count < tuning.inflight_max && bytes < tuning.inflight_bytes_max,
                "raft/flow",
                "{node:x} sends more entries to {to:x}, with {count} appends of {bytes} bytes in flight"
            );
        }
        let size = entries.iter().map(Entry::size).sum();
        if entries.len() > 1 {
            demand!(
                size <= tuning.append_bytes_max,
                "raft/flow",
                "{node:x} sends {} entries of {size} bytes in one append",
                entries.len()
            );
        }
        peer.inflight.push_back((last.index, size));
        Ok(())
    }

    /// Checks a message in which the follower `node` forwards proposals to `to`. It must be within the message size
    /// limit, and go to a known leader.
    pub(super) fn check_forwarded_proposals(&self, node: u64, to: u64, payloads: &[Payload]) -> Kept {
        let size: usize = payloads.iter().map(Payload::size).sum();
        let size_max = self.members[&node].options.tuning.append_bytes_max;
        if payloads.len() != 1 {
            demand!(
                !payloads.is_empty() && size <= size_max,
                "raft/flow",
                "{node:x} forwards {} proposals of {size} bytes in one message",
                payloads.len()
            );
        }
        self.check_sent_to_leader(node, to)
    }

    /// Records a heartbeat from the leader `node` to `to`, and checks that `commit` is not above what `to` has
    /// acknowledged. The follower can't tell whether its log matches the leader's beyond that.
    pub(super) fn check_heartbeat(
        &mut self,
        node: u64,
        to: u64,
        term: u64,
        commit: u64,
        context: &Bytes,
    ) -> Kept {
        let step = self.step;
        let leadership = self.leadership(term);
        if !leadership.heartbeat_rounds.contains_key(context) {
            leadership.heartbeat_rounds.insert(context.clone(), step);
        }
        let acked = leadership.peer(to).received_ack_index;
        demand!(
            commit <= acked,
            "raft/told",
            "{node:x} tells {to:x} in term {term} that {commit} is committed, and has its acknowledgement of {acked}"
        );
        Ok(())
    }

    /// Checks that `to`, which the leader `node` tells to campaign (`TimeoutNow`), is a voter. If `to` has not
    /// acknowledged the whole log, records that the leader must step down at once.
    pub(super) fn check_timeout_now(&mut self, node: u64, to: u64, term: u64) -> Kept {
        let member = &self.members[&node];
        demand!(
            self.committed.configs(member.counts_from, member.applied).any(|config| is_voter(config, to)),
            "raft/transfer",
            "{node:x} tells {to:x} to campaign, which is no voter"
        );
        let durable = member.log.last().index;
        let leadership = self.leadership(term);
        if leadership.acked(to) < leadership.last_sent_index.max(durable) {
            leadership.early_transferee = Some(to);
        }
        Ok(())
    }

    /// Checks an acknowledgement by the follower `node`: the entries up to `matched` must be durable on its disk, and
    /// match the log of the leader of `term`.
    pub(super) fn check_append_accepted(&mut self, node: u64, term: u64, matched: u64) -> Kept {
        // Index 0 acknowledges nothing: it only tells a leader of an older term that there is a newer one.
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
        peer.sent_ack_index = peer.sent_ack_index.max(matched);
        self.member(node).voter.note_log_match(term, own.unwrap_or_default());
        Ok(())
    }

    /// Checks a rejection of an append by the follower `node`. It must lack the leader's entry at `prev`, and `hint`
    /// must be a real entry that skips nothing which the follower has acknowledged.
    pub(super) fn check_append_rejected(&self, node: u64, term: u64, prev: u64, hint: LogFact) -> Kept {
        let member = &self.members[&node];
        demand!(
            self.leaderships.contains_key(&term),
            "raft/rejected",
            "{node:x} rejects an append of term {term}, which has no leader"
        );
        let leadership = &self.leaderships[&term];
        let wanted = leadership.term_at(prev);
        // If its disk is still in an older term, it may have entries there that it has replaced in memory.
        let has_entry = member.log.term() == term && wanted.is_some() && member.log.term_at(prev) == wanted;
        demand!(
            !has_entry,
            "raft/rejected",
            "{node:x} rejects what follows index {prev} in term {term}, and has that entry"
        );
        let promised = match leadership.peers.get(&node) {
            Some(peer) if !member.forgets => peer.sent_ack_index,
            _ => 0,
        };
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
