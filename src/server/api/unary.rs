//! The messages of the most frequent calls, without tonic's buffers: a request is decoded where it was received, and a
//! large range is encoded in chunks, as the client takes them.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use hyper::{
    HeaderMap,
    body::Frame,
    header::{CONTENT_TYPE, HeaderValue},
};
use prost::{Message, encoding::message};
use tonic::{Response, Status, body::Body, codegen::http};

use super::{meter::PREFIX_BYTES, observe::notes};
use crate::wire::{RawKeyValue, etcdserverpb as pb, nested::decode_txn};

/// The size of a chunk, besides its last key-value.
const CHUNK_BYTES: usize = 60 << 10;

/// The number of the field `kvs` in a `RangeResponse`.
const KVS: u32 = 2;

/// The message of a request.
pub(super) trait Asked: Message + Default + 'static {
    fn from_bytes(bytes: Bytes) -> Option<Self> {
        Self::decode(bytes).ok()
    }
}

impl Asked for pb::RangeRequest {}

impl Asked for pb::PutRequest {}

impl Asked for pb::TxnRequest {
    fn from_bytes(bytes: Bytes) -> Option<Self> {
        decode_txn(bytes).ok()
    }
}

/// The message of a response.
pub(super) trait Answered: Message + 'static {
    /// Takes out the key-values, and the encoded fields that follow them.
    fn split_off(&mut self) -> Option<(Vec<RawKeyValue>, Vec<u8>)> {
        None
    }
}

impl Answered for pb::PutResponse {}

impl Answered for pb::TxnResponse {}

impl Answered for pb::RangeResponse {
    fn split_off(&mut self) -> Option<(Vec<RawKeyValue>, Vec<u8>)> {
        let Self { header, kvs, more, count } = std::mem::take(self);
        self.header = header;
        Some((kvs, Self { more, count, ..Self::default() }.encode_to_vec()))
    }
}

/// Decodes a body that is one uncompressed message. None for anything else: tonic knows what to say to that.
pub(super) fn decode<Q: Asked>(mut body: Bytes, bytes_max: usize) -> Option<Q> {
    let (compressed, length) = (body.try_get_u8().ok()?, body.try_get_u32().ok()? as usize);
    (compressed == 0 && length == body.len() && length <= bytes_max).then(|| Q::from_bytes(body))?
}

/// Among the extensions of a response whose body is encoded in chunks.
#[derive(Clone, Copy)]
pub(super) struct Chunked;

/// The response with its message and the status OK.
pub(super) fn encode<A: Answered>(response: Response<A>) -> Result<http::Response<Body>, Status> {
    let (metadata, mut message, mut extensions) = response.into_parts();
    let bytes = message.encoded_len();
    let too_large = |_| Status::resource_exhausted(format!("grpc: message too large ({bytes} bytes)"));
    let length = u32::try_from(bytes).map_err(too_large)?;
    notes::sent(PREFIX_BYTES + bytes);
    let rest = (bytes > CHUNK_BYTES).then(|| message.split_off()).flatten();
    if rest.is_some() {
        extensions.insert(Chunked);
    }
    let (kvs, tail) = rest.unwrap_or_default();
    let body = Encoding { head: Some((length, message)), kvs: kvs.into_iter(), tail, ended: false };
    let mut response = http::Response::new(Body::new(body));
    *response.headers_mut() = metadata.into_headers();
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    *response.extensions_mut() = extensions;
    Ok(response)
}

/// What is left to send: the message's length with its first fields, key-values, the last fields, and the trailers.
struct Encoding<A> {
    head: Option<(u32, A)>,
    kvs: std::vec::IntoIter<RawKeyValue>,
    tail: Vec<u8>,
    ended: bool,
}

impl<A> Unpin for Encoding<A> {}

impl<A: Message> Encoding<A> {
    fn next_chunk(&mut self) -> Option<Bytes> {
        if let Some((length, message)) = self.head.take() {
            let whole = self.kvs.len() == 0;
            let mut chunk = BytesMut::with_capacity(PREFIX_BYTES + if whole { length as usize } else { 64 });
            chunk.put_u8(0);
            chunk.put_u32(length);
            message.encode_raw(&mut chunk);
            return Some(chunk.freeze());
        }
        let (mut count, mut bytes) = (0, self.tail.len());
        for kv in self.kvs.as_slice() {
            (count, bytes) = (count + 1, bytes + message::encoded_len(KVS, kv));
            if bytes >= CHUNK_BYTES {
                break;
            }
        }
        if count == 0 {
            return None;
        }
        let mut chunk = Vec::with_capacity(bytes);
        self.kvs.by_ref().take(count).for_each(|kv| message::encode(KVS, &kv, &mut chunk));
        if self.kvs.len() == 0 {
            chunk.append(&mut self.tail);
        }
        Some(chunk.into())
    }
}

impl<A: Message> hyper::body::Body for Encoding<A> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        _: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = self.next_chunk().map(Frame::data).or_else(|| {
            let ok = || HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
            (!std::mem::replace(&mut self.ended, true)).then(|| Frame::trailers(ok()))
        });
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        self.ended
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;

    fn framed(message: &impl Message) -> Vec<u8> {
        [&[0][..], &(message.encoded_len() as u32).to_be_bytes(), &message.encode_to_vec()].concat()
    }

    #[test]
    fn the_chunks_of_a_range_are_its_message() {
        for (keys, bytes) in [(0, 0), (1, 10), (1, 200_000), (3, 70_000), (5_000, 100), (15, 4_093)] {
            let kvs = (0..keys).map(|n| RawKeyValue(vec![n as u8; bytes].into())).collect();
            let header = Some(pb::ResponseHeader { revision: 7, ..Default::default() });
            let message = pb::RangeResponse { header, kvs, more: true, count: 9_000 };
            let mut body = encode(Response::new(message.clone())).expect("it is small").into_body();
            let mut frames: Vec<_> = std::iter::from_fn(|| body.frame().now_or_never()??.ok()).collect();
            let trailers = frames.pop().and_then(|last| last.into_trailers().ok()).expect("trailers end it");
            let chunks: Vec<_> = frames.into_iter().filter_map(|frame| frame.into_data().ok()).collect();
            assert!(chunks.iter().all(|chunk| chunk.len() < CHUNK_BYTES + bytes + 16), "{keys} keys");
            assert!(chunks.concat() == framed(&message), "{keys} keys");
            assert_eq!(trailers["grpc-status"], "0");
        }
    }

    #[test]
    fn unusual_requests_are_left_to_tonic() {
        let put = pb::PutRequest { key: "k".into(), ..Default::default() };
        let usual = framed(&put);
        assert_eq!(decode(usual.clone().into(), 3), Some(put));
        let (compressed, malformed) = ([&[1], &usual[1..]].concat(), vec![0, 0, 0, 0, 1, 0xff]);
        for (body, bytes_max) in [
            (usual.repeat(2), 99),
            (usual[..7].to_vec(), 99),
            (vec![0], 99),
            (compressed, 99),
            (malformed, 99),
            (usual, 2),
        ] {
            assert_eq!(decode::<pb::PutRequest>(body.into(), bytes_max), None);
        }
    }
}
