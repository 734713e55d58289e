//! Sends and receives snapshots with their bodies. Each goes from a file to a file, by one POST on a connection of
//! its own.
//!
//! The POST's body is a length, the message, then the whole file. The receiver writes the bytes to a `tmp` file as
//! they arrive, syncs it, renames it, and syncs the directory. Only then does it report the snapshot and answer
//! 204. If the body ends early, no file is left behind.
//!
//! Members of Kontiki that can't use `table_files` send each other rows (`state::Rows`). A member of etcd sends
//! and takes a copy of its database. A body's first bytes identify its format. etcd would stop for good on a body of
//! Kontiki, and the program at a URL can change between two connections. So the sender asks first, on the
//! connection that it then uses.
#![allow(clippy::disallowed_methods)] // only production uses this: the simulator moves bodies in its own way

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::{Method, StatusCode};
use prost::Message as _;
use tokio::{
    fs::File,
    io::{AsyncReadExt, AsyncSeekExt},
    sync::{mpsc, oneshot},
    time::Instant,
};

use super::{
    Shared,
    dial::{self, Connection},
    frames::put_framed,
};
use crate::{
    raft::{Body as RaftBody, Message, Snapshot},
    runtime::PeerEvent,
    state::SNAPSHOT_MAGIC,
    storage::{OsDisk, Paths, StagedFile, snapshot_body},
    types::{NodeId, Term},
    wire::raftpb,
};

/// The largest message in front of a body. It lists the members; one of etcd also has what the v2 API stored.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// A body is read and written in pieces of this size.
const CHUNK_BYTES: usize = 64 * 1024;
/// How many pieces may wait for the disk.
const CHUNKS_MAX: usize = 8;
/// How long the receiver may take to answer after the body's end. It syncs the whole file before it answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(120);

/// Logs and counts the `sending` of a snapshot in any form. Returns true once the receiver has confirmed it.
pub(super) async fn report(
    shared: &Shared,
    to: NodeId,
    sending: impl Future<Output = io::Result<()>>,
) -> bool {
    let label = to.to_string();
    let network = &shared.metrics.network;
    let under_way = network.snapshot_sends.with_label_values(&[&label]);
    under_way.inc();
    let started = Instant::now();
    let result = sending.await;
    under_way.dec();
    match result {
        Ok(()) => {
            network.snapshot_send_success.with_label_values(&[&label]).inc();
            let seconds = started.elapsed().as_secs_f64();
            network.snapshot_send_seconds.with_label_values(&[&label]).observe(seconds);
            tracing::info!(%to, seconds, "sent database snapshot");
            true
        }
        Err(error) => {
            network.snapshot_send_failures.with_label_values(&[&label]).inc();
            tracing::warn!(%to, %error, "failed to send database snapshot");
            false
        }
    }
}

/// Sends a snapshot whose body is a file.
pub(super) async fn send_file(shared: &Shared, to: NodeId, message: Message, body: &Path) -> io::Result<()> {
    let peer = shared.target(to).ok_or_else(|| io::Error::other("unknown peer"))?;
    let mut head = BytesMut::new();
    put_framed(&raftpb::Message::from(&message), &mut head);
    let mut file = File::open(body).await?;
    let size = file.metadata().await?.len();
    let kontikis = is_kontikis(&mut file).await?;
    let (pieces, mut queue) = mpsc::channel::<io::Result<Bytes>>(CHUNKS_MAX);
    let reading = async move {
        let mut rest = size;
        while rest > 0 {
            let mut piece = vec![0; CHUNK_BYTES.min(usize::try_from(rest).unwrap_or(CHUNK_BYTES))];
            let read = file.read_exact(&mut piece).await.map(|_| Bytes::from(piece));
            let failed = read.is_err();
            rest = rest.saturating_sub(CHUNK_BYTES as u64);
            if pieces.send(read).await.is_err() || failed {
                return;
            }
        }
    };
    let body = async_stream::stream! {
        yield Ok(head.freeze());
        while let Some(piece) = queue.recv().await {
            yield piece;
        }
    };
    let url = peer.url();
    let sending = async {
        let mut connection = Connection::open(&url, &shared.local).await?;
        peer.set_level(ask_level(&mut connection, shared).await?);
        if kontikis && !peer.is_kontiki() {
            return Err(io::Error::other(
                "the peer now runs etcd; the next snapshot will be sent in etcd's format",
            ));
        }
        let headers = dial::own_headers(&shared.local);
        let kind = Some("application/octet-stream");
        let request = dial::request(Method::POST, "/raft/snapshot", headers, kind, Body::from_stream(body));
        // This limit is for the whole exchange. If the receiver stops reading, the connection's write timeout ends
        // it earlier.
        let limit = ANSWER_TIMEOUT + Duration::from_secs(size >> 20);
        let response = connection.send(request, limit).await?;
        let status = response.status();
        let text = dial::body_text(response.into_body(), shared.local.link_timeout).await;
        if status == StatusCode::NO_CONTENT {
            return Ok(());
        }
        Err(io::Error::other(format!("{status}: {}", text.trim_end())))
    };
    let (result, ()) = tokio::join!(sending, reading);
    if result.is_err() {
        peer.url_failed(&url);
    } else {
        peer.counters.sent_bytes.inc_by(size);
    }
    result
}

/// Whether a body is one that only members of Kontiki take. The file is then at its start again.
async fn is_kontikis(file: &mut File) -> io::Result<bool> {
    let mut start = Vec::new();
    (&mut *file).take(SNAPSHOT_MAGIC.len() as u64).read_to_end(&mut start).await?;
    file.rewind().await?;
    Ok(start == SNAPSHOT_MAGIC)
}

/// Asks the other end whether it takes Kontiki's bodies. Both programs answer 404 to a stream without a name, and
/// Kontiki's answer has its header.
async fn ask_level(connection: &mut Connection, shared: &Shared) -> io::Result<u8> {
    let headers = dial::own_headers(&shared.local);
    let request = dial::request(Method::GET, "/raft/stream/", headers, None, Body::empty());
    let timeout = shared.local.link_timeout;
    let response = connection.send(request, timeout).await?;
    let level = dial::level(response.headers());
    // The next request can be sent when this answer has been read.
    dial::body_text(response.into_body(), timeout).await;
    Ok(level)
}

/// Why a snapshot was refused: the status and the text of the answer.
pub(super) type Refused = (StatusCode, String);

/// Receives a snapshot's POST. The caller has checked that the sender belongs to this cluster.
pub(super) async fn receive(shared: &Shared, mut body: Body) -> Result<(), Refused> {
    let failed = |what: String| (StatusCode::BAD_REQUEST, what);
    let _room = shared.receives.try_acquire().map_err(|_| {
        (StatusCode::INTERNAL_SERVER_ERROR, "too many concurrent snapshot transfers".to_owned())
    })?;
    let mut buffer = BytesMut::new();
    let message = loop {
        if let Some(message) = take_message(&mut buffer).map_err(failed)? {
            break message;
        }
        let more = next_piece(&mut body, shared.local.link_timeout).await;
        let more = more.map_err(|error| failed(decode_text(&error)))?;
        buffer.extend_from_slice(&more.ok_or_else(|| failed(decode_text("unexpected EOF")))?);
    };
    let Message { from, to, term, body: RaftBody::Snapshot(snapshot) } = message else {
        return Err(failed("wrong raft message type".into()));
    };
    if to != shared.local.id {
        return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
    }
    if shared.is_removed(from) {
        return Err((StatusCode::FORBIDDEN, "removed member".into()));
    }
    while buffer.len() < SNAPSHOT_MAGIC.len()
        && let Some(more) = next_piece(&mut body, shared.local.link_timeout)
            .await
            .map_err(|error| failed(decode_text(&error)))?
    {
        buffer.extend_from_slice(&more);
    }
    let name = Paths::arriving_name(snapshot.meta.last.index, &buffer);
    // Anybody can invent senders, and each label stays for ever.
    let label = shared.target(from).map_or_else(|| "unknown".into(), |_| from.to_string());
    let network = &shared.metrics.network;
    let under_way = network.snapshot_receives.with_label_values(&[&label]);
    under_way.inc();
    let started = Instant::now();
    let kept = keep(shared, &name, buffer.freeze(), body).await;
    under_way.dec();
    let path = match kept {
        Ok(path) => path,
        Err(error) => {
            network.snapshot_receive_failures.with_label_values(&[&label]).inc();
            tracing::warn!(%from, %error, "failed to receive database snapshot");
            let text = format!("failed to save KV snapshot ({error})");
            return Err((StatusCode::INTERNAL_SERVER_ERROR, text));
        }
    };
    network.snapshot_receive_success.with_label_values(&[&label]).inc();
    network.snapshot_receive_seconds.with_label_values(&[&label]).observe(started.elapsed().as_secs_f64());
    accept(shared, from, term, snapshot, path).await
}

async fn accept(
    shared: &Shared,
    from: NodeId,
    term: Term,
    snapshot: Snapshot,
    body: PathBuf,
) -> Result<(), Refused> {
    let event = PeerEvent::SnapshotReceived { from, term, snapshot, body };
    let stopping = |_| (StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message".to_owned());
    shared.events.send(event).await.map_err(stopping)
}

fn decode_text(error: &str) -> String {
    format!("failed to decode raft message ({error})")
}

/// Takes the message at the start of the buffer; None until it is complete. The bytes after it stay.
pub(super) fn take_message(buffer: &mut BytesMut) -> Result<Option<Message>, String> {
    let Some(len) = buffer.get(..8).and_then(|len| len.try_into().ok()).map(u64::from_be_bytes) else {
        return Ok(None);
    };
    let len = usize::try_from(len).ok().filter(|len| *len <= MESSAGE_BYTES_MAX);
    let len = len.ok_or_else(|| decode_text("raft message is too large"))?;
    if buffer.len() < 8 + len {
        return Ok(None);
    }
    buffer.advance(8);
    let wire = raftpb::Message::decode(buffer.split_to(len).freeze());
    let wire = wire.map_err(|error| decode_text(&error.to_string()))?;
    Message::try_from(wire).map(Some).map_err(|error| decode_text(&error.to_string()))
}

/// Returns the next bytes; None at the regular end. It is an error if the body breaks off, or if nothing arrives
/// for `timeout`.
pub(super) async fn next_piece(body: &mut Body, timeout: Duration) -> Result<Option<Bytes>, String> {
    loop {
        let frame = tokio::time::timeout(timeout, body.frame()).await;
        match frame.map_err(|_| "timed out reading from the sender".to_owned())? {
            None => return Ok(None),
            Some(Err(error)) => return Err(error.to_string()),
            Some(Ok(frame)) => {
                if let Ok(data) = frame.into_data() {
                    return Ok(Some(data));
                }
            }
        }
    }
}

/// Writes the body to a file of the snapshot directory, durably.
async fn keep(shared: &Shared, name: &str, first: Bytes, mut body: Body) -> Result<PathBuf, String> {
    static NUMBER: AtomicU64 = AtomicU64::new(0);
    let number = NUMBER.fetch_add(1, Ordering::Relaxed);
    let dir = shared.local.snapshot_dir.clone();
    let name = name.to_owned();
    let (pieces, queue) = mpsc::channel::<Bytes>(CHUNKS_MAX);
    let (whole, is_whole) = oneshot::channel::<()>();
    let fsync_seconds = shared.metrics.disk.snap_db_fsync.clone();
    let started = Instant::now();
    let writing = tokio::task::spawn_blocking(move || {
        let file = StagedFile::create(OsDisk, &dir, &name, number)?;
        write_file(file, &dir, queue, is_whole, |seconds| fsync_seconds.observe(seconds))
    });
    let reading = async {
        let mut piece = Some(first);
        while let Some(bytes) = piece {
            if pieces.send(bytes).await.is_err() {
                break;
            }
            piece = next_piece(&mut body, shared.local.link_timeout).await?;
        }
        drop(pieces);
        // The file may get its final name only now that it is complete.
        let _ = whole.send(());
        Ok::<_, String>(())
    };
    let read = reading.await;
    let written = writing.await.map_err(|error| error.to_string())?;
    read?;
    let target = written.map_err(|error| error.to_string())?;
    shared.metrics.disk.snap_db_save.observe(started.elapsed().as_secs_f64());
    Ok(target)
}

/// Writes the pieces to the file. Blocks, so it needs a thread that may block.
fn write_file(
    mut file: StagedFile<OsDisk>,
    dir: &Path,
    mut queue: mpsc::Receiver<Bytes>,
    whole: oneshot::Receiver<()>,
    synced: impl Fn(f64),
) -> io::Result<PathBuf> {
    while let Some(piece) = queue.blocking_recv() {
        snapshot_body::check_room(&OsDisk, dir).map_err(io::Error::other)?;
        file.write(&piece)?;
    }
    if whole.blocking_recv().is_err() {
        return Err(io::Error::from(io::ErrorKind::UnexpectedEof));
    }
    let started = Instant::now();
    file.sync()?;
    synced(started.elapsed().as_secs_f64());
    file.keep()
}
