//! Reads the messages of a gRPC response and converts them to JSON for the gateway. A small message is converted in one
//! step, and a large one in chunks, as the client reads it.

use axum::body::Body;
use bytes::{Buf as _, Bytes};
use http_body_util::BodyExt as _;
use hyper::HeaderMap;
use tokio::{sync::Semaphore, task::spawn_blocking};
use tonic::{Code, Status};

use super::{json::Json, messages::Deadline, transcode::Transcoder};
use crate::{error::Refusal, server::api::Permit};

/// The chunk size, in bytes, for converting a response message to JSON. A larger message is converted chunk by chunk,
/// without being held whole.
const CHUNK_BYTES: usize = 32 << 10;

/// Limits how many blocking threads convert response chunks to JSON at the same time.
static TRANSCODING: Semaphore = Semaphore::const_new(4);

/// The JSON form of one response message: either the complete text, or a marker that it follows in chunks.
pub(super) enum Text {
    Whole(String),
    /// The message is large. Its JSON must be fetched in chunks with [`ResponseReader::chunk`].
    Chunked,
}

/// A reader for a gRPC response that yields each message as JSON, and then the final status.
pub(super) struct ResponseReader {
    body: Body,
    json: Json,
    deadline: Deadline,
    /// The unread bytes of the most recent body frame.
    data: Bytes,
    /// The converter for the large message that is being read, and the number of that message's bytes that are still
    /// unread.
    large: Option<(Transcoder, usize)>,
    status: Option<Status>,
}

fn malformed() -> Status {
    Status::internal("failed to marshal response to JSON: the message is incomplete or malformed")
}

impl ResponseReader {
    /// Creates a reader for a gRPC response. `headers` are needed because a response without messages carries its
    /// status there.
    pub fn new(headers: &HeaderMap, body: Body, json: Json, deadline: Deadline) -> Self {
        Self {
            body,
            json,
            deadline,
            data: Bytes::new(),
            large: None,
            status: Status::from_header_map(headers),
        }
    }

    /// Starts reading the next response message. Returns `None` at the end of a successful call, and the error status
    /// of a failed one.
    pub async fn next(&mut self) -> Result<Option<Text>, Status> {
        // A gRPC message begins with a byte of flags, and its length in four bytes.
        let Some(prefix) = self.deadline.enforce(self.read_exact(5)).await?? else { return Ok(None) };
        let bytes = (&prefix[1..]).get_u32() as usize;
        if bytes > CHUNK_BYTES && Transcoder::supports(&self.json.0) {
            self.large = Some((Transcoder::new(self.json.0.clone(), bytes), bytes));
            return Ok(Some(Text::Chunked));
        }
        let message = self.read_exact(bytes).await?.ok_or_else(malformed)?;
        let text = self.json.encode(message.into())?;
        Ok(Some(Text::Whole(text)))
    }

    /// Returns the next chunk of the current large message's JSON, or `None` once the message is complete. The chunk
    /// keeps its source bytes alive, and with them their memory reservation.
    pub async fn chunk(&mut self) -> Result<Option<Bytes>, Status> {
        let Some((mut transcoder, remaining)) = self.large.take() else { return Ok(None) };
        let source = self.read_up_to(remaining.min(CHUNK_BYTES)).await?.ok_or_else(malformed)?;

        let permit = TRANSCODING.acquire().await;
        let transcode = move || {
            // The thread holds the permit, because it keeps running if this future is dropped.
            let _permit = permit;
            let text = transcoder.push(&source);
            (text, transcoder, source)
        };
        let (text, transcoder, source) = spawn_blocking(transcode).await.map_err(|_| Refusal::Stopped)?;

        let remaining = remaining - source.len();
        if remaining > 0 {
            self.large = Some((transcoder, remaining));
        } else if !transcoder.is_done() {
            return Err(malformed());
        }
        Ok(Some(Permit::tie(source, text)))
    }

    /// Reads the next `bytes` of the body. Returns `None` if the call ends successfully before that.
    async fn read_exact(&mut self, bytes: usize) -> Result<Option<Vec<u8>>, Status> {
        let mut all = Vec::new();
        while all.len() < bytes {
            let Some(more) = self.read_up_to(bytes - all.len()).await? else { return Ok(None) };
            all.extend_from_slice(&more);
        }
        Ok(Some(all))
    }

    /// Reads at most `bytes_max` of the body. At its end, returns `None`, or the error status of a failed call.
    async fn read_up_to(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        while self.data.is_empty() {
            let Some(frame) = self.body.frame().await else {
                return match self.status.take() {
                    Some(status) if status.code() != Code::Ok => Err(status),
                    _ => Ok(None),
                };
            };
            let frame = frame.map_err(|error| Status::unavailable(error.to_string()))?;
            match frame.into_data() {
                Ok(data) => self.data = data,
                Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
            }
        }
        Ok(Some(self.data.split_to(bytes_max.min(self.data.len()))))
    }
}
