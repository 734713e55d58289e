//! Simulated TCP connections over the network's links, which the production peer transport and the madsim driver use.
//! They deliver in order and never twice, so a link's faults show in other ways:
//!
//! | the link | a connection over it |
//! |---|---|
//! | loses or delays a packet | stalls until that packet arrives |
//! | is cut or withholds traffic | stalls until the link recovers; an attempt to connect gets no response |
//! | is cut, or faulty in any way | may break: both ends see a reset, or neither does (half open) |
//!
//! A process that exits closes its connections, unless its machine vanishes with it. TCP keepalive resets a half-open
//! connection. A writer blocks while a full window of bytes is unread.

#[cfg(madsim)]
pub(super) mod stream;

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io,
    sync::{Arc, Mutex},
    task::{Context, Poll, Waker},
};

use bytes::Bytes;

use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    cluster::net::Net,
    drivers::host::Host,
};

/// The delay after which a lost packet is retransmitted.
const RETRANSMIT_AFTER: Micros = 200_000;

/// The interval at which an unanswered connection request (SYN) is retransmitted.
const SYN_EVERY: Micros = 1_000_000;

/// The idle time after which TCP keepalive probes a connection, as the server configures it.
const KEEPALIVE_AFTER: Micros = 30_000_000;

/// The flow-control window of a connection on a healthy network, in bytes.
pub(super) const WINDOW_MAX: usize = 4 << 20;

/// The head of an HTTP request or response. The simulated connection carries heads as values, and only bodies as bytes.
pub(super) enum Head {
    Request(http::request::Parts),
    Response(http::response::Parts),
}

/// A unit of data on a simulated connection: an optional HTTP head, followed by bytes of a body.
#[derive(Default)]
pub(super) struct Packet {
    pub head: Option<Box<Head>>,
    pub data: Bytes,
    /// Whether this packet is the last one of its HTTP body.
    pub last: bool,
}

/// The state of one end of a simulated connection, including its receive queue.
#[derive(Default)]
struct End {
    address: Address,
    /// The unread packets sent to this end, in order, as (has arrived, packet). A packet of `None` means that the other
    /// end closed.
    incoming: VecDeque<(bool, Option<Packet>)>,
    /// The number of packets already read and removed from `incoming`. `readable` counts the packets at its front that
    /// can be read next.
    read: usize,
    readable: usize,
    unread_bytes: usize,
    /// The send buffer of a byte stream: the segments that wait for bandwidth. `None` marks where this end closed.
    unsent: VecDeque<Option<Bytes>>,
    waker: Option<Waker>,
    /// Whether the writer at this end is waiting for the other end to read and so free up the window.
    is_writer_blocked: bool,
    closed: bool,
    /// Whether this end has seen a close or a reset, and so knows that no more data will arrive.
    has_seen_close: bool,
}

impl End {
    fn wake(&mut self) {
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }

    fn reset(&mut self) {
        self.has_seen_close = true;
        self.wake();
    }
}

#[derive(Default)]
struct Connection {
    /// The client's end of the connection at index 0, and the server's at index 1.
    ends: [End; 2],
    half_open: bool,
    /// Whether a cut link has blocked the connection since its last delivery. Each such stall has only one chance to
    /// break it.
    stalled: bool,
    /// Whether the client must detect a dead connection by its own timeout. TCP keepalive then resets only the server's
    /// end.
    client_uses_own_timeout: bool,
    /// An additional chance that the connection breaks at each packet, in parts per million, on top of its link's
    /// faults.
    fragility: u32,
}

impl Connection {
    /// Simulates a TCP keepalive probe, which resets a half-open connection. The client's end is not reset if `watched`
    /// is set.
    fn probe_keepalive(&mut self) {
        if !self.half_open {
            return;
        }
        let [client, server] = &mut self.ends;
        if !self.client_uses_own_timeout {
            client.reset();
        }
        server.reset();
    }
}

/// The registry of all open simulated TCP connections in a run.
#[derive(Default)]
pub(super) struct Connections {
    opened_count: u64,
    open: BTreeMap<u64, Arc<Mutex<Connection>>>,
    /// For each link (from, to), the time at which its behaviour last changed.
    pub changed: BTreeMap<(Address, Address), Micros>,
    /// For each address, whether its last process vanished together with its machine, without closing its connections.
    vanished: BTreeMap<Address, bool>,
}

/// A handle to one end of a simulated TCP connection. Only one task may use it, because each end stores a single waker.
#[derive(Clone)]
pub(super) struct Socket<H: Host> {
    net: Net<H>,
    connection: Arc<Mutex<Connection>>,
    /// The connection's unique number within the run, the same at both ends.
    pub number: u64,
    side: usize,
}

impl<H: Host> Net<H> {
    /// Waits for the TCP handshake from `from` to `to`. It retries for as long as a link is down or the target machine
    /// is gone, possibly forever.
    pub(super) async fn handshake(&self, from: Address, to: Address) {
        loop {
            let links = [self.link(from, to), self.link(to, from)];
            let vanished = self.connections().vanished.get(&to) == Some(&true);
            let passes = links.iter().all(|link| !link.cut && !link.held && !self.rng.chance(link.loss));
            if passes && (!vanished || self.lock().endpoints.contains_key(&to)) {
                let round_trip = self.delay(links[0]) + self.delay(links[1]);
                self.travel(round_trip).await;
                return;
            }
            self.host.sleep(SYN_EVERY).await;
        }
    }

    /// Creates a connection, and returns the client's and the server's end.
    pub(super) fn establish(&self, client: Address, server: Address) -> [Socket<H>; 2] {
        let ends = [client, server].map(|address| End { address, ..End::default() });
        let connection = Arc::new(Mutex::new(Connection { ends, ..Connection::default() }));
        let mut all = self.connections();
        all.opened_count += 1;
        let number = all.opened_count;
        all.open.insert(number, connection.clone());
        [0, 1].map(|side| Socket { net: self.clone(), connection: connection.clone(), number, side })
    }

    /// Returns a socket for each end of an open connection whose address satisfies `which`.
    fn sockets(&self, which: impl Fn(Address) -> bool) -> Vec<Socket<H>> {
        let mut found = Vec::new();
        for (&number, connection) in &self.connections().open {
            for side in [0, 1] {
                let address = lock(connection).ends[side].address;
                if which(address) {
                    found.push(Socket { net: self.clone(), connection: connection.clone(), number, side });
                }
            }
        }
        found
    }

    /// Handles a change of the link from `from` to `to`: delivers the packets that were stalled on it, if it lets them
    /// through.
    pub(in crate::cluster::net) fn resume_connections(&self, from: Address, to: Address) {
        if self.transports.get().is_some() {
            self.connections().changed.insert((from, to), self.host.now());
            for socket in self.sockets(|address| address == to) {
                socket.advance(None);
            }
        }
    }

    /// Resumes all connections after the network has healed. Half-open ones get their keepalive probe at once, because
    /// the time allowed for recovery starts now.
    pub(in crate::cluster::net) fn heal_connections(&self) {
        if self.transports.get().is_none() {
            return;
        }
        for socket in self.sockets(|_| true) {
            socket.advance(None);
            lock(&socket.connection).probe_keepalive();
        }
    }

    /// Closes all connections of the process at `address`, which has exited. If its machine has `vanished` during the
    /// fault phase, they stay half open for the peers.
    pub(super) fn close_connections(&self, address: Address, vanished: bool) {
        self.connections().vanished.insert(address, vanished);
        for socket in self.sockets(|at| at == address) {
            let mut connection = lock(&socket.connection);
            if vanished && !self.is_liveness_phase() && !connection.ends[socket.side].closed {
                socket.leave_half_open(&mut connection);
            }
            drop(connection);
            socket.close();
        }
    }
}

impl<H: Host> Socket<H> {
    fn other(&self) -> Self {
        Self { side: 1 - self.side, ..self.clone() }
    }

    /// Marks the connection as one whose client must detect silence by its own timeout, without help from TCP
    /// keepalive.
    pub fn set_watched(&self) {
        lock(&self.connection).client_uses_own_timeout = true;
    }

    /// Makes the connection likely to break within a few packets, even on a healthy link.
    pub fn set_fragile(&self) {
        lock(&self.connection).fragility = self.net.rng.log_between(30_000, 400_000) as u32;
    }

    /// Closes this end of the connection. The other end sees the close after all data written before it.
    pub fn close(&self) {
        let mut connection = lock(&self.connection);
        let was_closed = std::mem::replace(&mut connection.ends[self.side].closed, true);
        let is_other_closed = connection.ends[1 - self.side].closed;
        drop(connection);
        if is_other_closed {
            self.net.connections().open.remove(&self.number);
        } else if !was_closed {
            self.finish_writing();
        }
    }

    /// Shuts down writing: the other end sees the end of the stream after all data written so far.
    fn finish_writing(&self) {
        let mut connection = lock(&self.connection);
        let unsent = &mut connection.ends[self.side].unsent;
        if !unsent.is_empty() {
            unsent.push_back(None);
            return;
        }
        drop(connection);
        self.put(None);
    }

    /// Sends `packet` without waiting for capacity in the window. Occasionally the packet is split and arrives in two
    /// parts.
    pub fn write(&self, mut packet: Packet) {
        let rng = &self.net.rng;
        if packet.data.len() > 1 && rng.chance(30_000) {
            let first_len = rng.between(1, packet.data.len() as u64 - 1) as usize;
            let data = packet.data.split_to(first_len);
            self.put(Some(Packet { head: packet.head.take(), data, last: false }));
        }
        self.put(Some(packet));
    }

    fn put(&self, packet: Option<Packet>) {
        let net = &self.net;
        let mut connection = lock(&self.connection);
        let from = connection.ends[self.side].address;
        let to = connection.ends[1 - self.side].address;
        let link = net.link(from, to);
        let link_faults = link.loss + link.late + link.twice + link.echoes;
        if net.rng.chance(link_faults / 64 + connection.fragility) {
            self.break_connection(&mut connection);
        }
        // A machine that has rebooted does not know the connection, and resets it.
        if connection.half_open
            && connection.ends[1 - self.side].closed
            && !link.cut
            && net.lock().endpoints.contains_key(&to)
        {
            connection.ends[self.side].reset();
        }

        let end = &mut connection.ends[1 - self.side];
        end.unread_bytes += packet.as_ref().map_or(0, |packet| packet.data.len());
        let sequence = end.read + end.incoming.len();
        end.incoming.push_back((false, packet));
        drop(connection);

        let sent = net.host.now();
        let receiver = self.other();
        let mut delay = net.delay(link);
        if net.rng.chance(link.loss) {
            delay += RETRANSMIT_AFTER;
        }
        net.schedule_arrival(sent, sent + delay, Box::new(move || receiver.advance(Some(sequence))));
    }

    /// Breaks the connection: either resets both ends, or leaves it half open. Does nothing after the fault phase.
    fn break_connection(&self, connection: &mut Connection) {
        if self.net.is_liveness_phase() || connection.half_open {
            return;
        }
        self.leave_half_open(connection);
        if self.net.rng.chance(600_000) {
            self.net.probe.count("connection reset");
            connection.ends.iter_mut().for_each(End::reset);
        } else {
            self.net.probe.count("connection half open");
        }
    }

    fn leave_half_open(&self, connection: &mut Connection) {
        connection.half_open = true;
        let host = &self.net.host;
        let connection = self.connection.clone();
        host.at(host.now() + KEEPALIVE_AFTER, Box::new(move || lock(&connection).probe_keepalive()));
    }

    /// Makes the packets that have arrived at this end readable, in order, unless the link is cut or withholds traffic.
    /// `travelled` is the sequence number of a packet that has just arrived, if any.
    fn advance(&self, travelled: Option<usize>) {
        let connection = &mut *lock(&self.connection);
        let from = connection.ends[1 - self.side].address;
        let end = &mut connection.ends[self.side];
        if let Some(sequence) = travelled {
            let (has_travelled, packet) = &mut end.incoming[sequence - end.read];
            *has_travelled = true;
            // As Linux does, a closed socket that receives data resets the connection, and discards its send buffer.
            if end.closed && packet.is_some() {
                end.unsent.retain(Option::is_none);
            }
        }
        let has_next_arrived = matches!(end.incoming.get(end.readable), Some((true, _)));
        if connection.half_open || end.closed || !has_next_arrived {
            return;
        }

        let link = self.net.link(from, end.address);
        if link.cut || link.held {
            if link.cut && !connection.stalled {
                connection.stalled = true;
                if self.net.rng.chance(400_000) {
                    self.break_connection(connection);
                }
            }
            return;
        }
        connection.stalled = false;
        while let Some((true, packet)) = end.incoming.get(end.readable) {
            end.has_seen_close |= packet.is_none();
            end.readable += 1;
        }
        end.wake();
    }

    /// Polls for the next readable packet, and lets `take` remove any part of it. The packet leaves the queue once it
    /// is empty.
    pub fn poll_read<T>(
        &self,
        context: &Context<'_>,
        take: impl FnOnce(&mut Packet) -> T,
    ) -> Poll<io::Result<T>> {
        let connection = &mut *lock(&self.connection);
        let end = &mut connection.ends[self.side];
        let next = if end.readable > 0 { end.incoming.front_mut() } else { None };
        let Some((_, Some(packet))) = next else {
            if end.has_seen_close || end.closed {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            }
            end.waker = Some(context.waker().clone());
            return Poll::Pending;
        };
        let bytes = packet.data.len();
        let taken = take(packet);
        end.unread_bytes -= bytes - packet.data.len();
        if packet.head.is_none() && packet.data.is_empty() && !packet.last {
            end.incoming.pop_front();
            end.read += 1;
            end.readable -= 1;
        }
        let writer = &mut connection.ends[1 - self.side];
        if std::mem::take(&mut writer.is_writer_blocked) {
            writer.wake();
        }
        Poll::Ready(Ok(taken))
    }

    /// Waits until fewer than `window` bytes are unread at the other end. Fails if the connection is closed or reset.
    pub async fn writable(&self, window: usize) -> io::Result<()> {
        poll_fn(|context| {
            let connection = &mut *lock(&self.connection);
            let unread = connection.ends[1 - self.side].unread_bytes;
            let end = &mut connection.ends[self.side];
            if end.has_seen_close {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if unread < window {
                return Poll::Ready(Ok(()));
            }
            self.net.probe.count("writer held back by a full window");
            end.is_writer_blocked = true;
            end.waker = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// Waits until this end sees that the connection was closed or reset.
    pub async fn over(&self) {
        poll_fn(|context| {
            let end = &mut lock(&self.connection).ends[self.side];
            if end.has_seen_close {
                return Poll::Ready(());
            }
            if !end.waker.as_ref().is_some_and(|waker| waker.will_wake(context.waker())) {
                end.waker = Some(context.waker().clone());
            }
            Poll::Pending
        })
        .await;
    }
}
