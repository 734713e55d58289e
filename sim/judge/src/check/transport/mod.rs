//! The peer transport, judged at each step: every message is followed from the member that hands it over, through its
//! queue and its connection, to the member that gets it.
//!
//! | rule | what is wrong |
//! |---|---|
//! | `transport/invented` | a message or a snapshot that nobody sent, that was altered, or that comes twice |
//! | `transport/order` | a stream or a queue does not give its oldest message next |
//! | `transport/misdelivered` | a member gets what is for another |
//! | `transport/removed` | something flows to or from a removed peer |
//! | `transport/queue` | a queue exceeds a limit, or drops a message within its limits |
//! | `transport/lost` | a message is dropped or left waiting without cause |
//! | `transport/unreachable` | a loss is not reported, or a report has no cause |
//! | `transport/snapshot` | the end of a transfer is not reported exactly once and truly |

mod snapshots;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kontiki::{
    raft::{Body, Message, Payload},
    server::transport::{Limits, StreamKind},
    types::NodeId,
};
pub use snapshots::Snapshots;

use super::Excuse;

/// The most POSTs to one peer that run at once.
const POSTS_MAX: usize = 4;

/// A message or an entry counts for this many bytes at most, besides its command.
const OVERHEAD_MAX: usize = 256;

/// A value, or the violation of a rule.
pub type Judged<T = ()> = Result<T, String>;

/// A message, and its number in the trace.
type Numbered = (u64, Message);

/// What all members' transports hold. A member is named by the number of its process, a stream by that of its connection.
#[derive(Debug, Default)]
pub struct Ledger {
    members: BTreeMap<u32, Member>,
    streams: BTreeMap<u64, Stream>,
    /// What was posted and has not arrived, by sender and receiver.
    posted: BTreeMap<(NodeId, NodeId), Vec<Numbered>>,
}

#[derive(Debug, Default)]
struct Member {
    id: NodeId,
    limits: Limits,
    peers: BTreeMap<NodeId, Peer>,
    removed: BTreeSet<NodeId>,
    /// What it has just handed over, and the transport has not taken yet.
    batch: Vec<Numbered>,
    /// The acknowledgements of that batch that were taken.
    acknowledged: Vec<Message>,
    /// The message that was offered last. It is queued unless it is dropped next.
    offered: Option<Numbered>,
    /// Who has to be reported as unreachable now.
    owed: BTreeSet<NodeId>,
}

#[derive(Debug, Default)]
struct Peer {
    listed: bool,
    /// Whether it is listed, or has sent something.
    answerable: bool,
    /// The streams to it that have not ended, and the newest of each kind.
    streams: Vec<u64>,
    writing: BTreeMap<StreamKind, u64>,
    /// The streams from it.
    reading: BTreeMap<StreamKind, u64>,
    /// How often it may still be reported as gone: once for each time that it was reached.
    departures: usize,
    /// What waits for a POST.
    queue: VecDeque<Numbered>,
    /// How many POSTs have neither succeeded nor been reported.
    posts: usize,
}

#[derive(Debug, Default)]
struct Stream {
    queue: VecDeque<Numbered>,
    in_flight: VecDeque<Numbered>,
    /// How many of the newest messages in flight have not been given to the connection yet.
    unwritten: usize,
    unread_bytes: usize,
}

fn kind_of(message: &Message) -> StreamKind {
    if matches!(message.body, Body::Append { .. }) { StreamKind::Append } else { StreamKind::Message }
}

/// The least and the most bytes that a message may count for.
fn size(message: &Message) -> (usize, usize) {
    let command = |payload: &Payload| if let Payload::Command(data) = payload { data.len() } else { 0 };
    let (count, bytes) = match &message.body {
        Body::Append { entries, .. } => {
            (entries.len(), entries.iter().map(|entry| command(&entry.payload)).sum())
        }
        Body::Propose { payloads } => (payloads.len(), payloads.iter().map(command).sum()),
        _ => (0, 0),
    };
    (bytes, bytes + (count + 1) * OVERHEAD_MAX)
}

/// Takes the oldest message of a queue, which has to be this one.
fn take_next(queue: &mut VecDeque<Numbered>, message: &Message) -> Judged<Numbered> {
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

    /// A member's process opens its links.
    pub fn open(&mut self, process: u32, id: NodeId, limits: Limits) {
        self.members.insert(process, Member { id, limits, ..Member::default() });
    }

    /// It adds a peer. What waits for a sender that was not listed yet is dropped.
    pub fn add_peer(&mut self, process: u32, id: NodeId) {
        self.member(process).removed.remove(&id);
        let peer = self.peer(process, id);
        if !peer.listed {
            *peer = Peer { listed: true, answerable: true, ..Peer::default() };
        }
    }

    /// It removes a peer.
    pub fn remove_peer(&mut self, process: u32, id: NodeId) {
        let member = self.member(process);
        member.removed.insert(id);
        member.peers.remove(&id);
    }

    /// It hands a batch of messages over, each with a number. [`Ledger::end_batch`] follows.
    pub fn begin_batch(&mut self, process: u32, batch: Vec<(u64, Message)>) {
        self.member(process).batch = batch;
    }

    /// The transport is about to queue one of them.
    pub fn offered(&mut self, process: u32, message: &Message) -> Judged {
        self.queue_offered(process)?;
        let member = self.member(process);
        if member.removed.contains(&message.to) {
            return Err(format!("transport/removed: {message:?} is queued for a removed peer"));
        }
        let place = member.batch.iter().position(|(_, handed)| handed == message);
        let place = place.ok_or_else(|| format!("transport/invented: {message:?} was not handed over"))?;
        member.offered = Some(member.batch.remove(place));
        if matches!(message.body, Body::AppendAccepted { .. }) {
            member.acknowledged.push(message.clone());
        }
        Ok(())
    }

    /// Whether the queue for a message must be full, and whether it may be.
    fn is_full(&self, process: u32, message: &Message) -> (bool, bool) {
        let member = &self.members[&process];
        let Some(peer) = member.peers.get(&message.to) else { return (false, false) };
        let (kind, limits) = (kind_of(message), member.limits);
        let full = match peer.writing.get(&kind) {
            Some(stream) => self.streams[stream].queue.len() >= limits.stream_queue_max,
            None => peer.queue.len() >= limits.post_queue_max,
        };
        if full || kind != StreamKind::Append {
            return (full, full);
        }
        let waiting = peer.streams.iter().flat_map(|stream| &self.streams[stream].queue).chain(&peer.queue);
        let (least, most) =
            waiting.map(|(_, message)| size(message)).fold((0, 0), |a, b| (a.0 + b.0, a.1 + b.1));
        (least >= limits.queue_bytes_max, most >= limits.queue_bytes_max)
    }

    fn queue_offered(&mut self, process: u32) -> Judged {
        let Some((number, message)) = self.member(process).offered.take() else { return Ok(()) };
        if self.is_full(process, &message).0 {
            return Err(format!("transport/queue: {message:?} is taken by a full queue"));
        }
        let peer = self.peer(process, message.to);
        match peer.writing.get(&kind_of(&message)).copied() {
            Some(stream) => self.streams.entry(stream).or_default().queue.push_back((number, message)),
            None => peer.queue.push_back((number, message)),
        }
        Ok(())
    }

    /// It drops the message that was offered last. Returns its number.
    pub fn dropped(&mut self, process: u32) -> Judged<u64> {
        let member = self.member(process);
        let (number, message) =
            member.offered.take().ok_or("transport/invented: a message is dropped twice")?;
        member.owed.insert(message.to);
        let (must_be_full, may_be_full) = self.is_full(process, &message);
        match must_be_full || Excuse::EstimatedQueue.applies(may_be_full) {
            true => Ok(number),
            false => Err(format!("transport/queue: {message:?} is dropped by a queue that has room")),
        }
    }

    /// The transport is done with the batch. Returns the numbers of the messages that it has rightly left out.
    pub fn end_batch(&mut self, process: u32) -> Judged<Vec<u64>> {
        self.queue_offered(process)?;
        let member = self.member(process);
        let covers = |newer: &Message, older: &Message| match (&newer.body, &older.body) {
            (Body::AppendAccepted { matched: new }, Body::AppendAccepted { matched: old }) => {
                (newer.to, newer.term) == (older.to, older.term) && new >= old
            }
            _ => false,
        };
        for (_, message) in &member.batch {
            if member.peers.get(&message.to).is_some_and(|peer| peer.answerable)
                && !member.acknowledged.iter().any(|newer| covers(newer, message))
            {
                return Err(format!("transport/lost: {message:?} is dropped in silence"));
            }
        }
        member.acknowledged.clear();
        let left_out = member.batch.drain(..).map(|(number, _)| number).collect();
        self.has_reported(process).map(|()| left_out)
    }

    /// A message leaves its queue for a stream, or else for a POST.
    pub fn dequeued(&mut self, process: u32, stream: Option<u64>, message: &Message) -> Judged {
        if let Some(stream) = stream {
            let stream = self.streams.entry(stream).or_default();
            stream.unwritten += 1;
            return take_next(&mut stream.queue, message).map(|next| stream.in_flight.push_back(next));
        }
        let peer = self.peer(process, message.to);
        let next = take_next(&mut peer.queue, message)?;
        peer.posts += 1;
        if peer.posts > POSTS_MAX {
            return Err(format!("transport/unreachable: a POST to {} has failed in silence", message.to));
        }
        self.posted.entry((message.from, message.to)).or_default().push(next);
        Ok(())
    }

    /// A peer has confirmed a POST.
    pub fn confirmed(&mut self, process: u32, by: NodeId) {
        let peer = self.peer(process, by);
        peer.posts = peer.posts.saturating_sub(1);
    }

    /// A message arrives on a stream, or else by POST. Returns its number.
    pub fn received(&mut self, process: u32, kind: Option<StreamKind>, message: &Message) -> Judged<u64> {
        let member = self.member(process);
        if message.to != member.id {
            return Err(format!("transport/misdelivered: member {} gets {message:?}", member.id));
        }
        if member.removed.contains(&message.from) {
            return Err(format!("transport/removed: {message:?} of a removed peer is delivered"));
        }
        let peer = member.peers.entry(message.from).or_default();
        peer.answerable = true;
        let unsent = || format!("transport/invented: {message:?} was not sent, or has arrived before");
        if let Some(kind) = kind {
            let stream = *peer.reading.get(&kind).ok_or_else(unsent)?;
            return take_next(&mut self.streams.entry(stream).or_default().in_flight, message)
                .map(|next| next.0);
        }
        let posted = self.posted.entry((message.from, message.to)).or_default();
        let place = posted.iter().rposition(|(_, sent)| sent == message).ok_or_else(unsent)?;
        Ok(posted.remove(place).0)
    }

    /// A peer is reported as unreachable.
    pub fn unreachable(&mut self, process: u32, id: NodeId) -> Judged {
        if self.member(process).owed.remove(&id) {
            return Ok(());
        }
        let peer = self.peer(process, id);
        let causes = if Excuse::ReportedGone.applies(peer.posts == 0) {
            &mut peer.departures
        } else {
            &mut peer.posts
        };
        *causes = causes
            .checked_sub(1)
            .ok_or_else(|| format!("transport/unreachable: {id} is reported without cause"))?;
        Ok(())
    }

    /// By now each loss must have been reported.
    pub fn has_reported(&mut self, process: u32) -> Judged {
        let silent = |id| Err(format!("transport/unreachable: messages to {id} are lost without a report"));
        self.member(process).owed.pop_first().map_or(Ok(()), silent)
    }

    /// A member accepts a stream that the peer `to` has dialled.
    pub fn begin_writing(&mut self, process: u32, to: NodeId, kind: StreamKind, stream: u64) {
        self.streams.insert(stream, Stream::default());
        let peer = self.peer(process, to);
        peer.streams.push(stream);
        peer.writing.insert(kind, stream);
    }

    /// The stream gives so many bytes for its connection; 0 if it has nothing to write.
    pub fn wrote(&mut self, stream: u64, bytes: usize) -> Judged {
        let stream = self.streams.entry(stream).or_default();
        stream.unread_bytes += bytes;
        stream.unwritten = 0;
        match stream.queue.front().filter(|_| bytes == 0) {
            Some((_, message)) => {
                Err(format!("transport/lost: {message:?} is left in the queue of an idle stream"))
            }
            None => Ok(()),
        }
    }

    /// A member closes a stream, as it does to a peer of another history. The newest stream to a peer may leave messages
    /// unwritten, since its end must be reported.
    #[doc(hidden)]
    pub fn closes(&mut self, process: u32, to: NodeId, stream: u64) -> Judged {
        let is_newest = self.peer(process, to).writing.values().any(|newest| *newest == stream);
        let stream = self.streams.entry(stream).or_default();
        if let Some((_, message)) = stream.queue.front().filter(|_| !is_newest) {
            return Err(format!("transport/lost: {message:?} is left in the queue of a closed stream"));
        }
        // The last chunk is dropped, so its messages stay unwritten.
        Excuse::ClosedStream.applies(stream.unwritten > 0 || !stream.queue.is_empty());
        Ok(())
    }

    /// The stream is about to end. Returns the numbers of the messages that it has not written.
    /// [`Ledger::has_reported`] follows.
    pub fn end_writing(&mut self, process: u32, to: NodeId, kind: StreamKind, stream: u64) -> Vec<u64> {
        let peer = self.peer(process, to);
        peer.streams.retain(|other| *other != stream);
        if peer.writing.get(&kind) == Some(&stream) {
            peer.writing.remove(&kind);
            self.member(process).owed.insert(to);
        }
        let stream = self.streams.entry(stream).or_default();
        let written = stream.in_flight.len().saturating_sub(std::mem::take(&mut stream.unwritten));
        stream.in_flight.drain(written..).chain(stream.queue.drain(..)).map(|(number, _)| number).collect()
    }

    /// A member's request for a stream from a peer was accepted.
    pub fn begin_reading(&mut self, process: u32, from: NodeId, kind: StreamKind, stream: u64) {
        let peer = self.peer(process, from);
        peer.departures += usize::from(peer.reading.is_empty());
        peer.reading.insert(kind, stream);
    }

    /// It takes so many bytes from the stream; 0 if it waits for more.
    pub fn read(&mut self, stream: u64, bytes: usize) -> Judged {
        let stream = self.streams.entry(stream).or_default();
        stream.unread_bytes -= bytes;
        let is_due = bytes == 0 && stream.unread_bytes == 0 && stream.in_flight.len() > stream.unwritten;
        match stream.in_flight.front().filter(|_| is_due) {
            Some((_, message)) => Err(format!("transport/lost: {message:?} was read, and is not delivered")),
            None => Ok(()),
        }
    }

    /// It closes the stream. Returns the numbers of the messages that are lost with it.
    pub fn end_reading(&mut self, process: u32, from: NodeId, stream: u64) -> Vec<u64> {
        self.peer(process, from).reading.retain(|_, other| *other != stream);
        self.streams.entry(stream).or_default().in_flight.drain(..).map(|(number, _)| number).collect()
    }

    /// Whether a member reads both streams from a peer.
    pub fn reads_both(&mut self, process: u32, from: NodeId) -> bool {
        self.peer(process, from).reading.len() == StreamKind::ALL.len()
    }

    /// The streams on which one member sends to another, if both are up at both ends.
    pub fn link(&mut self, sender: u32, receiver: u32) -> Option<Vec<u64>> {
        let (from, to) = (self.member(sender).id, self.member(receiver).id);
        let writing = self.peer(sender, to).writing.clone();
        let up = self.reads_both(receiver, from) && self.peer(receiver, from).reading == writing;
        up.then(|| writing.into_values().collect())
    }
}
