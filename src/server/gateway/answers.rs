//! Reads the messages of a gRPC response as JSON: a small one at once, a large one as its client takes it.

use axum::body::Body;
use bytes::{Buf as _, Bytes};
use http_body_util::BodyExt as _;
use hyper::HeaderMap;
use tokio::{sync::Semaphore, task::spawn_blocking};
use tonic::{Code, Status};

use super::{json::Json, messages::Deadline, transcode::Transcoder};
use crate::{error::Refusal, server::api::Permit};

/// A larger message is never held as a whole, and each piece of it has this size at most.
const PIECE_BYTES: usize = 32 << 10;

/// Limits the threads that turn pieces into JSON.
static TRANSCODING: Semaphore = Semaphore::const_new(4);

/// The JSON of a message.
pub(super) enum Text {
    Whole(String),
    /// [`Answers::piece`] returns it.
    InPieces,
}

/// The response of the services: messages, then a status.
pub(super) struct Answers {
    body: Body,
    json: Json,
    deadline: Deadline,
    /// What is left of the last frame.
    data: Bytes,
    /// The large message that is being read, and how many of its bytes are left.
    large: Option<(Transcoder, usize)>,
    status: Option<Status>,
}

fn malformed() -> Status {
    Status::internal("failed to marshal response to JSON: the message is incomplete or malformed")
}

impl Answers {
    /// If there is no message, the status is in `headers`.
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

    /// Begins the next message; None at the end if the call succeeded.
    pub async fn next(&mut self) -> Result<Option<Text>, Status> {
        let Some(prefix) = self.deadline.keep(self.exactly(5)).await?? else { return Ok(None) };
        let bytes = (&prefix[1..]).get_u32() as usize;
        if bytes > PIECE_BYTES && Transcoder::supports(&self.json.0) {
            self.large = Some((Transcoder::new(self.json.0.clone(), bytes), bytes));
            return Ok(Some(Text::InPieces));
        }
        let message = self.exactly(bytes).await?.ok_or_else(malformed)?;
        self.json.encode(message.into()).map(|text| Some(Text::Whole(text)))
    }

    /// The next piece of a large message's JSON, which holds the memory of the bytes that it was made from.
    pub async fn piece(&mut self) -> Result<Option<Bytes>, Status> {
        let Some((mut transcoder, left)) = self.large.take() else { return Ok(None) };
        let source = self.up_to(left.min(PIECE_BYTES)).await?.ok_or_else(malformed)?;
        let turn = TRANSCODING.acquire().await;
        let transcode = move || {
            let _turn = turn;
            (transcoder.push(&source), transcoder, source)
        };
        let (text, transcoder, source) = spawn_blocking(transcode).await.map_err(|_| Refusal::Stopped)?;
        match left - source.len() {
            0 if !transcoder.is_done() => return Err(malformed()),
            0 => {}
            left => self.large = Some((transcoder, left)),
        }
        Ok(Some(Permit::tie(source, text)))
    }

    async fn exactly(&mut self, bytes: usize) -> Result<Option<Vec<u8>>, Status> {
        let mut all = Vec::new();
        while all.len() < bytes {
            let Some(more) = self.up_to(bytes - all.len()).await? else { return Ok(None) };
            all.extend_from_slice(&more);
        }
        Ok(Some(all))
    }

    async fn up_to(&mut self, bytes_max: usize) -> Result<Option<Bytes>, Status> {
        while self.data.is_empty() {
            let Some(frame) = self.body.frame().await else {
                return self.status.take().filter(|status| status.code() != Code::Ok).map_or(Ok(None), Err);
            };
            match frame.map_err(|error| Status::unavailable(error.to_string()))?.into_data() {
                Ok(data) => self.data = data,
                Err(frame) => self.status = frame.trailers_ref().and_then(Status::from_header_map),
            }
        }
        Ok(Some(self.data.split_to(bytes_max.min(self.data.len()))))
    }
}
