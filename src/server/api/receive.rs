//! Reads and decodes gRPC request messages for the adapters in `call`, and reserves the extra memory that decompression
//! and decoding need. It also decodes the bodies of gRPC responses.

use bytes::{Buf as _, Bytes};
use futures_util::{StreamExt as _, stream::BoxStream};
use http_body_util::{BodyExt as _, Full};
use prost::Message;
use tonic::{Status, body::Body};
use tonic_codec::codec::{Codec as _, CompressionEncoding, Streaming};

use super::{
    budget::{Permit, UNCOUNTED_BYTES_MAX},
    client::Client,
    meter::Metered,
};
use crate::{
    error::Refusal,
    protobuf::{Field, take_field},
    server::{limits::Limit, settings::Limits},
    wire::{
        codec::{Codec, Raw, txn_status},
        etcdserverpb as pb,
        grpc::{PREFIX_BYTES, unframed},
        nested::{TxnError, decode_txn},
    },
};

/// A stream of gRPC request or response messages. An error is always the last item.
pub(crate) type Messages<T> = BoxStream<'static, Result<T, Status>>;

/// A message type that can be decoded as the single request of a unary or server-streaming call.
pub(super) trait RequestMessage: Sized + Send {
    fn from_bytes(bytes: Bytes) -> Result<Self, Status>;

    /// Estimates how many more bytes of memory the decoded message needs than its encoding `bytes`. Returns an error if
    /// decoding would use much memory for a message that `limits` rejects anyway.
    fn expansion(bytes: &[u8], limits: &Limits) -> Result<usize, Refusal>;
}

impl<T: Message + Default> RequestMessage for T {
    fn from_bytes(bytes: Bytes) -> Result<Self, Status> {
        Self::decode(bytes).map_err(|error| Status::internal(error.to_string()))
    }

    fn expansion(_: &[u8], _: &Limits) -> Result<usize, Refusal> {
        Ok(0)
    }
}

/// A `TxnRequest` with custom decoding. A transaction may be nested more deeply than the generated code can decode, and
/// takes far more memory decoded than on the wire.
pub(super) struct Transaction(pub pb::TxnRequest);

impl RequestMessage for Transaction {
    fn from_bytes(bytes: Bytes) -> Result<Self, Status> {
        let decoded = decode_txn(bytes);
        if matches!(decoded, Err(TxnError::TooDeep)) {
            Limit::Nesting.record_reached();
        }
        decoded.map(Self).map_err(txn_status)
    }

    /// Estimates a transaction's decoded size by counting its operations, each of which may take as little as two bytes
    /// on the wire. Only a transaction with many operations is rejected here; a small one is left to the handler, which
    /// runs the checks in etcd's order.
    fn expansion(bytes: &[u8], limits: &Limits) -> Result<usize, Refusal> {
        const OPERATION_BYTES: usize = 400;
        const SMALL_OPERATIONS_MAX: usize = 1_024;

        let mut operations = 0;
        let mut next = Some((bytes, limits.txn_ops_max));
        let mut nested = Vec::new();
        let mut has_too_many = false;
        let mut is_nested = false;
        while let Some((txn, ops_max)) = next {
            let first_nested = nested.len();
            let lengths = list_lengths(txn, |inner| nested.push((inner, ops_max)));
            let longest = lengths.into_iter().max().unwrap_or(0);

            // As in `mvcc::check_txn`, a nested transaction's limit is its parent's limit minus the parent's longest
            // list.
            for (_, nested_ops_max) in &mut nested[first_nested..] {
                *nested_ops_max = ops_max.saturating_sub(longest);
            }

            operations += lengths.iter().sum::<usize>();
            has_too_many |= longest > ops_max;
            next = nested.pop();
            is_nested |= next.is_some();
        }

        if operations > SMALL_OPERATIONS_MAX {
            if has_too_many {
                return Err(Refusal::TooManyOps);
            }
            // A nested transaction goes through the log, even if it only reads.
            if is_nested && bytes.len() > limits.request_bytes_max {
                return Err(Refusal::RequestTooLarge);
            }
        }
        Ok(operations * OPERATION_BYTES)
    }
}

/// Returns the lengths of the lists `compare`, `success` and `failure` in the encoded `TxnRequest` `txn`. Calls
/// `on_nested` with the encoding of each non-empty transaction among their operations.
fn list_lengths<'a>(mut txn: &'a [u8], mut on_nested: impl FnMut(&'a [u8])) -> [usize; 3] {
    // The protobuf field numbers in `TxnRequest`, and that of a nested transaction in `RequestOp`.
    const COMPARE: u64 = 1;
    const FAILURE: u64 = 3;
    const REQUEST_TXN: u64 = 4;

    let mut lengths = [0; 3];
    while let Some(field) = take_field(&mut txn) {
        let (list @ COMPARE..=FAILURE, Field::Bytes(mut operation)) = field else { continue };
        lengths[(list - COMPARE) as usize] += 1;
        if list == COMPARE {
            continue;
        }
        while let Some(field) = take_field(&mut operation) {
            if let (REQUEST_TXN, Field::Bytes(inner)) = field
                && !inner.is_empty()
            {
                on_nested(inner);
            }
        }
    }
    lengths
}

/// A pointer to the [`RequestMessage::expansion`] function of one message type, which estimates the extra memory that
/// decoding needs.
type Expansion = fn(&[u8], &Limits) -> Result<usize, Refusal>;

/// The unread body of a gRPC request, which can be decoded as a single message or as a stream.
pub(crate) struct RequestBody {
    /// The HTTP body, wrapped in admission control. It is boxed because every future that reads the body would
    /// otherwise contain a copy of it.
    pub metered: Box<Metered>,
    pub is_compressed: bool,
}

impl RequestBody {
    /// Decodes the body of a client-streaming call as a stream of request messages.
    pub(crate) fn messages<T: Message + Default + 'static>(self, client: &Client) -> Messages<T> {
        let encoding = if self.is_compressed { Some(CompressionEncoding::Gzip) } else { None };
        let bytes_max = client.member().limits().message_bytes_max();
        Streaming::new_request(Codec::<(), T>::default().decoder(), self.metered, encoding, Some(bytes_max))
            .boxed()
    }

    /// Reads and decodes the request's single message. Also returns the permit for any extra memory that decompression
    /// and decoding needed.
    pub(super) async fn message<T: RequestMessage>(
        self,
        client: &Client,
    ) -> Result<(T, Option<Permit>), Status> {
        let (bytes, permit) = self.encoded(client, T::expansion).await?;
        client.context().note_message(bytes.clone());
        Ok((T::from_bytes(bytes)?, permit))
    }

    async fn encoded(
        mut self,
        client: &Client,
        expansion: Expansion,
    ) -> Result<(Bytes, Option<Permit>), Status> {
        let bytes_max = client.member().limits().message_bytes_max();
        // A body that is one frame with one uncompressed message needs no stream decoder.
        let message = match self.metered.peek_whole_body().await?.and_then(|whole| unframed(whole, bytes_max))
        {
            Some(message) => message,
            None if self.is_compressed => {
                let (message, permit) = Box::pin(read_decompressed(client, *self.metered, expansion)).await?;
                return Ok((message, Some(permit)));
            }
            None => Box::pin(read_only_message(Body::new(self.metered), None, bytes_max)).await?,
        };

        let bytes = expansion(&message, client.member().limits())?;
        if bytes < UNCOUNTED_BYTES_MAX.get() {
            return Ok((message, None));
        }
        let permit =
            Box::pin(client.services().budget.operations.acquire("", client.connection(), bytes)).await;
        Ok((message, Some(permit)))
    }
}

/// Decodes the body of a gRPC response as a stream of messages, each limited to `bytes_max` bytes. An error status in
/// the response's headers must be checked separately.
pub(crate) fn response_messages<T: Message + Default + 'static>(
    body: Body,
    bytes_max: usize,
) -> Streaming<T> {
    Streaming::new_response(
        Codec::<(), T>::default().decoder(),
        body,
        http::StatusCode::OK,
        None,
        Some(bytes_max),
    )
}

/// Splits the body of a gRPC response into its still-encoded messages, with no size limit.
pub(crate) fn encoded_messages(body: Body) -> Streaming<Bytes> {
    Streaming::new_response(Raw, body, http::StatusCode::OK, None, Some(usize::MAX))
}

async fn read_only_message(
    body: Body,
    encoding: Option<CompressionEncoding>,
    bytes_max: usize,
) -> Result<Bytes, Status> {
    let mut messages = Streaming::new_request(Raw, body, encoding, Some(bytes_max));
    let message = messages.message().await?.ok_or_else(|| Status::internal("Missing request message."))?;
    messages.trailers().await?;
    Ok(message)
}

/// Reads and decompresses a gzip-compressed request message, and reserves memory for it. If memory is short, drops the
/// result, waits for memory, and decompresses again.
async fn read_decompressed(
    client: &Client,
    mut body: Metered,
    expansion: Expansion,
) -> Result<(Bytes, Permit), Status> {
    let bytes_max = client.member().limits().message_bytes_max();
    let mut framed = Vec::new();
    while let Some(frame) = body.frame().await {
        framed.extend_from_slice(&frame?.into_data().unwrap_or_default());
        let length = framed.get(1..PREFIX_BYTES).map_or(0, |mut length| length.get_u32() as usize);
        if length > bytes_max || framed.len() > PREFIX_BYTES + length {
            break;
        }
    }
    drop(body);

    let framed = Bytes::from(framed);
    let pool = &client.services().budget.operations;
    let decompress = || {
        read_only_message(Body::new(Full::new(framed.clone())), Some(CompressionEncoding::Gzip), bytes_max)
    };
    let message = decompress().await?;
    let bytes = message.len() + expansion(&message, client.member().limits())?;
    if let Some(permit) = pool.try_acquire(client.connection(), bytes) {
        return Ok((message, permit));
    }

    drop(message);
    let permit = pool.acquire("", client.connection(), bytes).await;
    Ok((decompress().await?, permit))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn too_many_nested_operations_are_rejected_before_decoding() {
        let expansion = |outer, inner, request_bytes_max| {
            let inner =
                pb::TxnRequest { failure: vec![pb::RequestOp::default(); inner], ..Default::default() };
            let success =
                vec![pb::RequestOp { request: Some(pb::request_op::Request::RequestTxn(inner)) }; outer];
            let bytes = pb::TxnRequest { success, ..Default::default() }.encode_to_vec();
            Transaction::expansion(&bytes, &Limits { request_bytes_max, ..Limits::default() })
        };
        assert_eq!(expansion(64, 64, 1 << 20), Ok(64 * 65 * 400));
        assert_eq!(expansion(64, 65, 1 << 20), Err(Refusal::TooManyOps));
        assert_eq!(expansion(2_000, 0, 1 << 20), Err(Refusal::TooManyOps));
        assert_eq!(expansion(64, 64, 1_000), Err(Refusal::RequestTooLarge));
    }
}
