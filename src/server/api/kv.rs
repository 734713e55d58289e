//! The handlers of etcd's `KV` gRPC service: ranges, puts, deletes, transactions and compactions. Writes go through the
//! Raft log. Reads run on this member, after a read barrier unless they are serializable.

use bytes::Bytes;
use futures_util::stream::StreamExt;
use tonic::Status;

use super::{
    RequestTimer, Stage,
    budget::{Reservation, Reserved},
    client::{Client, OnLearner},
    convert, error,
    observe::tally::{Counted, Tally},
    quota,
    receive::{Messages, Transaction},
};
use crate::{
    auth::Need,
    error::Refusal,
    mvcc,
    state::{Command, Reply},
    types::{KeyRange, Revision},
    wire::{
        etcdserverpb::{self as pb, request_op},
        kv as requests,
    },
};

/// Runs the admission checks for a range request, converts it to the `mvcc` type, and validates it with `check`.
fn admit_range(
    client: &Client,
    request: pb::RangeRequest,
    check: impl FnOnce(&mvcc::RangeRequest) -> Result<(), Refusal>,
) -> Result<mvcc::RangeRequest, Refusal> {
    client.admit(if request.serializable { OnLearner::Serve } else { OnLearner::Refuse })?;
    let request = requests::range(request);
    client.usage().attribute_to_range(&request.range, false);
    check(&request)?;
    Ok(request)
}

/// Waits for the linearizable read barrier, unless the read is `serializable`.
async fn read_barrier_unless_serializable(client: &Client, serializable: bool) -> Result<(), Refusal> {
    if serializable { Ok(()) } else { client.read_barrier().await }
}

/// Pairs a response with its memory reservation. If debug logging is enabled, also records the response's counts for
/// the request log.
fn respond<A: Counted>(client: &Client, reservation: Reservation, response: A) -> Reserved<A> {
    if tracing::enabled!(tracing::Level::DEBUG) {
        client.usage().tally = Some(Tally::of(&response));
    }
    reservation.attach(response)
}

pub(super) async fn range(
    client: Client,
    request: pb::RangeRequest,
) -> Result<Reserved<pb::RangeResponse>, Status> {
    let member = client.member();
    let serializable = request.serializable;
    let request = admit_range(&client, request, mvcc::check_range)?;
    let timer = RequestTimer::request(member, "Range");
    read_barrier_unless_serializable(&client, serializable).await?;

    let mut reservation = client.reservation();
    let result = client
        .read(|| Need::of_range(&request), |user| member.range(&request, user, &mut reservation))
        .await?;
    timer.succeeded();

    let header = convert::header_at_revision(client.header(), result.revision);
    Ok(respond(&client, reservation, convert::range(header, result)))
}

pub(super) async fn range_stream(
    client: Client,
    request: pb::RangeRequest,
) -> Result<Messages<Reserved<pb::RangeStreamResponse>>, Status> {
    let serializable = request.serializable;
    let request = admit_range(&client, request, mvcc::check_range_stream)?;
    read_barrier_unless_serializable(&client, serializable).await?;
    // All chunks are read at one revision: the one at the time of this call.
    let chunks = client
        .read(
            || Need::of_range(&request),
            |user| client.member().range_chunks(&request, user, client.reservation()),
        )
        .await?;
    Ok(Box::pin(chunks.map(move |chunk| {
        let (chunk, reservation) = chunk?;
        let range_response = Some(convert::range_chunk(client.header(), chunk));
        Ok((pb::RangeStreamResponse { range_response }, Some(Box::new(reservation))))
    })))
}

pub(super) async fn put(
    client: Client,
    request: pb::PutRequest,
) -> Result<Reserved<pb::PutResponse>, Status> {
    client.admit(OnLearner::Refuse)?;
    client.usage().attribute_to_put(&request.key);
    quota::check(client.member(), quota::put(&request.key, &request.value)).await?;
    let request = requests::put(request);
    let mut reservation = client.reservation();
    mvcc::check_put(&request)?;

    let (reply, header) = client.write(Command::Put(request), &mut reservation).await?;
    let Reply::Put(result) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    let response = convert::put(convert::header_at_revision(header, result.revision), result);
    Ok(respond(&client, reservation, response))
}

pub(super) async fn delete_range(
    client: Client,
    request: pb::DeleteRangeRequest,
) -> Result<Reserved<pb::DeleteRangeResponse>, Status> {
    client.admit(OnLearner::Refuse)?;
    let request = requests::delete(request);
    let mut reservation = client.reservation();
    client.usage().attribute_to_range(&request.range, true);
    mvcc::check_delete(&request)?;

    let (reply, header) = client.write(Command::Delete(request), &mut reservation).await?;
    let Reply::Delete(result) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    let response = convert::delete(convert::header_at_revision(header, result.revision), result);
    Ok(respond(&client, reservation, response))
}

pub(super) async fn txn(
    client: Client,
    Transaction(request): Transaction,
) -> Result<Reserved<pb::TxnResponse>, Status> {
    client.admit(OnLearner::Refuse)?;
    let member = client.member();
    let kind = classify_txn(&request);
    let mut reservation = client.reservation();
    client.usage().attribute_to_range(&first_keys(&request), kind == Kind::Write);

    // The quota does not apply to a transaction that puts nothing, as in etcd since 3.5.7.
    if let Some(cost) = quota::txn(&request) {
        quota::check(member, cost).await?;
    }
    let request = requests::txn(request);
    mvcc::check_txn(&request, member.limits().txn_ops_max)?;

    let (reply, header) = if kind == Kind::Write {
        client.write(Command::Txn(request), &mut reservation).await?
    } else {
        read_barrier_unless_serializable(&client, kind == Kind::SerializableRead).await?;
        let result = client
            .read(|| Need::of_txn(&request), |user| member.read_txn(&request, user, &mut reservation))
            .await?;
        (Reply::Txn(result), client.header())
    };

    let Reply::Txn(result) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    let response = convert::txn(convert::header_at_revision(header, result.revision), result);
    Ok(respond(&client, reservation, response))
}

pub(super) async fn compact(
    client: Client,
    request: pb::CompactionRequest,
) -> Result<pb::CompactionResponse, Status> {
    client.admit(OnLearner::Refuse)?;
    client.authorize(&[Need::Root]).await?;
    let revision = Revision(request.revision);
    let (reply, header) = client.propose(Command::Compact { revision }).await?;
    let Reply::Compact = reply else { return Err(error::internal(error::OTHER_REPLY)) };
    if request.physical {
        client.time_stage(Stage::Apply, client.member().compaction_finished(revision)).await?;
    }
    Ok(pb::CompactionResponse { header: Some(convert::response_header(header)) })
}

/// Returns the key range of a transaction's first write, or else of its first read or comparison. Usage accounting
/// attributes the transaction to that range. An empty transaction gets the empty key.
fn first_keys(request: &pb::TxnRequest) -> KeyRange {
    let ops = request.success.iter().chain(&request.failure).filter_map(|op| op.request.as_ref());
    // Ranges sort last, and `min_by_key` returns the first of equal elements.
    let chosen = ops.min_by_key(|op| matches!(op, request_op::Request::RequestRange(_)));

    let (key, range_end) = match chosen {
        Some(request_op::Request::RequestRange(op)) => (op.key.clone(), op.range_end.clone()),
        Some(request_op::Request::RequestPut(op)) => (op.key.clone(), Bytes::new()),
        Some(request_op::Request::RequestDeleteRange(op)) => (op.key.clone(), op.range_end.clone()),
        Some(request_op::Request::RequestTxn(nested)) => return first_keys(nested),
        None => match request.compare.first() {
            Some(compare) => (compare.key.clone(), compare.range_end.clone()),
            None => return KeyRange::single(Bytes::new()),
        },
    };
    KeyRange::from_wire(key, range_end)
}

/// How a transaction is executed: through the Raft log, or as a local read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// The transaction may write, so it is proposed through the Raft log.
    Write,
    /// The transaction is read-only, and runs on this member after a linearizable read barrier.
    Read,
    /// The transaction has only serializable reads, and runs on this member without a read barrier.
    SerializableRead,
}

/// Classifies a transaction as a write, a linearizable read or a serializable read. Both branches count, because it is
/// not yet known which will run. A nested transaction always counts as a write.
fn classify_txn(request: &pb::TxnRequest) -> Kind {
    let mut kind = Kind::SerializableRead;
    for op in request.success.iter().chain(&request.failure) {
        match &op.request {
            Some(request_op::Request::RequestRange(range)) if range.serializable => {}
            Some(request_op::Request::RequestRange(_)) => kind = Kind::Read,
            Some(request_op::Request::RequestPut(_))
            | Some(request_op::Request::RequestDeleteRange(_))
            | Some(request_op::Request::RequestTxn(_))
            | None => return Kind::Write,
        }
    }
    kind
}

#[cfg(test)]
mod tests {
    use super::*;

    fn op(request: request_op::Request) -> pb::RequestOp {
        pb::RequestOp { request: Some(request) }
    }

    fn read(serializable: bool) -> pb::RequestOp {
        op(request_op::Request::RequestRange(pb::RangeRequest { serializable, ..Default::default() }))
    }

    #[test]
    fn transaction_is_read_only_if_both_branches_only_read() {
        let of = |success, failure| classify_txn(&pb::TxnRequest { compare: vec![], success, failure });
        assert_eq!(of(vec![], vec![]), Kind::SerializableRead);
        assert_eq!(of(vec![read(true)], vec![read(true)]), Kind::SerializableRead);
        assert_eq!(of(vec![read(true)], vec![read(false)]), Kind::Read);
        let put = || op(request_op::Request::RequestPut(pb::PutRequest::default()));
        assert_eq!(of(vec![read(true)], vec![put()]), Kind::Write);
        let nested = op(request_op::Request::RequestTxn(pb::TxnRequest::default()));
        assert_eq!(of(vec![nested], vec![]), Kind::Write);
    }
}
