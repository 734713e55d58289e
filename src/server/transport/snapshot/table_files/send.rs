//! The sending side of a snapshot transfer as table files. It offers the files, skips those that the receiver already
//! has, and sends the rest in chunks at the rate that `pace` sets. Two chunks are in memory at a time: one is sent
//! while the next is read.

use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::Ordering::Relaxed,
    time::Duration,
};

use bytes::{Bytes, BytesMut};
use futures_util::future::join;
use http::{Method, StatusCode, header::HeaderValue};
use xxhash_rust::xxh3::Xxh3;

use super::{
    PATH, TableFiles, lock,
    pace::{self, Pace},
};
use crate::{
    raft::Message,
    server::transport::{
        Body, Connection as _, Count, Environment, Transport, frames::put_framed, headers, link::Peer,
        seam::within, status_error,
    },
    storage::{
        Disk, DiskFile as _, OpenMode,
        snapshot_inbox::{self, Checksums},
    },
    wire::raftpb,
};

/// The timeout for one request of a table file transfer. The `offer` and `finish` requests get one more second for each
/// MiB of the snapshot, because the receiver reads the files to checksum them.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// The read size in bytes for checksumming a table file that the receiver may already have.
const COMPARE_BYTES: usize = 1 << 20;

/// Sends the snapshot of `message` to its recipient as the table files in the directory `dir`, and waits until the
/// recipient has stored them.
pub(super) async fn send<E: Environment>(
    transport: &Transport<E>,
    files: &TableFiles<E::Disk>,
    message: &Message,
    dir: PathBuf,
) -> io::Result<()> {
    let peer = transport.target(message.to).ok_or_else(|| io::Error::other("unknown peer"))?;
    let url = peer.url();
    let pace = Pace::new();
    let mut sender =
        Sender { transport, files, peer: &peer, url, connection: None, pace, spare: Bytes::new() };
    let sent = sender.send(message, &dir).await;
    if sent.is_err() {
        peer.rotate_url_after_failure(&sender.url);
    }
    sent
}

struct Sender<'s, E: Environment> {
    transport: &'s Transport<E>,
    files: &'s TableFiles<E::Disk>,
    peer: &'s Peer<E>,
    url: String,
    connection: Option<E::Connection>,
    pace: Pace,
    /// The buffer of the previous chunk, which is reused for the next read.
    spare: Bytes,
}

impl<E: Environment> Sender<'_, E> {
    async fn send(&mut self, message: &Message, dir: &Path) -> io::Result<()> {
        let disk = self.transport.env.disk();
        let listed = dir.to_owned();
        let sizes = self.transport.run_blocking(async move { snapshot_inbox::list(&disk, &listed) }).await?;
        let bytes: u64 = sizes.values().sum();
        let timeout = RESPONSE_TIMEOUT + Duration::from_secs(bytes >> 20);
        let response = self.post("offer", serde_json::to_vec(&sizes)?.into(), timeout).await?;
        let peer_checksums: Checksums = serde_json::from_slice(&response)?;

        // Find the files that the peer already has.
        let mut checksums = Checksums::new();
        let mut reused = 0;
        for (name, size) in &sizes {
            let Some(&peer_checksum) = peer_checksums.get(name) else { continue };
            // Drop the connection: checksumming may take longer than an idle connection stays open.
            self.connection = None;
            let reader = Reader::open(self.transport, dir.join(name), *size).await?;
            let checksum = self.checksum(reader).await?;
            if checksum == peer_checksum {
                checksums.insert(name.clone(), checksum);
                reused += size;
            }
        }

        tracing::info!(to = %message.to, files = sizes.len(), bytes, reused, "sending database snapshot as table files");
        for (name, size) in &sizes {
            if checksums.contains_key(name) {
                continue;
            }
            let reader = Reader::open(self.transport, dir.join(name), *size).await?;
            let checksum = self.send_file(name, reader).await?;
            checksums.insert(name.clone(), checksum);
        }

        let mut finish = BytesMut::new();
        put_framed(&raftpb::Message::from(message), &mut finish);
        finish.extend_from_slice(&serde_json::to_vec(&checksums)?);
        self.post("finish", finish.freeze(), timeout).await?;
        Ok(())
    }

    async fn checksum(&mut self, mut reader: Reader<E>) -> io::Result<u128> {
        while reader.offset < reader.size {
            let started = self.transport.env.elapsed();
            let buffer = std::mem::take(&mut self.spare);
            (reader, self.spare) = reader.read_chunk(self.transport, COMPARE_BYTES, buffer).await?;
            self.pause(self.transport.env.elapsed() - started).await;
        }
        Ok(reader.hasher.digest128())
    }

    /// Sends the table file `name` to the peer in paced chunks, and returns the file's checksum.
    async fn send_file(&mut self, name: &str, reader: Reader<E>) -> io::Result<u128> {
        let (mut reader, mut chunk) =
            reader.read_chunk(self.transport, self.pace.chunk_bytes(), Bytes::new()).await?;
        while !chunk.is_empty() {
            let started = self.transport.env.elapsed();
            let length = chunk.len();
            let path = format!("piece/{name}/{}", reader.offset - length as u64);
            let buffer = std::mem::take(&mut self.spare);
            let reading = reader.read_chunk(self.transport, self.pace.chunk_bytes(), buffer);
            let posting = self.post(&path, chunk.clone(), RESPONSE_TIMEOUT);
            let (next, posted) = join(reading, posting).await;
            posted?;
            self.spare = chunk;
            (reader, chunk) = next?;

            self.transport.env.count(&self.peer.env_state, Count::Sent(length as u64));
            let took = self.transport.env.elapsed() - started;
            self.pace.record_chunk(length, took);
            self.pause(took).await;
        }
        Ok(reader.hasher.digest128())
    }

    async fn pause(&mut self, took: Duration) {
        let pause = pace::pause_after(took, self.files.load.load(Relaxed));
        if !pause.is_zero() {
            self.transport.env.sleep(pause).await;
        }
    }

    /// Posts `body` to `path` under `/kontiki/snapshot/` on the peer, and returns the body of a successful response.
    /// After a 404 or 422, the peer's next snapshot is sent as backend rows.
    async fn post(&mut self, path: &str, body: Bytes, timeout: Duration) -> io::Result<Bytes> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.transport.connect(&self.url).await?,
        };
        let mut headers = self.transport.own_headers();
        if let Ok(to) = HeaderValue::from_str(&self.peer.id.to_string()) {
            headers.insert(headers::TO, to);
        }
        let content_type = Some("application/octet-stream");
        let request = headers::build_request(
            Method::POST,
            &format!("{PATH}{path}"),
            headers,
            content_type,
            Body::Whole(body),
        );
        let response = within(&self.transport.env, timeout, connection.send(request)).await??;

        let status = response.status();
        if !status.is_success() {
            if matches!(status, StatusCode::NOT_FOUND | StatusCode::UNPROCESSABLE_ENTITY) {
                lock(&self.files.refusing_peers).insert(self.peer.id);
            }
            let text = self.transport.body_text(response.into_body()).await;
            return Err(status_error(status, &text));
        }
        let parts = self.transport.read_parts(response.into_body()).await.map_err(io::Error::other)?;
        self.connection = Some(connection);
        Ok(parts.concat().into())
    }
}

/// Reads a table file sequentially and computes its checksum. The reads run on threads that may block.
struct Reader<E: Environment> {
    file: <E::Disk as Disk>::File,
    size: u64,
    offset: u64,
    hasher: Box<Xxh3>,
}

impl<E: Environment> Reader<E> {
    async fn open(transport: &Transport<E>, path: PathBuf, size: u64) -> io::Result<Self> {
        let disk = transport.env.disk();
        let file = transport.run_blocking(async move { disk.open(&path, OpenMode::Read) }).await?;
        Ok(Self { file, size, offset: 0, hasher: Box::new(Xxh3::new()) })
    }

    /// Reads the file's next chunk, of at most `bytes_max` bytes, reusing the buffer `spare` if it is not shared.
    /// Returns the reader and the chunk, which is empty at the end of the file.
    async fn read_chunk(
        mut self,
        transport: &Transport<E>,
        bytes_max: usize,
        spare: Bytes,
    ) -> io::Result<(Self, Bytes)> {
        let read = async move {
            let mut chunk = spare.try_into_mut().unwrap_or_default();
            let len = (self.size - self.offset).min(bytes_max as u64) as usize;
            chunk.resize(len, 0);
            if self.file.read_at(self.offset, &mut chunk)? < chunk.len() {
                return Err(io::Error::other("a file of the snapshot has shrunk"));
            }
            self.hasher.update(&chunk);
            self.offset += chunk.len() as u64;
            Ok((self, chunk.freeze()))
        };
        transport.run_blocking(read).await
    }
}
