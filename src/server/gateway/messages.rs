//! Reads the JSON objects in a gateway request's body, and converts each to a framed gRPC message, within the size and
//! memory limits. It also handles the `Grpc-Timeout` header.

use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use http_body_util::BodyExt;
use hyper::{HeaderMap, body::Body as _};
use prost_reflect::MessageDescriptor;
use serde_json::{Deserializer, Value};
use tokio::time::Instant;
use tonic::Status;

use super::{json::Json, operations, syntax};
use crate::{
    error::Refusal,
    server::{
        api::{Permit, Upload},
        limits::Limit,
    },
    wire::grpc::framed,
};

/// While fewer than this many bytes of a JSON request are buffered, it is parsed again after every frame, so that a
/// syntax error is reported immediately.
const SMALL_BYTES: usize = 4 << 10;

/// An upper estimate of the memory, in bytes, that one JSON value needs while it is parsed and converted.
const VALUE_BYTES: usize = 1 << 10;

/// A reader for the body of a gateway request, which converts each JSON object to a gRPC message as it arrives.
pub(super) struct RequestReader {
    body: Body,
    json: Json,
    bytes_max: usize,
    buffer: BytesMut,
    has_ended: bool,
    upload: Upload,
    /// The memory permit for the most recently returned request message.
    pub memory: Option<Permit>,
    nesting: Nesting,
    /// The limit on a transaction's operations, set only if the request is a `Txn`. A large request that exceeds it is
    /// rejected before it is parsed.
    pub txn_ops_max: Option<usize>,
}

/// Tracks the nesting depth of incoming JSON to find where a top-level object may end, so that a large object is not
/// parsed again after every frame.
#[derive(Default)]
struct Nesting {
    depth: usize,
    in_string: bool,
    escaped: bool,
    /// The approximate number of JSON values seen so far in the current message. `values_max` is the highest count of
    /// any message in the request.
    values: usize,
    values_max: usize,
}

impl Nesting {
    /// Scans the next bytes of JSON, and returns whether a top-level value may have ended in `data`.
    fn scan(&mut self, data: &[u8]) -> bool {
        let mut may_have_ended = false;
        for byte in data {
            let is_escaped = std::mem::take(&mut self.escaped);
            match (is_escaped, self.in_string, byte) {
                (false, true, b'\\') => self.escaped = true,
                (false, _, b'"') => self.in_string = !self.in_string,
                (_, false, b'{' | b'[') => {
                    self.values = if self.depth == 0 { 0 } else { self.values + 1 };
                    self.depth += 1;
                }
                (_, false, b',') => self.values += 1,
                (_, false, b'}' | b']') => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
            self.values_max = self.values_max.max(self.values);
            if self.depth == 0 && !self.in_string && !byte.is_ascii_whitespace() {
                may_have_ended = true;
            }
        }
        may_have_ended
    }
}

impl RequestReader {
    pub fn new(body: Body, input: MessageDescriptor, bytes_max: usize, upload: Upload) -> Self {
        Self {
            body,
            json: Json(input),
            bytes_max,
            buffer: BytesMut::new(),
            has_ended: false,
            upload,
            memory: None,
            txn_ops_max: None,
            nesting: Nesting::default(),
        }
    }

    /// Reads the next JSON object, and returns it as a length-prefixed gRPC message. Returns `None` at the end of the
    /// body.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        self.memory = None;
        loop {
            if self.buffer.len() > 16 * SMALL_BYTES
                && let Some(ops_max) = self.txn_ops_max
                && let Some(ops) = operations::txn_ops_needed(&self.buffer)
                && ops > ops_max
            {
                return Err(Refusal::TooManyOps.into());
            }
            if self.nesting.values_max * VALUE_BYTES > self.upload.budget_bytes() {
                Limit::Memory.record_reached();
                return Err(Refusal::RequestTooLarge.into());
            }

            let mut values = Deserializer::from_slice(&self.buffer).into_iter::<Value>();
            match values.next() {
                Some(Ok(value)) => {
                    let parsed_bytes = values.byte_offset();
                    self.buffer.advance(parsed_bytes);
                    if parsed_bytes >= self.buffer.len() {
                        // Copying the rest frees the allocation, which `advance` alone keeps.
                        self.buffer = self.buffer[..].into();
                    }
                    self.memory = self.upload.finish();
                    let message = self.json.decode(value)?;
                    return Ok(Some(framed(&message)));
                }
                Some(Err(error)) if !error.is_eof() || self.has_ended => {
                    let text = syntax::error_text(&self.buffer).unwrap_or_else(|| error.to_string());
                    return Err(Status::invalid_argument(text));
                }
                None if self.has_ended => return Ok(None),
                Some(Err(_)) | None => loop {
                    let is_worth_parsing = self.read_frame().await?;
                    if is_worth_parsing {
                        break;
                    }
                },
            }
        }
    }

    /// Reads one body frame into the buffer. Returns whether it is worth trying to parse the buffer.
    async fn read_frame(&mut self) -> Result<bool, Status> {
        let before = self.buffer.len();
        let expected_bytes = match self.body.size_hint().upper() {
            Some(rest) => before.saturating_add(rest as usize),
            None => usize::MAX,
        };
        self.upload.admit(before, expected_bytes.min(self.bytes_max)).await?;

        match self.body.frame().await {
            Some(Ok(frame)) => {
                if let Some(data) = frame.data_ref() {
                    self.buffer.extend_from_slice(data);
                }
            }
            Some(Err(error)) => return Err(Status::invalid_argument(error.to_string())),
            None => self.has_ended = true,
        }
        if self.buffer.len() > self.bytes_max {
            return Err(Status::resource_exhausted("etcdserver: request is too large"));
        }
        self.upload.advance(self.buffer.len() - before);

        let may_be_complete = self.nesting.scan(&self.buffer[before..]);
        Ok(may_be_complete || self.has_ended || before < SMALL_BYTES)
    }
}

/// The deadline of a gateway request, from its `Grpc-Timeout` header. `None` means no deadline.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Deadline(Option<Instant>);

impl Deadline {
    /// Computes the deadline from a request's `Grpc-Timeout` header. Fails if the header is malformed.
    pub fn of(headers: &HeaderMap) -> Result<Self, Status> {
        let Some(text) = headers.get("grpc-timeout") else { return Ok(Self::default()) };
        let text = String::from_utf8_lossy(text.as_bytes());
        let timeout = crate::wire::grpc::parse_timeout(&text)
            .ok_or_else(|| Status::invalid_argument(format!("invalid grpc-timeout: {text}")))?;
        Ok(Self(Some(Instant::now() + timeout)))
    }

    /// Awaits `work`, and fails with `DeadlineExceeded` if the deadline passes first.
    pub async fn enforce<T>(self, work: impl Future<Output = T>) -> Result<T, Status> {
        let Some(deadline) = self.0 else { return Ok(work.await) };
        tokio::time::timeout_at(deadline, work)
            .await
            .map_err(|_| Status::deadline_exceeded("context deadline exceeded"))
    }
}
