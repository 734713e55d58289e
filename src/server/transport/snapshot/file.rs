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
    fmt::Display,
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
        Refused, Transport, bad_request,
        frames::put_framed,
        headers, internal_error,
        seam::{Body, Connection as _, Count, Environment, Observation, Progress, within},
        status_error,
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
/// How long the receiver delays its response to a snapshot that does not fit on its disk. An etcd leader would
/// otherwise send its whole database again at each heartbeat.
const NO_SPACE_PAUSE: Duration = Duration::from_secs(3);

impl<E: Environment> Transport<E> {
    /// Sends the snapshot `message` and the file `body` to the peer `to`, and waits until the peer has confirmed that
    /// it stored them.
    pub(super) async fn send_file(&self, to: NodeId, message: Message, body: PathBuf) -> io::Result<()> {
        let peer = self.target(to).ok_or_else(|| io::Error::other("unknown peer"))?;
        let mut head = BytesMut::new();
        put_framed(&raftpb::Message::from(&message), &mut head);

        let disk = self.env.disk();
        let BodyFile { file, size, is_kontiki_format } =
            self.run_blocking(async move { open_body(&disk, &body) }).await?;
        let (chunks, mut queue) = mpsc::channel(CHUNKS_MAX.get());
        self.env.spawn_blocking(read_file(file, size, self.local.limits.chunk_bytes, chunks));
        let body = async_stream::stream! {
            yield Ok(head.freeze());
            while let Some(chunk) = queue.recv().await {
                yield chunk;
            }
        };

        let url = peer.url();
        let sending = async {
            let mut connection = self.connect(&url).await?;
            let peer_headers = self.probe_headers(&mut connection).await?;
            peer.update_capabilities(&peer_headers);
            if is_kontiki_format && !peer.capabilities().runs_kontiki {
                return Err(io::Error::other(
                    "the peer now runs etcd; the next snapshot will be sent in etcd's format",
                ));
            }

            let headers = self.own_headers();
            let content_type = Some("application/octet-stream");
            let request = headers::build_request(
                Method::POST,
                "/raft/snapshot",
                headers,
                content_type,
                Body::Chunks(body.boxed()),
            );
            // This limit is for the whole exchange. If the receiver stops reading, the connection's write timeout ends
            // it earlier.
            let limit = RESPONSE_TIMEOUT + Duration::from_secs(size >> 20);
            let response = within(&self.env, limit, connection.send(request)).await??;
            let status = response.status();
            let text = self.body_text(response.into_body()).await;
            if status == StatusCode::NO_CONTENT {
                return Ok(());
            }
            Err(status_error(status, &text))
        };

        let result = sending.await;
        if result.is_err() {
            peer.rotate_url_after_failure(&url);
        } else {
            self.env.count(&peer.env_state, Count::Sent(size));
        }
        result
    }

    /// Fetches the peer's response headers on `connection`, to learn whether it runs Kontiki or etcd. Both respond with
    /// 404 to a stream request without a name, but only Kontiki adds its own header.
    async fn probe_headers(&self, connection: &mut E::Connection) -> io::Result<HeaderMap> {
        let headers = self.own_headers();
        let request = headers::build_request(Method::GET, "/raft/stream/", headers, None, Body::default());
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
        let _permit = self
            .receives
            .try_acquire()
            .map_err(|_| internal_error("too many concurrent snapshot transfers"))?;

        let mut buffer = BytesMut::new();
        let message = loop {
            if let Some(message) = take_message(&mut buffer).map_err(bad_request)? {
                break message;
            }
            let Some(chunk) = self.next_chunk(&mut body).await.map_err(undecodable)? else {
                return Err(undecodable("unexpected EOF"));
            };
            buffer.extend_from_slice(&chunk);
        };
        let Message { from, to, term, body: RaftBody::Snapshot(snapshot) } = message else {
            return Err(bad_request("wrong raft message type"));
        };
        if to != self.local.id {
            return Err((StatusCode::PRECONDITION_FAILED, "to field mismatch".into()));
        }
        if self.is_removed(from) {
            return Err((StatusCode::FORBIDDEN, "removed member".into()));
        }

        // The file's name depends on its format, which the first bytes identify.
        while buffer.len() < SNAPSHOT_MAGIC.len()
            && let Some(chunk) = self.next_chunk(&mut body).await.map_err(undecodable)?
        {
            buffer.extend_from_slice(&chunk);
        }
        let name = Paths::arriving_name(snapshot.meta.last.index, &buffer);

        let known = self.known_sender(from);
        self.env.observe(Observation::Receiving(known, Progress::Began));
        let started = self.env.elapsed();
        let path = match self.store(name, buffer.freeze(), body).await {
            Ok(path) => path,
            Err(error) => {
                if self.refused_bytes.load(Ordering::Relaxed) > 0 {
                    self.env.sleep(NO_SPACE_PAUSE).await;
                }
                self.env.observe(Observation::Receiving(known, Progress::Failed));
                tracing::warn!(%from, %error, "failed to receive database snapshot");
                return Err(internal_error(format!("failed to save KV snapshot ({error})")));
            }
        };
        self.record_snapshot_stored();
        let took = self.env.elapsed() - started;
        self.env.observe(Observation::Receiving(known, Progress::Done(took)));

        if !self.deliver(PeerEvent::SnapshotReceived { from, term, snapshot, body: path }).await {
            return Err(internal_error("error processing raft message"));
        }
        Ok(())
    }

    /// Returns the next chunk of an HTTP body, or `None` at its regular end. Fails if the body is cut off, or if
    /// nothing arrives within the link timeout.
    pub(super) async fn next_chunk(&self, body: &mut Body) -> Result<Option<Bytes>, String> {
        let Ok(chunk) = within(&self.env, self.local.link_timeout, body.next()).await else {
            return Err("timed out reading from the sender".to_owned());
        };
        chunk.transpose().map_err(|error| error.to_string())
    }

    /// Durably writes a received snapshot, `first` followed by the rest of `body`, to the file `name` in the snapshot
    /// directory. Returns the file's path.
    async fn store(self: &Arc<Self>, name: String, first: Bytes, mut body: Body) -> Result<PathBuf, String> {
        let (chunks, queue) = mpsc::channel::<Bytes>(CHUNKS_MAX.get());
        let (report_complete, complete) = oneshot::channel::<()>();
        let writing = self.run_blocking(Arc::clone(self).write_file(name, queue, complete));
        let reading = async {
            let mut chunk = Some(first);
            while let Some(bytes) = chunk {
                if chunks.send(bytes).await.is_err() {
                    break;
                }
                chunk = self.next_chunk(&mut body).await?;
            }
            drop(chunks);
            // The file may get its final name only now that it is complete.
            let _ = report_complete.send(());
            Ok::<_, String>(())
        };

        // The writer is awaited after a failed read too, so that its temporary file is gone when this returns.
        let read = reading.await;
        let written = writing.await;
        read?;
        written.map_err(|error| error.to_string())
    }

    /// Writes the chunks from `queue` to a temporary file. Once `complete` signals that all have arrived, syncs
    /// the file and renames it to `name`. It blocks on disk I/O.
    ///
    /// The sender does not announce the size. So a snapshot that does not fit is read to its end without being stored,
    /// to learn the size. The next attempt is stored only if a snapshot of that size fits.
    async fn write_file(
        self: Arc<Self>,
        name: String,
        mut queue: mpsc::Receiver<Bytes>,
        complete: oneshot::Receiver<()>,
    ) -> io::Result<PathBuf> {
        let disk = self.env.disk();
        let dir = &self.local.snapshot_dir;
        let number = self.staged_file_count.fetch_add(1, Ordering::Relaxed);
        let expected_bytes = self.refused_bytes.load(Ordering::Relaxed);
        let mut staged = snapshot_space::require(&disk, dir, snapshot_space::to_install(expected_bytes))
            .and_then(|()| StagedFile::create(disk.clone(), dir, &name, number));

        let mut size = 0;
        while let Some(chunk) = queue.recv().await {
            let written = size;
            size += chunk.len() as u64;
            // An error drops the file, which removes it.
            staged = staged.and_then(|mut file| {
                let needed = snapshot_space::to_install(size) - written;
                if !snapshot_space::fits(&disk, dir, needed) {
                    file.trim()?;
                    snapshot_space::require(&disk, dir, needed)?;
                }
                file.write(&chunk)?;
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
                complete.await.map_err(|_| io::ErrorKind::UnexpectedEof)?;
                self.refused_bytes.store(size, Ordering::Relaxed);
                let shortage = snapshot_space::shortage_error(&disk, dir, snapshot_space::to_install(size));
                self.record_snapshot_failure(&shortage);
                return Err(shortage);
            }
            Err(error) => return Err(error),
        };

        complete.await.map_err(|_| io::ErrorKind::UnexpectedEof)?;
        self.refused_bytes.store(0, Ordering::Relaxed);
        let started = self.env.elapsed();
        file.sync()?;
        self.env.observe(Observation::Synced(self.env.elapsed() - started));
        file.keep()
    }
}

/// A snapshot file that is open for sending.
struct BodyFile<F> {
    file: F,
    size: u64,
    /// Whether the file is in Kontiki's format, which etcd can't read.
    is_kontiki_format: bool,
}

/// Opens a snapshot file for sending. It blocks on disk I/O.
fn open_body<D: Disk>(disk: &D, path: &Path) -> io::Result<BodyFile<D::File>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut start = [0; SNAPSHOT_MAGIC.len()];
    let read = file.read_at(0, &mut start)?;
    let size = file.len()?;
    Ok(BodyFile { file, size, is_kontiki_format: start[..read] == SNAPSHOT_MAGIC[..] })
}

/// Reads `size` bytes of `file` in chunks and sends them to the channel, stopping early if a read fails or the receiver
/// is dropped. It blocks on disk I/O.
async fn read_file(
    file: impl DiskFile,
    size: u64,
    chunk_bytes: usize,
    chunks: mpsc::Sender<io::Result<Bytes>>,
) {
    for offset in (0..size).step_by(chunk_bytes) {
        let len = (size - offset).min(chunk_bytes as u64) as usize;
        let mut chunk = vec![0; len];
        let read = match file.read_at(offset, &mut chunk) {
            Ok(read_bytes) if read_bytes == len => Ok(chunk.into()),
            Ok(_) => Err(io::ErrorKind::UnexpectedEof.into()),
            Err(error) => Err(error),
        };
        let failed = read.is_err();
        if chunks.send(read).await.is_err() || failed {
            return;
        }
    }
}

/// Returns the rejection of a snapshot whose start could not be read because of `error`.
fn undecodable(error: impl Display) -> Refused {
    bad_request(decode_text(error))
}

fn decode_text(error: impl Display) -> String {
    format!("failed to decode raft message ({error})")
}

/// Removes the length-prefixed Raft message from the start of `buffer` and decodes it, leaving the bytes after it.
/// Returns `None` until the message has fully arrived.
pub(super) fn take_message(buffer: &mut BytesMut) -> Result<Option<Message>, String> {
    let Some(prefix) = buffer.first_chunk() else { return Ok(None) };
    let len = u64::from_be_bytes(*prefix);
    if len > MESSAGE_BYTES_MAX as u64 {
        return Err(decode_text("raft message is too large"));
    }
    let len = len as usize;
    if buffer.len() < 8 + len {
        return Ok(None);
    }

    buffer.advance(8);
    let wire = raftpb::Message::decode(buffer.split_to(len).freeze()).map_err(decode_text)?;
    let message = Message::try_from(wire).map_err(decode_text)?;
    Ok(Some(message))
}
