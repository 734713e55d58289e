//! The oracle for the peer transport. The simulator reports each step of the transport to a [`Ledger`], which tracks
//! every Raft message from its sender, through the send queue and the connection, to its receiver.
//!
//! | rule | violation |
//! |---|---|
//! | `transport/invented` | a message or a snapshot was never sent, was altered, or arrives twice |
//! | `transport/order` | a stream or a queue does not yield its oldest message next |
//! | `transport/misdelivered` | a member receives a message that is addressed to another |
//! | `transport/removed` | a message goes to or comes from a removed peer |
//! | `transport/queue` | a queue exceeds a limit, or drops a message while within its limits |
//! | `transport/lost` | a message is dropped or left waiting without cause |
//! | `transport/unreachable` | a loss is not reported to Raft, or a report has no cause |
//! | `transport/snapshot` | the result of a snapshot transfer is not reported exactly once, or is reported wrongly |

mod snapshots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki::{
    raft::{Body, Message, Payload},
    server::transport::{Limits, StreamKind},
    types::NodeId,
};
pub use snapshots::Snapshots;

use super::Exemption;

/// The maximum number of concurrent HTTP POSTs of Raft messages to one peer.
const POSTS_MAX: usize = 4;

/// An upper bound on the bytes that a message or an entry counts for in a send queue, besides the bytes of its command.
const OVERHEAD_MAX: usize = 256;

/// The result of a transport check. The error is the text of a violation, starting with the rule's name.
pub type Judged<T = ()> = Result<T, String>;

/// A Raft message, preceded by its sequence number in the simulator's trace.
type Numbered = (u64, Message);

/// A model of the Raft messages that are queued or in flight in all members' peer transports. Members are identified by
/// their process numbers, and streams by their connection numbers.
#[derive(Debug, Default)]
pub struct Ledger {
    members: BTreeMap<u32, Member>,
    streams: BTreeMap<u64, Stream>,
    /// The messages that were sent by POST and have not arrived, by (sender, receiver).
    posts_in_flight: BTreeMap<(NodeId, NodeId), Vec<Numbered>>,
}

#[derive(Debug, Default)]
struct Member {
    id: NodeId,
    limits: Limits,
    peers: BTreeMap<NodeId, Peer>,
    removed_peers: BTreeSet<NodeId>,
    /// The messages of the batch being sent that the transport has not yet tried to queue.
    batch: Vec<Numbered>,
    /// The `AppendAccepted` messages of the batch being sent that the transport has tried to queue. They supersede
    /// older acknowledgements in that batch.
    batch_acks: Vec<Message>,
    /// The message that the transport last tried to queue. It counts as queued unless the next step drops it.
    offered_message: Option<Numbered>,
    /// The peers that the transport must report as unreachable, because messages to them were lost.
    unreported_peers: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct Peer {
    is_added: bool,
    /// Whether the transport must be able to send to this peer: the peer has been added, or a message from it has
    /// arrived.
    is_known: bool,
    /// The ids of all open streams to this peer. `writing` has the newest stream of each kind.
    streams: Vec<u64>,
    writing: BTreeMap<StreamKind, u64>,
    /// The id of the stream of each kind on which the member reads from this peer.
    reading: BTreeMap<StreamKind, u64>,
    /// How many more times the peer may be reported as unreachable without a lost message: once for each time that the
    /// member connected to it.
    departures: usize,
    /// The messages to this peer that are waiting to be sent by POST.
    queue: VecDeque<Numbered>,
    /// The number of POSTs to this peer that have neither succeeded nor been reported as failed.
    posts: usize,
}

#[derive(Debug, Default)]
struct Stream {
    queue: VecDeque<Numbered>,
    in_flight: VecDeque<Numbered>,
    /// How many of the newest messages in `in_flight` have not been written to the connection yet.
    unwritten_count: usize,
    unread_bytes: usize,
}

fn kind_of(message: &Message) -> StreamKind {
    if matches!(message.body, Body::Append { .. }) { StreamKind::Append } else { StreamKind::Message }
}

/// The lower and upper bound on the bytes that a message counts for in a send queue.
struct SizeBounds {
    min: usize,
    max: usize,
}

fn command_bytes(payload: &Payload) -> usize {
    if let Payload::Command(data) = payload { data.len() } else { 0 }
}

fn size_bounds(message: &Message) -> SizeBounds {
    let (count, bytes) = match &message.body {
        Body::Append { entries, .. } => {
            (entries.len(), entries.iter().map(|entry| command_bytes(&entry.payload)).sum())
        }
        Body::Propose { payloads } => (payloads.len(), payloads.iter().map(command_bytes).sum()),
        _ => (0, 0),
    };
    SizeBounds { min: bytes, max: bytes + (count + 1) * OVERHEAD_MAX }
}

/// Whether a send queue is full. That may be uncertain, because message sizes are known only within bounds.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fullness {
    BelowLimits,
    Uncertain,
    Full,
}

/// Returns true if `newer` and `older` are acknowledgements to the same leader, and `newer` covers at least as much.
fn supersedes(newer: &Message, older: &Message) -> bool {
    let Body::AppendAccepted { matched: new } = newer.body else { return false };
    let Body::AppendAccepted { matched: old } = older.body else { return false };
    newer.to == older.to && newer.term == older.term && new >= old
}

/// Removes and returns the oldest message in `queue`. Returns a violation if that is not `message`.
fn take_next(queue: &mut VecDeque<Numbered>, message: &Message) -> Judged<Numbered> {
    crate::judged!("transport/invented");
    if queue.len() > 1 {
        crate::judged!("transport/order");
    }
    if let Some(next) = queue.pop_front_if(|(_, next)| next == message) {
        return Ok(next);
    }
    let rule = if queue.iter().any(|(_, later)| later == message) { "order" } else { "invented" };
    Err(format!("transport/{rule}: {message:?} comes instead of {:?}", queue.front().map(|(_, next)| next)))
}

impl Ledger {
    fn member(&mut self, process: u32) -> &mut Member {
        self.members.entry(process).or_default()
    }

    fn peer(&mut self, process: u32, id: NodeId) -> &mut Peer {
        self.member(process).peers.entry(id).or_default()
    }

    /// Records that `process` has started a peer transport as the member `id`, with the given queue `limits`.
    pub fn open(&mut self, process: u32, id: NodeId, limits: Limits) {
        self.members.insert(process, Member { id, limits, ..Member::default() });
    }

    /// Records that the transport of `process` has added the peer `id`. Messages that were queued for that peer before
    /// it was added are dropped.
    pub fn add_peer(&mut self, process: u32, id: NodeId) {
        self.member(process).removed_peers.remove(&id);
        let peer = self.peer(process, id);
        if !peer.is_added {
            *peer = Peer { is_added: true, is_known: true, ..Peer::default() };
        }
    }

    /// Records that the transport of `process` has removed the peer `id`.
    pub fn remove_peer(&mut self, process: u32, id: NodeId) {
        let member = self.member(process);
        member.removed_peers.insert(id);
        member.peers.remove(&id);
    }

    /// Records that `process` passes a batch of messages to its transport, each with its number in the trace. The
    /// caller must call [`Ledger::end_batch`] afterwards.
    pub fn begin_batch(&mut self, process: u32, batch: Vec<(u64, Message)>) {
        self.member(process).batch = batch;
    }

    /// Records that the transport of `process` is about to queue `message`. Returns a violation if the message is not
    /// in the current batch, or is for a removed peer.
    pub fn offered(&mut self, process: u32, message: &Message) -> Judged {
        self.queue_offered(process)?;
        let member = self.member(process);
        if !member.removed_peers.is_empty() {
            crate::judged!("transport/removed");
        }
        if member.removed_peers.contains(&message.to) {
            return Err(format!("transport/removed: {message:?} is queued for a removed peer"));
        }
        let position = member.batch.iter().position(|(_, handed)| handed == message);
        let position =
            position.ok_or_else(|| format!("transport/invented: {message:?} was not handed over"))?;
        member.offered_message = Some(member.batch.remove(position));
        if matches!(message.body, Body::AppendAccepted { .. }) {
            member.batch_acks.push(message.clone());
        }
        Ok(())
    }

    /// Returns whether the send queue for `message` is full.
    fn fullness(&self, process: u32, message: &Message) -> Fullness {
        let member = &self.members[&process];
        let Some(peer) = member.peers.get(&message.to) else { return Fullness::BelowLimits };
        let kind = kind_of(message);
        let limits = member.limits;
        let full = match peer.writing.get(&kind) {
            Some(stream) => self.streams[stream].queue.len() >= limits.stream_queue_max,
            None => peer.queue.len() >= limits.post_queue_max,
        };
        if full {
            return Fullness::Full;
        }
        if kind != StreamKind::Append {
            return Fullness::BelowLimits;
        }

        let waiting = peer.streams.iter().flat_map(|stream| &self.streams[stream].queue).chain(&peer.queue);
        let mut total = SizeBounds { min: 0, max: 0 };
        for (_, message) in waiting {
            let size = size_bounds(message);
            total.min += size.min;
            total.max += size.max;
        }
        if total.min >= limits.queue_bytes_max {
            Fullness::Full
        } else if total.max >= limits.queue_bytes_max {
            Fullness::Uncertain
        } else {
            Fullness::BelowLimits
        }
    }

    fn queue_offered(&mut self, process: u32) -> Judged {
        let Some((number, message)) = self.member(process).offered_message.take() else { return Ok(()) };
        if self.fullness(process, &message) == Fullness::Full {
            return Err(format!("transport/queue: {message:?} is taken by a full queue"));
        }
        let peer = self.peer(process, message.to);
        match peer.writing.get(&kind_of(&message)).copied() {
            Some(stream) => self.streams.entry(stream).or_default().queue.push_back((number, message)),
            None => peer.queue.push_back((number, message)),
        }
        Ok(())
    }

    /// Records that the transport of `process` drops the message that it last tried to queue. Returns the message's
    /// number in the trace, or a violation if its queue was not full.
    pub fn dropped(&mut self, process: u32) -> Judged<u64> {
        let member = self.member(process);
        let (number, message) =
            member.offered_message.take().ok_or("transport/invented: a message is dropped twice")?;
        member.unreported_peers.insert(message.to);

        let fullness = self.fullness(process, &message);
        if fullness == Fullness::Uncertain {
            Exemption::EstimatedQueue.count();
            return Ok(number);
        }
        crate::judged!("transport/queue");
        if fullness == Fullness::BelowLimits {
            return Err(format!("transport/queue: {message:?} is dropped by a queue that has room"));
        }
        Ok(number)
    }

    /// Records that the transport of `process` has finished the current batch. Returns the trace numbers of the
    /// messages that it was allowed to skip (superseded acknowledgements, and messages to unknown peers), or a
    /// violation if it lost any other.
    pub fn end_batch(&mut self, process: u32) -> Judged<Vec<u64>> {
        self.queue_offered(process)?;
        let member = self.member(process);

        for (_, message) in &member.batch {
            if member.peers.get(&message.to).is_some_and(|peer| peer.is_known)
                && !member.batch_acks.iter().any(|newer| supersedes(newer, message))
            {
                return Err(format!("transport/lost: {message:?} is dropped in silence"));
            }
        }
        member.batch_acks.clear();
        let skipped = member.batch.drain(..).map(|(number, _)| number).collect();
        self.has_reported(process)?;
        Ok(skipped)
    }

    /// Records that `message` leaves its send queue for `stream`, or for a POST if `stream` is `None`. Returns a
    /// violation if it is not the oldest message in that queue, or too many POSTs are outstanding.
    pub fn dequeued(&mut self, process: u32, stream: Option<u64>, message: &Message) -> Judged {
        if let Some(stream) = stream {
            let stream = self.streams.entry(stream).or_default();
            stream.unwritten_count += 1;
            let next = take_next(&mut stream.queue, message)?;
            stream.in_flight.push_back(next);
            return Ok(());
        }
        let peer = self.peer(process, message.to);
        let next = take_next(&mut peer.queue, message)?;
        peer.posts += 1;
        if peer.posts > POSTS_MAX {
            return Err(format!("transport/unreachable: a POST to {} has failed in silence", message.to));
        }
        self.posts_in_flight.entry((message.from, message.to)).or_default().push(next);
        Ok(())
    }

    /// Records that the peer `by` has responded successfully to a POST from `process`.
    pub fn confirmed(&mut self, process: u32, by: NodeId) {
        let peer = self.peer(process, by);
        peer.posts = peer.posts.saturating_sub(1);
    }

    /// Records that `process` receives `message` on a stream of the given `kind`, or by POST if `kind` is `None`.
    /// Returns the message's number in the trace, or a violation if it should not have arrived.
    pub fn received(&mut self, process: u32, kind: Option<StreamKind>, message: &Message) -> Judged<u64> {
        let member = self.member(process);
        crate::judged!("transport/misdelivered");
        if message.to != member.id {
            return Err(format!("transport/misdelivered: member {} gets {message:?}", member.id));
        }
        if member.removed_peers.contains(&message.from) {
            return Err(format!("transport/removed: {message:?} of a removed peer is delivered"));
        }
        let peer = member.peers.entry(message.from).or_default();
        peer.is_known = true;
        let not_sent = || format!("transport/invented: {message:?} was not sent, or has arrived before");
        if let Some(kind) = kind {
            let stream = *peer.reading.get(&kind).ok_or_else(not_sent)?;
            let stream = self.streams.entry(stream).or_default();
            let (number, _) = take_next(&mut stream.in_flight, message)?;
            return Ok(number);
        }
        let posted = self.posts_in_flight.entry((message.from, message.to)).or_default();
        let position = posted.iter().rposition(|(_, sent)| sent == message).ok_or_else(not_sent)?;
        let (number, _) = posted.remove(position);
        Ok(number)
    }

    /// Records that the transport of `process` reports the peer `id` as unreachable. Returns a violation if the report
    /// has no cause.
    pub fn unreachable(&mut self, process: u32, id: NodeId) -> Judged {
        crate::judged!("transport/unreachable");
        if self.member(process).unreported_peers.remove(&id) {
            return Ok(());
        }
        let peer = self.peer(process, id);
        let causes = if Exemption::ReportedGone.applies(peer.posts == 0) {
            &mut peer.departures
        } else {
            &mut peer.posts
        };
        *causes = causes
            .checked_sub(1)
            .ok_or_else(|| format!("transport/unreachable: {id} is reported without cause"))?;
        Ok(())
    }

    /// Returns a violation if the transport of `process` has lost messages to a peer without reporting that peer as
    /// unreachable.
    pub fn has_reported(&mut self, process: u32) -> Judged {
        match self.member(process).unreported_peers.pop_first() {
            Some(id) => Err(format!("transport/unreachable: messages to {id} are lost without a report")),
            None => Ok(()),
        }
    }

    /// Records that `process` accepts a stream that the peer `to` has dialled, and will write its messages for that
    /// peer to it.
    pub fn begin_writing(&mut self, process: u32, to: NodeId, kind: StreamKind, stream: u64) {
        self.streams.insert(stream, Stream::default());
        let peer = self.peer(process, to);
        peer.streams.push(stream);
        peer.writing.insert(kind, stream);
    }

    /// Records that `stream` has produced `bytes` bytes for its connection. Zero means that it has nothing to write,
    /// which is a violation if messages are still queued.
    pub fn wrote(&mut self, stream: u64, bytes: usize) -> Judged {
        let stream = self.streams.entry(stream).or_default();
        stream.unread_bytes += bytes;
        stream.unwritten_count = 0;
        if bytes > 0 {
            return Ok(());
        }

        crate::judged!("transport/lost");
        match stream.queue.front() {
            Some((_, message)) => {
                Err(format!("transport/lost: {message:?} is left in the queue of an idle stream"))
            }
            None => Ok(()),
        }
    }

    /// Records that `process` closes a stream on purpose, as it does to a peer with another history id. Queued messages
    /// are a violation, except on the newest stream to the peer, whose closing must be reported.
    #[doc(hidden)]
    pub fn closes(&mut self, process: u32, to: NodeId, stream: u64) -> Judged {
        let is_newest = self.peer(process, to).writing.values().any(|newest| *newest == stream);
        let stream = self.streams.entry(stream).or_default();
        if let Some((_, message)) = stream.queue.front()
            && !is_newest
        {
            return Err(format!("transport/lost: {message:?} is left in the queue of a closed stream"));
        }
        // Closing drops the stream's last chunk, so its messages count as unwritten.
        Exemption::ClosedStream.applies(stream.unwritten_count > 0 || !stream.queue.is_empty());
        Ok(())
    }

    /// Records that the sender's side of `stream` is about to close, and returns the trace numbers of the messages that
    /// it has not written. The caller must call [`Ledger::has_reported`] afterwards.
    pub fn end_writing(&mut self, process: u32, to: NodeId, kind: StreamKind, stream: u64) -> Vec<u64> {
        let peer = self.peer(process, to);
        peer.streams.retain(|other| *other != stream);
        if peer.writing.get(&kind) == Some(&stream) {
            peer.writing.remove(&kind);
            self.member(process).unreported_peers.insert(to);
        }
        let stream = self.streams.entry(stream).or_default();
        let written = stream.in_flight.len().saturating_sub(std::mem::take(&mut stream.unwritten_count));
        stream.in_flight.drain(written..).chain(stream.queue.drain(..)).map(|(number, _)| number).collect()
    }

    /// Records that the peer `from` has accepted the request of `process` for a stream, from which `process` will read
    /// that peer's messages.
    pub fn begin_reading(&mut self, process: u32, from: NodeId, kind: StreamKind, stream: u64) {
        let peer = self.peer(process, from);
        peer.departures += usize::from(peer.reading.is_empty());
        peer.reading.insert(kind, stream);
    }

    /// Records that the receiver has read `bytes` bytes from `stream`. Zero means that it waits for more, which is a
    /// violation if it has read a message and not delivered it.
    pub fn read(&mut self, stream: u64, bytes: usize) -> Judged {
        let stream = self.streams.entry(stream).or_default();
        stream.unread_bytes -= bytes;
        let is_due =
            bytes == 0 && stream.unread_bytes == 0 && stream.in_flight.len() > stream.unwritten_count;
        if is_due && let Some((_, message)) = stream.in_flight.front() {
            return Err(format!("transport/lost: {message:?} was read, and is not delivered"));
        }
        Ok(())
    }

    /// Records that `process` stops reading `stream`, and returns the trace numbers of the in-flight messages that are
    /// lost with it.
    pub fn end_reading(&mut self, process: u32, from: NodeId, stream: u64) -> Vec<u64> {
        self.peer(process, from).reading.retain(|_, other| *other != stream);
        self.streams.entry(stream).or_default().in_flight.drain(..).map(|(number, _)| number).collect()
    }

    /// Returns true if `process` has both kinds of stream (appends, and other messages) open from the peer `from`.
    pub fn reads_both(&mut self, process: u32, from: NodeId) -> bool {
        self.peer(process, from).reading.len() == StreamKind::ALL.len()
    }

    /// Returns the ids of the two streams on which the process `sender` sends to the process `receiver`. `None` unless
    /// both streams are open at both ends.
    pub fn link(&mut self, sender: u32, receiver: u32) -> Option<Vec<u64>> {
        let from = self.member(sender).id;
        let to = self.member(receiver).id;
        let writing = self.peer(sender, to).writing.clone();
        let up = self.reads_both(receiver, from) && self.peer(receiver, from).reading == writing;
        if !up {
            return None;
        }
        Some(writing.into_values().collect())
    }
}
