//! HTTP requests and responses between members over simulated connections, with the event-loop driver. It replaces
//! hyper and the peer port's router for the production peer transport, and reports the traffic to the transport oracle.

use std::{
    future::{pending, poll_fn},
    io,
    sync::{Arc, atomic::Ordering::Relaxed},
    task::{Poll, ready},
    time::Duration,
};

use bytes::Bytes;
use futures_util::{Stream, StreamExt as _, stream};
use http::{HeaderValue, Request, Response, StatusCode, request::Parts};
use kontiki::{
    runtime::Clock as _,
    server::transport::{self, Body, Refused, StreamKind},
    types::NodeId,
};

use super::{
    Links, Site,
    tcp::{Head, Packet, Socket, WINDOW_MAX},
};
use crate::{base::units::parse_peer_url, drivers::host::Host};

/// A port at every address on which the member receives requests with a wrong cluster id, as if they came from another
/// cluster.
pub(super) const FOREIGN_PORT: u16 = 2;

/// How long the peer port may be blocked while writing a response before it closes the connection.
const WRITE_TIMEOUT: Duration = Duration::from_secs(5);

const CLUSTER: &str = "x-etcd-cluster-id";

/// The client side of a simulated HTTP connection that a member's transport has opened to a peer.
pub(crate) struct Client<H: Host> {
    site: Arc<Site<H>>,
    socket: Socket<H>,
    /// The id of the member that accepted the connection.
    server: NodeId,
    write_timeout: Duration,
    carries_stream: bool,
}

/// Returns the kind of Raft stream that a request path opens, or `None` if the path is not that of a stream.
fn stream_kind(path: &str) -> Option<StreamKind> {
    match path.strip_prefix("/raft/stream/")?.split_once('/')?.0 {
        "message" => Some(StreamKind::Message),
        "msgapp" => Some(StreamKind::Append),
        _ => None,
    }
}

impl<H: Host> Client<H> {
    pub(super) async fn connect(site: &Arc<Site<H>>, url: &str, write_timeout: Duration) -> io::Result<Self> {
        let net = &site.net;
        let (address, port) = parse_peer_url(url).ok_or(io::ErrorKind::InvalidInput)?;
        net.handshake(site.address, address).await;
        let links = net.links_at(address).ok_or(io::ErrorKind::ConnectionRefused)?;
        if port != FOREIGN_PORT && !net.is_listening(address, port) {
            return Err(io::ErrorKind::ConnectionRefused.into());
        }

        let [socket, accepted] = net.establish(site.address, address);
        let server = links.site().clone();
        server.spawn(serve(links, accepted, site.clone(), port == FOREIGN_PORT));
        Ok(Self { site: site.clone(), socket, server: server.id, write_timeout, carries_stream: false })
    }

    /// Returns the response body of a Raft stream, and reports each read from it to the transport oracle.
    fn stream(&mut self, kind: StreamKind) -> Body {
        let site = self.site.clone();
        let number = self.socket.number;
        self.carries_stream = true;
        self.socket.set_watched();
        site.ledger().begin_reading(site.process.0, self.server, kind, number);
        site.note_stream(number);
        let mut body = read_body(self.socket.clone());
        let tapped = stream::poll_fn(move |context| {
            let polled = body.poll_next_unpin(context);
            let bytes = if let Poll::Ready(Some(Ok(bytes))) = &polled { &bytes[..] } else { &[] };
            if !bytes.is_empty() {
                site.net.probe.fold(bytes);
            }
            site.judge(|ledger, _| ledger.read(number, bytes.len()));
            polled
        });
        Body::Chunks(tapped.boxed())
    }
}

impl<H: Host> transport::Connection for Client<H> {
    async fn send(&mut self, request: Request<Body>) -> io::Result<Response<Body>> {
        let (head, body) = request.into_parts();
        let uri = head.uri.clone();
        // Snapshot transfers are few and short, so link faults seldom hit one. Make their connections more likely to
        // break.
        if matches!(uri.path(), "/raft/snapshot" | "/kontiki/snapshot/offer")
            && self.site.net.rng.chance(400_000)
        {
            self.socket.set_fragile();
        }
        // A server may respond, and close, before it has read the body.
        let writing = async {
            write(&self.site, &self.socket, Head::Request(head), body, self.write_timeout).await?;
            pending().await
        };
        let head = tokio::select! {
            biased;
            head = read_head(&self.socket) => head?,
            failed = writing => return failed,
        };
        let Head::Response(head) = head else { return Err(io::ErrorKind::InvalidData.into()) };

        let site = &self.site;
        let server = self.server;
        match (head.status, uri.path(), stream_kind(uri.path())) {
            (StatusCode::OK, _, Some(kind)) => return Ok(Response::from_parts(head, self.stream(kind))),
            (StatusCode::NO_CONTENT, "/raft", _) => site.ledger().confirmed(site.process.0, server),
            (StatusCode::NO_CONTENT, "/raft/snapshot", _) => site.on_snapshot_confirmed(server),
            (StatusCode::NO_CONTENT, "/kontiki/snapshot/finish", _) => {
                site.net.probe.count("snapshot transferred as table files");
                site.on_snapshot_confirmed(server);
            }
            _ => {}
        }
        Ok(Response::from_parts(head, Body::Chunks(read_body(self.socket.clone()).boxed())))
    }
}

impl<H: Host> Drop for Client<H> {
    fn drop(&mut self) {
        let site = &self.site;
        // The connections of a process that has exited are closed already.
        if site.is_alive() {
            self.socket.close();
            if self.carries_stream {
                let lost = site.ledger().end_reading(site.process.0, self.server, self.socket.number);
                site.record_lost(lost);
            }
        }
    }
}

/// Waits for the head of the next HTTP request or response, discarding any unread part of the previous body.
async fn read_head<H: Host>(socket: &Socket<H>) -> io::Result<Head> {
    loop {
        if let Some(head) = poll_fn(|context| socket.poll_read(context, take_head)).await? {
            return Ok(*head);
        }
    }
}

/// Removes and returns the head of `packet`. A packet without one belongs to an unread body, and is emptied.
fn take_head(packet: &mut Packet) -> Option<Box<Head>> {
    let head = packet.head.take();
    if head.is_none() {
        *packet = Packet::default();
    }
    head
}

fn read_body<H: Host>(socket: Socket<H>) -> impl Stream<Item = io::Result<Bytes>> + Unpin {
    let mut ended = false;
    stream::poll_fn(move |context| {
        while !ended {
            let packet = ready!(socket.poll_read(context, std::mem::take))?;
            ended = packet.last;
            if !packet.data.is_empty() {
                return Poll::Ready(Some(Ok(packet.data)));
            }
        }
        Poll::Ready(None)
    })
}

/// Writes an HTTP request or response to `socket`. A streamed body fails if it is blocked for `timeout`.
async fn write<H: Host>(
    site: &Site<H>,
    socket: &Socket<H>,
    head: Head,
    body: Body,
    timeout: Duration,
) -> io::Result<()> {
    let Body::Whole(data) = body else { return write_chunks(site, socket, head, body, timeout).await };
    socket.write(Packet { head: Some(Box::new(head)), data, last: true });
    Ok(())
}

/// Writes an HTTP head and a streamed body. It polls for each chunk only when the connection's window has capacity, and
/// fails if that takes longer than `timeout`.
async fn write_chunks<H: Host>(
    site: &Site<H>,
    socket: &Socket<H>,
    head: Head,
    mut chunks: impl Stream<Item = io::Result<Bytes>> + Unpin,
    timeout: Duration,
) -> io::Result<()> {
    socket.write(Packet { head: Some(Box::new(head)), ..Packet::default() });
    loop {
        let window =
            if site.window < WINDOW_MAX && !site.net.is_liveness_phase() { site.window } else { WINDOW_MAX };
        tokio::select! {
            biased;
            writable = socket.writable(window) => writable?,
            () = async { site.clock.sleep(timeout).await } => return Err(io::ErrorKind::TimedOut.into()),
        }
        let chunk = tokio::select! {
            biased;
            () = socket.over() => return Err(io::ErrorKind::BrokenPipe.into()),
            chunk = chunks.next() => chunk.transpose()?,
        };
        let last = chunk.is_none();
        socket.write(Packet { head: None, data: chunk.unwrap_or_default(), last });
        if last {
            return Ok(());
        }
    }
}

/// Serves the peer requests on one accepted connection. A running handler is dropped when the connection closes. With
/// `foreign`, each request gets a wrong cluster id.
async fn serve<H: Host>(links: Links<H>, socket: Socket<H>, client: Arc<Site<H>>, foreign: bool) {
    let site = links.site();
    while let Ok(Head::Request(mut request)) = read_head(&socket).await {
        if foreign {
            request.headers.insert(CLUSTER, HeaderValue::from_static("f0e1"));
        } else {
            site.note_sender(&client);
        }
        let removed = site.has_removed(client.id);
        let body = Body::Chunks(read_body(socket.clone()).boxed());
        let routed = tokio::select! {
            biased;
            routed = route(&links, &request, body) => routed,
            () = socket.over() => break,
        };
        let (status, body) = match routed {
            Ok(response) => response,
            Err((status, text)) => (status, Body::Whole((text + "\n").into())),
        };
        site.fail_if(check_status(site, &client, &request, foreign, removed, status));

        let (mut head, ()) = Response::new(()).into_parts();
        head.status = status;
        links.transport.add_cluster_header(&mut head.headers);
        if request.uri.path().starts_with("/raft/stream") {
            links.transport.add_stream_headers(&mut head.headers);
        }
        let head = Head::Response(head);
        let written = match stream_kind(request.uri.path()) {
            Some(kind) if status == StatusCode::OK => {
                write_stream(site, &socket, (client.id, kind), head, body).await
            }
            _ => write(site, &socket, head, body, WRITE_TIMEOUT).await,
        };
        if written.is_err() {
            break;
        }
    }
    socket.close();
}

async fn route<H: Host>(
    links: &Links<H>,
    request: &Parts,
    body: Body,
) -> Result<(StatusCode, Body), Refused> {
    let transport = &links.transport;
    let headers = &request.headers;
    match request.uri.path() {
        "/raft" => transport.receive_message(headers, body).await?,
        "/raft/snapshot" => transport.receive_snapshot(headers, body).await?,
        path if path.starts_with("/kontiki/snapshot/") => {
            let json = transport.receive_table_files(request, body).await?;
            if !json.is_empty() {
                return Ok((StatusCode::OK, Body::Whole(json.into())));
            }
        }
        path => return Ok((StatusCode::OK, transport.open_stream(path, headers)?)),
    }
    Ok((StatusCode::NO_CONTENT, Body::default()))
}

/// Returns a violation if the peer port responded with a wrong status: it must reject other clusters, removed members
/// and misdirected requests, and must not report any other client as removed, since that client would exit for good.
fn check_status<H: Host>(
    site: &Site<H>,
    client: &Site<H>,
    request: &Parts,
    foreign: bool,
    was_removed: bool,
    status: StatusCode,
) -> Option<String> {
    let is_stream = stream_kind(request.uri.path()).is_some();
    let is_addressee = request.headers.get("x-raft-to").is_none_or(|to| *to == site.id.to_string());
    let (rule, is_violated) = if foreign || client.cluster != site.cluster {
        judge::judged!("transport/cluster");
        ("cluster", status != StatusCode::PRECONDITION_FAILED)
    } else if was_removed {
        judge::judged!("transport/removed");
        ("removed", status.is_success() || (is_stream && status != StatusCode::GONE))
    } else if matches!(status, StatusCode::GONE | StatusCode::FORBIDDEN) {
        // The client may have been removed while its request was being handled.
        ("removed", !site.has_removed(client.id))
    } else {
        ("misdelivered", status.is_success() && !is_addressee)
    };
    if !is_violated {
        return None;
    }
    Some(format!("transport/{rule}: {} of member {} is answered with {status}", request.uri, client.address))
}

/// Writes the response that carries a Raft stream to the peer `to`, and reports each write to the transport oracle.
async fn write_stream<H: Host>(
    site: &Site<H>,
    socket: &Socket<H>,
    (to, kind): (NodeId, StreamKind),
    head: Head,
    mut body: Body,
) -> io::Result<()> {
    let number = socket.number;
    site.ledger().begin_writing(site.process.0, to, kind, number);
    let tapped = stream::poll_fn(|context| {
        site.polled_stream.store(number, Relaxed);
        let polled = body.poll_next_unpin(context);
        let bytes = if let Poll::Ready(Some(Ok(bytes))) = &polled { bytes.len() } else { 0 };
        site.judge(|ledger, process| match polled {
            Poll::Ready(None) => ledger.closes(process, to, number),
            _ => ledger.wrote(number, bytes),
        });
        polled
    });
    let written = write_chunks(site, socket, head, tapped, WRITE_TIMEOUT).await;
    let lost = site.ledger().end_writing(site.process.0, to, kind, number);
    site.record_lost(lost);
    drop(body);
    site.judge(|ledger, process| ledger.has_reported(process));
    written
}
