//! Connections over the simulated links. They deliver in order and never twice, so a link's faults show in other ways:
//!
//! | the link | a connection over it |
//! |---|---|
//! | loses or delays a packet | hangs until that packet is there |
//! | is cut or held | hangs until the link is back; a new one is not answered |
//! | is cut, or bad in any way | may break: both ends learn of it, or neither does (half open) |
//!
//! A process that ends closes its connections, unless its machine vanishes with it. TCP's keepalive ends a connection that
//! is half open. A writer waits while a window of bytes is unread.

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

/// When a lost packet is sent again.
const RETRANSMIT_AFTER: Micros = 200_000;

/// When an unanswered request for a connection is sent again.
const SYN_EVERY: Micros = 1_000_000;

/// When TCP's keepalive probes a silent connection; the server sets this.
const KEEPALIVE_AFTER: Micros = 30_000_000;

/// The window of a good network, in bytes.
pub(super) const WINDOW_MAX: usize = 4 << 20;

/// The head of a request or a response. Heads travel as values, bodies as bytes.
pub(super) enum Head {
    Request(http::request::Parts),
    Response(http::response::Parts),
}

/// A part of a request or a response.
#[derive(Default)]
pub(super) struct Packet {
    pub head: Option<Box<Head>>,
    pub data: Bytes,
    /// Whether the body ends with it.
    pub last: bool,
}

/// One end of a connection, and what comes to it.
#[derive(Default)]
struct End {
    address: Address,
    /// In order, each with whether it has travelled its way. None is the other end's close.
    incoming: VecDeque<(bool, Option<Packet>)>,
    /// How many were read before those, and how many of those can be read.
    read: usize,
    readable: usize,
    unread_bytes: usize,
    /// The send buffer of a byte stream: the segments that wait for bandwidth. None is this end's close.
    unsent: VecDeque<Option<Bytes>>,
    waker: Option<Waker>,
    /// Whether it waits for room at the other end.
    blocked: bool,
    closed: bool,
    /// Whether it knows that nothing more will come.
    over: bool,
}

impl End {
    fn wake(&mut self) {
        self.waker.take().into_iter().for_each(Waker::wake);
    }

    fn reset(&mut self) {
        self.over = true;
        self.wake();
    }
}

#[derive(Default)]
struct Connection {
    /// The client's and the server's.
    ends: [End; 2],
    half_open: bool,
    /// Whether it has met a cut link since it last delivered.
    stalled: bool,
    /// Whether its client has to notice silence by itself.
    watched: bool,
    /// At how many more packets in a million it breaks than others on its link.
    fragility: u32,
}

impl Connection {
    /// What TCP's keepalive does: resets a connection that is half open. A watched client is not told.
    fn probe(&mut self) {
        if self.half_open {
            self.ends[usize::from(self.watched)..].iter_mut().for_each(End::reset);
        }
    }
}

/// All connections.
#[derive(Default)]
pub(super) struct Connections {
    opened: u64,
    open: BTreeMap<u64, Arc<Mutex<Connection>>>,
    /// When the link from one address to another last changed.
    pub changed: BTreeMap<(Address, Address), Micros>,
    /// Whether the last process at an address has vanished with its machine.
    vanished: BTreeMap<Address, bool>,
}

/// One end of a connection. Only one task uses it.
#[derive(Clone)]
pub(super) struct Socket<H: Host> {
    net: Net<H>,
    connection: Arc<Mutex<Connection>>,
    /// The connection's number.
    pub number: u64,
    side: usize,
}

impl<H: Host> Net<H> {
    /// Waits until a request for a connection has been answered, which may be never.
    pub(super) async fn handshake(&self, from: Address, to: Address) {
        loop {
            let links = [self.link(from, to), self.link(to, from)];
            let vanished = self.connections().vanished.get(&to) == Some(&true);
            let passes = links.iter().all(|link| !link.cut && !link.held && !self.rng.chance(link.loss));
            if passes && (!vanished || self.lock().endpoints.contains_key(&to)) {
                return self.travel(self.delay(links[0]) + self.delay(links[1])).await;
            }
            self.host.sleep(SYN_EVERY).await;
        }
    }

    /// Creates a connection, and returns the client's and the server's end.
    pub(super) fn establish(&self, client: Address, server: Address) -> [Socket<H>; 2] {
        let ends = [client, server].map(|address| End { address, ..End::default() });
        let connection = Arc::new(Mutex::new(Connection { ends, ..Connection::default() }));
        let mut all = self.connections();
        all.opened += 1;
        let number = all.opened;
        all.open.insert(number, connection.clone());
        [0, 1].map(|side| Socket { net: self.clone(), connection: connection.clone(), number, side })
    }

    /// The ends at the addresses that `which` accepts.
    fn sockets(&self, which: impl Fn(Address) -> bool) -> Vec<Socket<H>> {
        let mut found = Vec::new();
        for (&number, connection) in &self.connections().open {
            for side in [0, 1].into_iter().filter(|side| which(lock(connection).ends[*side].address)) {
                found.push(Socket { net: self.clone(), connection: connection.clone(), number, side });
            }
        }
        found
    }

    /// A link has changed: what hangs on it may go on.
    pub(in crate::cluster::net) fn resume_connections(&self, from: Address, to: Address) {
        if self.transports.get().is_some() {
            self.connections().changed.insert((from, to), self.host.now());
            self.sockets(|address| address == to).iter().for_each(|socket| socket.advance(None));
        }
    }

    /// All links are healed. The time to recover counts from now, so the keepalive comes at once.
    pub(in crate::cluster::net) fn heal_connections(&self) {
        for socket in self.transports.get().map(|_| self.sockets(|_| true)).unwrap_or_default() {
            socket.advance(None);
            lock(&socket.connection).probe();
        }
    }

    /// The process at an address has ended.
    pub(super) fn close_connections(&self, address: Address, vanished: bool) {
        self.connections().vanished.insert(address, vanished);
        for socket in self.sockets(|at| at == address) {
            let mut connection = lock(&socket.connection);
            if vanished && !self.is_calm() && !connection.ends[socket.side].closed {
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

    /// Its client notices silence by itself.
    pub fn set_watched(&self) {
        lock(&self.connection).watched = true;
    }

    /// It is likely to break soon, also on a good link.
    pub fn set_fragile(&self) {
        lock(&self.connection).fragility = self.net.rng.log_between(30_000, 400_000) as u32;
    }

    /// Closes this end. The other learns of it after all that was written.
    pub fn close(&self) {
        let mut connection = lock(&self.connection);
        let closed = std::mem::replace(&mut connection.ends[self.side].closed, true);
        let last = connection.ends[1 - self.side].closed;
        drop(connection);
        if last {
            self.net.connections().open.remove(&self.number);
        } else if !closed {
            self.finish_writing();
        }
    }

    /// Tells the other end that nothing follows what has been written.
    fn finish_writing(&self) {
        let mut connection = lock(&self.connection);
        let unsent = &mut connection.ends[self.side].unsent;
        if !unsent.is_empty() {
            return unsent.push_back(None);
        }
        drop(connection);
        self.put(None);
    }

    /// Writes a packet, whether there is room or not. Now and then it arrives in two parts.
    pub fn write(&self, mut packet: Packet) {
        let rng = &self.net.rng;
        if packet.data.len() > 1 && rng.chance(30_000) {
            let data = packet.data.split_to(rng.between(1, packet.data.len() as u64 - 1) as usize);
            self.put(Some(Packet { head: packet.head.take(), data, last: false }));
        }
        self.put(Some(packet));
    }

    fn put(&self, packet: Option<Packet>) {
        let (net, mut connection) = (&self.net, lock(&self.connection));
        let (from, to) = (connection.ends[self.side].address, connection.ends[1 - self.side].address);
        let link = net.link(from, to);
        if net.rng.chance((link.loss + link.late + link.twice + link.echoes) / 64 + connection.fragility) {
            self.interrupt(&mut connection);
        }
        // A machine that is back does not know the connection.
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
        let (sent, receiver) = (net.host.now(), self.other());
        let delay = net.delay(link) + if net.rng.chance(link.loss) { RETRANSMIT_AFTER } else { 0 };
        net.arrive(sent, sent + delay, Box::new(move || receiver.advance(Some(sequence))));
    }

    /// Breaks a connection, unless the faults have ended.
    fn interrupt(&self, connection: &mut Connection) {
        if self.net.is_calm() || connection.half_open {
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
        let (host, connection) = (&self.net.host, self.connection.clone());
        host.at(host.now() + KEEPALIVE_AFTER, Box::new(move || lock(&connection).probe()));
    }

    /// Makes readable what has travelled its way, if the link lets it in. `travelled` is one more such packet.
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
        if connection.half_open || end.closed || !matches!(end.incoming.get(end.readable), Some((true, _))) {
            return;
        }
        let link = self.net.link(from, end.address);
        if link.cut || link.held {
            if link.cut && !std::mem::replace(&mut connection.stalled, true) && self.net.rng.chance(400_000) {
                self.interrupt(connection);
            }
            return;
        }
        connection.stalled = false;
        while let Some((true, packet)) = end.incoming.get(end.readable) {
            end.over |= packet.is_none();
            end.readable += 1;
        }
        end.wake();
    }

    /// Lets `take` have what it wants of the next packet. The packet is gone once nothing is left of it.
    pub fn poll_read<T>(
        &self,
        context: &Context<'_>,
        take: impl FnOnce(&mut Packet) -> T,
    ) -> Poll<io::Result<T>> {
        let connection = &mut *lock(&self.connection);
        let end = &mut connection.ends[self.side];
        let Some((_, Some(packet))) = end.incoming.front_mut().filter(|_| end.readable > 0) else {
            if end.over || end.closed {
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
            (end.read, end.readable) = (end.read + 1, end.readable - 1);
        }
        let writer = &mut connection.ends[1 - self.side];
        if std::mem::take(&mut writer.blocked) {
            writer.wake();
        }
        Poll::Ready(Ok(taken))
    }

    /// Waits until less than `window` bytes are unread at the other end.
    pub async fn room(&self, window: usize) -> io::Result<()> {
        poll_fn(|context| {
            let connection = &mut *lock(&self.connection);
            let unread = connection.ends[1 - self.side].unread_bytes;
            let end = &mut connection.ends[self.side];
            if end.over {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if unread < window {
                return Poll::Ready(Ok(()));
            }
            self.net.probe.count("writer held back by a full window");
            (end.blocked, end.waker) = (true, Some(context.waker().clone()));
            Poll::Pending
        })
        .await
    }

    /// Waits until this end knows that the connection is over.
    pub async fn over(&self) {
        poll_fn(|context| {
            let end = &mut lock(&self.connection).ends[self.side];
            if end.over {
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
