//! Sends and receives a snapshot whose body is a single file, with etcd's `POST /raft/snapshot`. The file is streamed
//! from disk to disk on a connection of its own.
//!
//! The POST's body is a length, the Raft message, and then the whole file. The receiver writes the bytes to a `tmp`
//! file as they arrive, syncs it, renames it, and syncs the directory. Only then does it report the snapshot and
//! respond with 204. If the body ends early, no file is left behind.
//!
//! Kontiki members that can't use `table_files` send each other backend rows (`state::Rows`). An etcd member sends and
//! accepts a copy of its database. The first bytes of a body identify its format. A body in Kontiki's format would stop
//! etcd permanently, and the program behind a URL can change between two connections. So the sender first checks which
//! program the peer runs, on the connection that it then uses for the snapshot.

use std::{
    io,
    path::{Path, PathBuf},
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use bytes::{Buf, Bytes, BytesMut};
use futures_util::StreamExt as _;
use http::{HeaderMap, Method, StatusCode};
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use crate::{
    knob::Knob,
    raft::{Body as RaftBody, Message},
    runtime::PeerEvent,
    server::transport::{
        Refused, Transport,
        frames::put_framed,
        headers,
        seam::{Body, Connection as _, Count, Environment, Observation, Progress, within},
    },
    state::SNAPSHOT_MAGIC,
    storage::{Disk, DiskFile, OpenMode, Paths, StagedFile, snapshot_space},
    types::NodeId,
    wire::raftpb,
};

/// The maximum size in bytes of the Raft message that precedes a snapshot's body. The message lists the members, and
/// one from etcd also contains the v2 store.
const MESSAGE_BYTES_MAX: usize = 64 << 20;
/// The maximum number of snapshot chunks buffered between the disk and the network, when sending or receiving.
const CHUNKS_MAX: Knob<usize> = Knob::new("file.chunks_max", 8, 1..=2);
/// The base timeout for the receiver's response to a snapshot, which it sends after syncing the whole file. The sender
/// adds one second for each MiB of the snapshot.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
/// How long the receiver delays its response to a snapshot that does not fit on its disk. An etcd leader would otherwise
/// send its whole database again at each heartbeat.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(3);

impl<E: Environment> Transport<E> {
    /// Sends the snapshot `message` and the file `body` to the peer `to`, and waits until the peer has confirmed that
    /// it stored them.
    pub(super) async fn send_file(&self, to: NodeId, message: Message, body: PathBuf) -> io::Result<()> {
        let peer = self.target(to).ok_or_else(|| io::Error::other("unknown peer"))?;
        let mut head = BytesMut::new();
        put_framed(&raftpb::Message::from(&message), &mut head);
        let disk = self.env.disk();
        let (file, size, kontikis) = self.blocking(async move { open_body(&disk, &body) }).await?;
        let (pieces, mut queue) = mpsc::channel(CHUNKS_MAX.get());
        self.env.spawn_blocking(read_file(file, size, self.local.limits.chunk_bytes, pieces));
        let body = async_stream::stream! {
            yield Ok(head.freeze());
            while let Some(piece) = queue.recv().await {
                yield piece;
            }
        };
        let url = peer.url();
        let sending = async {
            let mut connection = self.connect(&url).await?;
            peer.note_headers(&self.probe_headers(&mut connection).await?);
            if kontikis && !peer.capabilities().runs_kontiki {
                return Err(io::Error::other(
                    "the peer now runs etcd; the next snapshot will be sent in etcd's format",
                ));
            }
            let headers = self.own_headers();
            let kind = Some("application/octet-stream");
            let request =
                headers::request(Method::POST, "/raft/snapshot", headers, kind, Body::Chunks(body.boxed()));
            // This limit is for the whole exchange. If the receiver stops reading, the connection's write timeout ends
            // it earlier.
            let limit = RESPONSE_TIMEOUT + Duration::from_secs(size >> 20);
            let response = within(&self.env, limit, connection.send(request)).await??;
            let status = response.status();
            let text = self.body_text(response.into_body()).await;
            if status == StatusCode::NO_CONTENT {
                return Ok(());
            }
            Err(io::Error::other(format!("{status}: {}", text.trim_end())))
        };
        let result = sending.await;
        if result.is_err() {
            peer.url_failed(&url);
        } else {
            self.env.count(&peer.outer, Count::Sent(size));
        }
        result
    }

    /// Fetches the peer's response headers on `connection`, to learn whether it runs Kontiki or etcd. Both respond with
    /// 404 to a stream request without a name, but only Kontiki adds its own header.
    async fn probe_headers(&self, connection: &mut E::Connection) -> io::Result<HeaderMap> {
        let headers = self.own_headers();
        let request = headers::request(Method::GET, "/raft/stream/", headers, None, Body::default());
        let (head, body) = self.request(connection, request).await?.into_parts();
        // The connection can carry the next request only after this body has been read.
        self.body_text(body).await;
        Ok(head.headers)
    }

    /// Handles `POST /raft/snapshot`: stores the snapshot's body durably in the snapshot directory, and then reports it
    /// to the member.
    pub async fn receive_snapshot(
        self: &Arc<Self>,
        headers: &HeaderMap,
        mut body: Body,
    ) -> Result<(), Refused> {
        self.admit(headers)?;
        let failed = |what: String| (StatusCode::BAD_REQUEST, what);
        let broken = |error: String| failed(decode_text(&error));
        let _room = self.receives.try_acquire().map_err(|_| {
            (StatusCode::INTERNAL_SERVER_ERROR, "too many concurrent snapshot transfers".to_owned())
        })?;
        let mut buffer = BytesMut::new();
        let message = loop {
            if let Some(message) = take_message(&mut buffer).map_err(failed)? {
                break message;
            }
            let more = self.next_chunk(&mut body).await.map_err(broken)?;
            buffer.extend_from_slice(&more.ok_or_else(|| broken("unexpected EOF".into()))?);
        };
        let Message { from, to, term, body: RaftBody::Snapshot(snapshot) } = message else {
            return Err(failed("wrong raft message type".into()));
        };
        if to != self.local.id {
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
        }
        if self.is_removed(from) {
            return Err((StatusCode::FORBIDDEN, "removed member".into()));
        }
        while buffer.len() < SNAPSHOT_MAGIC.len()
            && let Some(more) = self.next_chunk(&mut body).await.map_err(broken)?
        {
            buffer.extend_from_slice(&more);
        }
        let name = Paths::arriving_name(snapshot.meta.last.index, &buffer);
        // Label the metrics only with known senders: anyone can invent ids, and labels are kept forever.
        let known = self.target(from).map(|_| from);
        self.env.observe(Observation::Receiving(known, Progress::Began));
        let started = self.env.elapsed();
        let kept = self.keep(name, buffer.freeze(), body).await;
        if kept.is_err() && self.refused_bytes.load(Ordering::Relaxed) > 0 {
            self.env.sleep(NO_SPACE_PAUSE).await;
        }
        let body = kept.map_err(|error| {
            self.env.observe(Observation::Receiving(known, Progress::Failed));
            tracing::warn!(%from, %error, "failed to receive database snapshot");
            (StatusCode::INTERNAL_SERVER_ERROR, format!("failed to save KV snapshot ({error})"))
        })?;
        self.note_snapshot_stored();
        self.env.observe(Observation::Receiving(known, Progress::Done(self.env.elapsed() - started)));
        match self.deliver(PeerEvent::SnapshotReceived { from, term, snapshot, body }).await {
            true => Ok(()),
            false => Err((StatusCode::INTERNAL_SERVER_ERROR, "error processing raft message".to_owned())),
        }
    }

    /// Returns the next chunk of an HTTP body, or `None` at its regular end. Fails if the body is cut off, or if
    /// nothing arrives within the link timeout.
    pub(super) async fn next_chunk(&self, body: &mut Body) -> Result<Option<Bytes>, String> {
        let piece = within(&self.env, self.local.link_timeout, body.next()).await;
        let piece = piece.map_err(|_| "timed out reading from the sender".to_owned())?;
        piece.transpose().map_err(|error| error.to_string())
    }

    /// Durably writes a received snapshot, `first` followed by the rest of `body`, to the file `name` in the snapshot
    /// directory. Returns the file's path.
    async fn keep(self: &Arc<Self>, name: String, first: Bytes, mut body: Body) -> Result<PathBuf, String> {
        let (pieces, queue) = mpsc::channel::<Bytes>(CHUNKS_MAX.get());
        let (whole, is_whole) = oneshot::channel::<()>();
        let writing = self.blocking(Arc::clone(self).write_file(name, queue, is_whole));
        let reading = async {
            let mut piece = Some(first);
            while let Some(bytes) = piece {
                if pieces.send(bytes).await.is_err() {
                    break;
                }
                piece = self.next_chunk(&mut body).await?;
            }
            drop(pieces);
            // The file may get its final name only now that it is complete.
            let _ = whole.send(());
            Ok::<_, String>(())
        };
        let read = reading.await;
        let written = writing.await;
        read?;
        written.map_err(|error| error.to_string())
    }

    /// Writes the chunks from `queue` to a temporary file. Once `whole` signals that the snapshot is complete, syncs
    /// the file and renames it to `name`. It blocks on disk I/O.
    ///
    /// The sender does not announce the size. So a snapshot that does not fit is read to its end without being stored,
    /// to learn the size. The next attempt is stored only if a snapshot of that size fits.
    async fn write_file(
        self: Arc<Self>,
        name: String,
        mut queue: mpsc::Receiver<Bytes>,
        whole: oneshot::Receiver<()>,
    ) -> io::Result<PathBuf> {
        let disk = self.env.disk();
        let dir = &self.local.snapshot_dir;
        let number = self.staged.fetch_add(1, Ordering::Relaxed);
        let expected_bytes = self.refused_bytes.load(Ordering::Relaxed);
        let mut staged = snapshot_space::require(&disk, dir, snapshot_space::to_install(expected_bytes))
            .and_then(|()| StagedFile::create(disk.clone(), dir, &name, number));
        let mut size = 0;
        while let Some(piece) = queue.recv().await {
            let written = size;
            size += piece.len() as u64;
            // An error drops the file, which removes it.
            staged = staged.and_then(|mut file| {
                let needed = snapshot_space::to_install(size) - written;
                if !snapshot_space::fits(&disk, dir, needed) {
                    file.trim()?;
                    snapshot_space::require(&disk, dir, needed)?;
                }
                file.write(&piece)?;
                Ok(file)
            });
            if let Err(error) = &staged
                && !snapshot_space::is_shortage(error)
            {
                break;
            }
        }
        let mut file = match staged {
            Ok(file) => file,
            Err(error) if snapshot_space::is_shortage(&error) => {
                whole.await.map_err(|_| io::ErrorKind::UnexpectedEof)?;
                self.refused_bytes.store(size, Ordering::Relaxed);
                let shortage = snapshot_space::shortage(&disk, dir, snapshot_space::to_install(size));
                self.note_snapshot_failure(&shortage);
                return Err(shortage);
            }
            Err(error) => return Err(error),
        };
        whole.await.map_err(|_| io::ErrorKind::UnexpectedEof)?;
        self.refused_bytes.store(0, Ordering::Relaxed);
        let started = self.env.elapsed();
        file.sync()?;
        self.env.observe(Observation::Synced(self.env.elapsed() - started));
        file.keep()
    }
}

/// Opens a snapshot file for sending. Returns the file, its size, and whether it is in Kontiki's format, which etcd
/// can't read. It blocks on disk I/O.
fn open_body<D: Disk>(disk: &D, path: &Path) -> io::Result<(D::File, u64, bool)> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut start = [0; SNAPSHOT_MAGIC.len()];
    let read = file.read_at(0, &mut start)?;
    let size = file.len()?;
    Ok((file, size, start[..read] == SNAPSHOT_MAGIC[..]))
}

/// Reads `size` bytes of `file` in chunks and sends them to the channel, stopping early if a read fails or the receiver
/// is dropped. It blocks on disk I/O.
async fn read_file(
    file: impl DiskFile,
    size: u64,
    chunk_bytes: usize,
    pieces: mpsc::Sender<io::Result<Bytes>>,
) {
    for offset in (0..size).step_by(chunk_bytes) {
        let mut piece = vec![0; (size - offset).min(chunk_bytes as u64) as usize];
        let read = file.read_at(offset, &mut piece).and_then(|read| match read == piece.len() {
            true => Ok(piece.into()),
            false => Err(io::ErrorKind::UnexpectedEof.into()),
        });
        let failed = read.is_err();
        if pieces.send(read).await.is_err() || failed {
            return;
        }
    }
}

fn decode_text(error: &str) -> String {
    format!("failed to decode raft message ({error})")
}

/// Removes the length-prefixed Raft message from the start of `buffer` and decodes it, leaving the bytes after it.
/// Returns `None` until the message has fully arrived.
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
