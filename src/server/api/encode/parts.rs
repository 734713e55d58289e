//! Splits a large response message into parts that can be protobuf-encoded a chunk at a time. Key-values are not copied
//! until their chunk is encoded. `chunks` sends the result as the client reads it.

use std::{collections::VecDeque, vec};

use bytes::Bytes;
use prost::{
    Message,
    encoding::{WireType, encode_key, encode_varint, encoded_len_varint, message},
};

use crate::{
    error::Refusal,
    mvcc::RowLocators,
    server::api::budget::{DeferredValues, Source},
    watch::PLACEHOLDERS_BYTES,
    wire::{
        RawKeyValue,
        etcdserverpb::{self as pb, response_op::Response},
        mvccpb::Event,
        v3electionpb::LeaderResponse,
    },
};

/// The protobuf field number of `events` in a `WatchResponse`.
const EVENTS: u8 = 11;

/// One section of a response message that has yet to be sent. The `u8` in a variant is the protobuf field number of its
/// repeated key-values.
enum Part {
    Encoded(Bytes),
    KeyValues(u8, vec::IntoIter<RawKeyValue>),
    Events(vec::IntoIter<Event>),
    Unread(u8, DeferredValues),
    /// Watch events, some of which hold a placeholder for a previous key-value that must still be read from the
    /// backend.
    Placeholders(vec::IntoIter<Event>),
}

#[derive(Default)]
pub(crate) struct Parts {
    parts: VecDeque<Part>,
    /// The encoded length of the whole message, in bytes, including values that have not been read yet.
    pub(super) bytes: usize,
    /// Used while the message is being split: the deferred values of the operations not yet visited. `operations`
    /// counts those already visited.
    deferred: VecDeque<DeferredValues>,
    operations: usize,
}

impl Parts {
    pub(super) fn of(message: impl Split, deferred: Vec<DeferredValues>) -> Self {
        let mut parts = Self { deferred: deferred.into(), ..Self::default() };
        message.split(&mut parts);
        assert!(parts.deferred.is_empty(), "a response has no operation for its unread key-values");
        parts
    }

    pub(super) fn is_empty(&self) -> bool {
        self.parts.is_empty()
    }

    pub(super) fn has_unread(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Unread(..)))
    }

    pub(super) fn prepend(&mut self, bytes: Bytes) {
        self.bytes += bytes.len();
        self.parts.push_front(Part::Encoded(bytes));
    }

    /// If the next part consists of deferred values, removes it and returns its protobuf field number and the values to
    /// read.
    pub(super) fn take_unread(&mut self) -> Option<(u8, DeferredValues)> {
        let part = self.parts.pop_front_if(|part| matches!(part, Part::Unread(..)))?;
        let Part::Unread(number, deferred) = part else { return None };
        Some((number, deferred))
    }

    /// If the next part has watch events with placeholders, reads the real key-values for a first batch of those events
    /// from `source`. Otherwise does nothing.
    pub(super) async fn replace_placeholders(&mut self, source: &dyn Source) -> Result<(), Refusal> {
        let Some(Part::Placeholders(rest)) = self.parts.front_mut() else { return Ok(()) };
        let mut events = Vec::new();
        let mut bytes = 0;
        while bytes < PLACEHOLDERS_BYTES
            && let Some(event) = rest.next()
        {
            bytes += unread_bytes(&event).unwrap_or(0);
            events.push(event);
        }
        if rest.len() == 0 {
            self.parts.pop_front();
        }

        let locators = RowLocators::of_placeholders(
            events.iter().filter_map(|event| Some(&event.prev_kv.as_ref()?.0[..])),
        );
        let (_, fields) = source.read(locators, 1, usize::MAX).await?;

        let incomplete_events = events.iter_mut().filter(|event| unread_bytes(event).is_some());
        for (event, kv) in incomplete_events.zip(RowLocators::key_values(&fields)) {
            event.prev_kv = Some(RawKeyValue(kv.0));
        }
        self.parts.push_front(Part::Events(events.into_iter()));
        Ok(())
    }

    /// Encodes and returns up to `bytes_max` more bytes of the message. Stops early at a part that must first be read
    /// from the backend.
    pub(super) fn encode(&mut self, bytes_max: usize) -> Vec<u8> {
        let mut out = Vec::with_capacity(bytes_max);
        while out.len() < bytes_max {
            let (overflow, is_done) = match self.parts.front_mut() {
                None | Some(Part::Unread(..) | Part::Placeholders(_)) => break,
                Some(Part::Encoded(bytes)) => {
                    let length = bytes.len().min(bytes_max - out.len());
                    out.extend_from_slice(&bytes.split_to(length));
                    (None, bytes.is_empty())
                }
                Some(Part::KeyValues(number, kvs)) => {
                    let overflow = fill(&mut out, bytes_max, *number, kvs);
                    (overflow, kvs.len() == 0)
                }
                Some(Part::Events(events)) => {
                    let overflow = fill(&mut out, bytes_max, EVENTS, events);
                    (overflow, events.len() == 0)
                }
            };
            if is_done {
                self.parts.pop_front();
            }

            // The key-value or event that did not fit is encoded next, in parts.
            if let Some(overflow) = overflow {
                for part in overflow.parts.into_iter().rev() {
                    self.parts.push_front(part);
                }
            }
        }
        out.shrink_to_fit();
        out
    }

    fn push(&mut self, bytes: usize, part: Part) {
        self.bytes += bytes;
        if bytes > 0 {
            self.parts.push_back(part);
        }
    }

    fn push_fields(&mut self, message: &impl Message) {
        let bytes = message.encode_to_vec();
        self.push(bytes.len(), Part::Encoded(bytes.into()));
    }

    fn push_nested(&mut self, number: u8, messages: impl IntoIterator<Item: Split>) {
        for message in messages {
            let position = self.parts.len();
            let bytes_before = self.bytes;
            message.split(self);

            // The field's key and length precede the message, but the length is known only now.
            let mut head = Vec::new();
            encode_key(number.into(), WireType::LengthDelimited, &mut head);
            encode_varint((self.bytes - bytes_before) as u64, &mut head);
            self.bytes += head.len();
            self.parts.insert(position, Part::Encoded(head.into()));
        }
    }

    /// Adds the key-values of the response's next operation as the repeated field `number`, followed by that
    /// operation's deferred values, if any.
    fn push_operation(&mut self, number: u8, kvs: Vec<RawKeyValue>) {
        self.push(
            message::encoded_len_repeated(number.into(), &kvs),
            Part::KeyValues(number, kvs.into_iter()),
        );
        if let Some(deferred) = self.deferred.pop_front_if(|next| next.slot == self.operations) {
            self.push(deferred.unread(), Part::Unread(number, deferred));
        }
        self.operations += 1;
    }
}

/// Encodes `messages` into `out` as the repeated field `number`, while `out` stays within `bytes_max`. Returns the
/// first message that does not fit, split into parts.
fn fill(
    out: &mut Vec<u8>,
    bytes_max: usize,
    number: u8,
    messages: &mut impl Iterator<Item: Split>,
) -> Option<Parts> {
    for next in messages {
        if out.len() + message::encoded_len(number.into(), &next) > bytes_max {
            let mut parts = Parts::default();
            parts.push_nested(number, [next]);
            return Some(parts);
        }
        message::encode(number.into(), &next, out);
    }
    None
}

/// A response message that can be split into `Parts`, so that a large one is encoded in chunks. Implementations
/// hard-code the field numbers from `proto/`.
pub(crate) trait Split: Message + Sized + 'static {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&self);
    }
}

impl Split for pb::LeaseTimeToLiveResponse {}

impl Split for pb::LeaseLeasesResponse {}

impl Split for pb::LeaseKeepAliveResponse {}

impl Split for tonic_health::pb::HealthCheckResponse {}

impl Split for pb::SnapshotResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { blob: Bytes::new(), ..self });
        parts.push_nested(3, [RawKeyValue(self.blob)]);
    }
}

impl Split for RawKeyValue {
    fn split(self, parts: &mut Parts) {
        parts.push(self.0.len(), Part::Encoded(self.0));
    }
}

impl Split for pb::RangeResponse {
    fn split(self, parts: &mut Parts) {
        let Self { header, kvs, more, count } = self;
        parts.push_fields(&Self { header, ..Self::default() });
        parts.push_operation(2, kvs);
        parts.push_fields(&Self { more, count, ..Self::default() });
    }
}

impl Split for pb::RangeStreamResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_nested(1, self.range_response);
    }
}

impl Split for pb::PutResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { prev_kv: None, ..self });
        parts.push_operation(2, Vec::from_iter(self.prev_kv));
    }
}

impl Split for pb::DeleteRangeResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { prev_kvs: Vec::new(), ..self });
        parts.push_operation(3, self.prev_kvs);
    }
}

impl Split for pb::TxnResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { responses: Vec::new(), ..self });
        parts.push_nested(3, self.responses);
    }
}

impl Split for pb::ResponseOp {
    fn split(self, parts: &mut Parts) {
        match self.response {
            Some(Response::ResponseRange(range)) => parts.push_nested(1, [range]),
            Some(Response::ResponsePut(put)) => parts.push_nested(2, [put]),
            Some(Response::ResponseDeleteRange(delete)) => parts.push_nested(3, [delete]),
            Some(Response::ResponseTxn(txn)) => parts.push_nested(4, [txn]),
            None => {}
        }
    }
}

impl Split for pb::WatchResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { events: Vec::new(), ..self });

        let bytes = self.events.iter().map(sent_bytes).sum();
        let has_placeholders = self.events.iter().any(|event| unread_bytes(event).is_some());
        let events = self.events.into_iter();
        let part = if has_placeholders { Part::Placeholders(events) } else { Part::Events(events) };
        parts.push(bytes, part);
    }
}

/// Returns the length of a watch event as a field of its response, once any placeholder in it has been replaced.
fn sent_bytes(event: &Event) -> usize {
    let mut event_bytes = event.encoded_len();
    if let Some(placeholder) = &event.prev_kv
        && let Some(prev_kv_bytes) = unread_bytes(event)
    {
        event_bytes -= field_bytes(placeholder.0.len());
        event_bytes += field_bytes(prev_kv_bytes);
    }
    field_bytes(event_bytes)
}

/// Returns the encoded length of a protobuf field with a one-byte key and `content_bytes` of content.
fn field_bytes(content_bytes: usize) -> usize {
    1 + encoded_len_varint(content_bytes as u64) + content_bytes
}

/// Returns the encoded length of a watch event's previous key-value, if the event holds only a placeholder for it.
fn unread_bytes(event: &Event) -> Option<usize> {
    RowLocators::placeholder_len(&event.prev_kv.as_ref()?.0)
}

impl Split for Event {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { kv: None, prev_kv: None, ..self });
        parts.push_nested(2, self.kv);
        parts.push_nested(3, self.prev_kv);
    }
}

impl Split for LeaderResponse {
    fn split(self, parts: &mut Parts) {
        parts.push_fields(&Self { kv: None, ..self });
        parts.push_nested(2, self.kv);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(message: &(impl Split + Clone)) {
        for bytes_max in [1, 7, 130, 5_000] {
            let mut parts = Parts::of(message.clone(), Vec::new());
            let chunks: Vec<_> =
                std::iter::from_fn(|| (!parts.is_empty()).then(|| parts.encode(bytes_max))).collect();
            assert!(chunks.iter().all(|chunk| (1..=bytes_max).contains(&chunk.len())));
            assert_eq!((parts.bytes, chunks.concat()), (message.encoded_len(), message.encode_to_vec()));
        }
    }

    #[test]
    fn chunked_encoding_matches_whole_message_encoding() {
        let kvs: Vec<_> =
            [3, 0, 127, 128, 900].map(|bytes| RawKeyValue(vec![bytes as u8; bytes].into())).into();
        let header = Some(pb::ResponseHeader { revision: 7, ..Default::default() });
        let kv = kvs.last().cloned();
        let range = pb::RangeResponse { header, kvs: kvs.clone(), more: true, count: 9 };
        let txn = |all: Vec<Response>| {
            let responses = all.into_iter().map(|one| pb::ResponseOp { response: Some(one) }).collect();
            pb::TxnResponse { header, succeeded: true, responses }
        };
        let delete =
            Response::ResponseDeleteRange(pb::DeleteRangeResponse { header, deleted: 5, prev_kvs: kvs });
        let put = Response::ResponsePut(pb::PutResponse { header, prev_kv: kv.clone() });
        check(&txn(vec![
            delete,
            Response::ResponseTxn(txn(vec![put])),
            Response::ResponseRange(range.clone()),
        ]));
        check(&pb::RangeStreamResponse { range_response: Some(range) });
        let events = vec![Event { r#type: 1, kv: kv.clone(), prev_kv: kv.clone() }; 3];
        check(&pb::WatchResponse { header, watch_id: 4, fragment: true, events, ..Default::default() });
        check(&LeaderResponse { header, kv });
        check(&pb::SnapshotResponse {
            header,
            remaining_bytes: 9,
            blob: vec![7; 900].into(),
            ..Default::default()
        });
    }
}
