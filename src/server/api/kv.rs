//! The KV service: ranges, puts, deletes, transactions and compactions.

use std::pin::pin;

use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt};
use prost::Message as _;
use tonic::{Request, Response, Status};

use super::{
    Api, Attempt, Charge, Header, MemberApi, Stuck, Timer, WriteError,
    client::{Client, OnLearner},
    convert, error,
    observe::{notes, tally::tallied},
    quota,
};
use crate::{
    auth::Need,
    error::Refusal,
    mvcc,
    state::{Command, Reply},
    types::{KeyRange, Revision},
    wire::{
        etcdserverpb::{self as pb, kv_server::Kv, request_op},
        kv as requests,
    },
};

impl<M: MemberApi> Api<M> {
    /// Admits and checks a range.
    fn admit_range(
        &self,
        request: Request<pb::RangeRequest>,
        check: impl FnOnce(&mvcc::RangeRequest) -> Result<(), Refusal>,
    ) -> Result<(Client<'_, M>, mvcc::RangeRequest), Refusal> {
        let learner = if request.get_ref().serializable { OnLearner::Serve } else { OnLearner::Refuse };
        let client = Client::admit(&self.member, &request, learner)?;
        let request = requests::range(request.into_inner());
        notes::keys(&request.range, false);
        check(&request)?;
        Ok((client, request))
    }

    /// Waits until this member has applied all that was committed. A serializable read does not need that.
    async fn confirm(
        &self,
        client: &Client<'_, M>,
        serializable: bool,
        message: impl FnOnce() -> Vec<u8>,
    ) -> Result<(), Status> {
        if serializable {
            Ok(())
        } else {
            self.unless_stuck(client, message, self.member.read_barrier()).await
        }
    }

    /// Waits for `work`, or has the call with this `message` repeated at the stand-in.
    pub(super) async fn unless_stuck<T>(
        &self,
        client: &Client<'_, M>,
        message: impl FnOnce() -> Vec<u8>,
        work: impl Future<Output = Result<T, Refusal>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            done = work => Ok(done?),
            () = self.member.stuck(), if self.has_edge => Err(client.repeatable(Stuck { message: message().into(), proposal: None })),
        }
    }

    /// The charge for [`Self::write`].
    pub(super) fn write_charge<T>(&self, request: &Request<T>) -> Charge {
        let mut charge = self.budget.open(self.connection.clone());
        if self.has_edge {
            charge.attempt = request.extensions().get().copied().unwrap_or(Attempt::First);
        }
        charge
    }

    /// Proposes the command that is a call's whole request.
    pub(super) async fn write(
        &self,
        client: &Client<'_, M>,
        command: Command,
        charge: &mut Charge,
    ) -> Result<(Reply, Header), Status> {
        let (reply, header) = client.charged_propose(command, charge).await.map_err(|error| match error {
            WriteError::Refused(refusal) => refusal.into(),
            WriteError::OverQuota(text) => Status::resource_exhausted(text),
            WriteError::Stuck(stuck) => client.repeatable(stuck),
        })?;
        Ok((self.completed(reply, charge).await?, header))
    }

    /// A reply with the key-values that it lacks, unless they are read while it is sent.
    async fn completed(&self, reply: Reply, charge: &mut Charge) -> Result<Reply, Status> {
        if self.has_edge || charge.remainders.is_empty() {
            return Ok(reply);
        }
        let mut response = reply.into_operation().ok_or_else(|| error::internal(error::OTHER_REPLY))?;
        Box::pin(charge.fill(&mut response)).await?;
        Ok(Reply::of_operation(response))
    }

    async fn completed_range(
        &self,
        found: mvcc::RangeResponse,
        charge: &mut Charge,
    ) -> Result<mvcc::RangeResponse, Status> {
        let Reply::Range(found) = self.completed(Reply::Range(found), charge).await? else {
            return Err(error::internal(error::OTHER_REPLY));
        };
        Ok(found)
    }

    /// The messages of [`Kv::range_stream`], each with its charge.
    pub(super) async fn range_chunks(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<BoxStream<'static, Result<(pb::RangeStreamResponse, Charge), Status>>, Status> {
        let serializable = request.get_ref().serializable;
        let (client, request) = self.admit_range(request, mvcc::check_range_stream)?;
        self.confirm(&client, serializable, || requests::range_to_wire(&request).encode_to_vec()).await?;
        // All chunks are read at one revision: the one at the time of this call.
        let chunks =
            self.member.charged_range_chunks(request.clone(), self.budget.open(self.connection.clone()));
        let (mut chunks, api) = (client.read(|| Need::of_range(&request), chunks).await?, self.clone());
        Ok(Box::pin(async_stream::try_stream! {
            while let Some(chunk) = chunks.next().await {
                let (mut chunk, mut charge) = chunk?;
                let found = mvcc::RangeResponse { kvs: chunk.kvs, ..Default::default() };
                chunk.kvs = api.completed_range(found, &mut charge).await?.kvs;
                let range_response = Some(convert::range_chunk(api.member.header(), chunk));
                yield (pb::RangeStreamResponse { range_response }, charge);
            }
        }))
    }
}

#[tonic::async_trait]
impl<M: MemberApi> Kv for Api<M> {
    async fn range(&self, request: Request<pb::RangeRequest>) -> Result<Response<pb::RangeResponse>, Status> {
        let serializable = request.get_ref().serializable;
        let (client, request) = self.admit_range(request, mvcc::check_range)?;
        let timer = Timer::request(&self.member, "Range");
        self.confirm(&client, serializable, || requests::range_to_wire(&request).encode_to_vec()).await?;
        let mut charge = self.budget.open(self.connection.clone());
        // Pinned here, the future is not copied into that of `read`.
        let found =
            client.read(|| Need::of_range(&request), pin!(self.member.range(&request, &mut charge))).await?;
        let found = self.completed_range(found, &mut charge).await?;
        timer.succeeded();
        let header = convert::at(self.member.header(), found.revision);
        Ok(tallied(charge.attach(convert::range(header, found))))
    }

    async fn put(&self, request: Request<pb::PutRequest>) -> Result<Response<pb::PutResponse>, Status> {
        let mut charge = self.write_charge(&request);
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let request = request.into_inner();
        notes::put(&request.key);
        quota::check(&self.member, quota::put(&request.key, &request.value)).await?;
        let request = requests::put(request);
        mvcc::check_put(&request)?;
        let (reply, header) = self.write(&client, Command::Put(request), &mut charge).await?;
        let Reply::Put(done) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        Ok(tallied(charge.attach(convert::put(convert::at(header, done.revision), done))))
    }

    async fn delete_range(
        &self,
        request: Request<pb::DeleteRangeRequest>,
    ) -> Result<Response<pb::DeleteRangeResponse>, Status> {
        let mut charge = self.write_charge(&request);
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let request = requests::delete(request.into_inner());
        notes::keys(&request.range, true);
        mvcc::check_delete(&request)?;
        let (reply, header) = self.write(&client, Command::Delete(request), &mut charge).await?;
        let Reply::Delete(done) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        Ok(tallied(charge.attach(convert::delete(convert::at(header, done.revision), done))))
    }

    async fn txn(&self, request: Request<pb::TxnRequest>) -> Result<Response<pb::TxnResponse>, Status> {
        let mut charge = self.write_charge(&request);
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        let request = request.into_inner();
        let kind = kind(&request);
        notes::keys(&first_keys(&request).unwrap_or(KeyRange::single(Bytes::new())), kind == Kind::Write);
        // The quota does not apply to a transaction that puts nothing, as in etcd since 3.5.7.
        if let Some(cost) = quota::txn(&request) {
            quota::check(&self.member, cost).await?;
        }
        let request = requests::txn(request);
        mvcc::check_txn(&request, self.member.limits().txn_ops_max)?;
        let needs = || Need::of_txn(&request);
        let (reply, header) = if kind == Kind::Write {
            self.write(&client, Command::Txn(request), &mut charge).await?
        } else {
            self.confirm(&client, kind == Kind::SerializableRead, || {
                requests::txn_to_wire(&request).encode_to_vec()
            })
            .await?;
            let done = client.read(needs, Box::pin(self.member.read_txn(&request, &mut charge))).await?;
            (self.completed(Reply::Txn(done), &mut charge).await?, self.member.header())
        };
        let Reply::Txn(done) = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        Ok(tallied(charge.attach(convert::txn(convert::at(header, done.revision), done))))
    }

    async fn compact(
        &self,
        request: Request<pb::CompactionRequest>,
    ) -> Result<Response<pb::CompactionResponse>, Status> {
        let client = Client::admit(&self.member, &request, OnLearner::Refuse)?;
        client.need(&[Need::Root]).await?;
        let pb::CompactionRequest { revision, physical } = request.into_inner();
        let revision = Revision(revision);
        let (reply, header) = client.propose(Command::Compact { revision }).await?;
        let Reply::Compact = reply else { return Err(error::internal(error::OTHER_REPLY)) };
        if physical {
            self.member.compaction_finished(revision).await?;
        }
        Ok(Response::new(pb::CompactionResponse { header: Some(convert::full(header)) }))
    }

    type RangeStreamStream = BoxStream<'static, Result<pb::RangeStreamResponse, Status>>;

    async fn range_stream(
        &self,
        request: Request<pb::RangeRequest>,
    ) -> Result<Response<Self::RangeStreamStream>, Status> {
        Ok(Response::new(self.range_chunks(request).await?.map(|chunk| Ok(chunk?.0)).boxed()))
    }
}

/// The keys of a transaction's first write, or else of its first read or comparison.
fn first_keys(request: &pb::TxnRequest) -> Option<KeyRange> {
    let range = |key: &Bytes, end: &Bytes| Some(KeyRange::from_wire(key.clone(), end.clone()));
    let ops = request.success.iter().chain(&request.failure).filter_map(|op| op.request.as_ref());
    match ops.min_by_key(|op| matches!(op, request_op::Request::RequestRange(_))) {
        Some(request_op::Request::RequestRange(op)) => range(&op.key, &op.range_end),
        Some(request_op::Request::RequestPut(op)) => range(&op.key, &Bytes::new()),
        Some(request_op::Request::RequestDeleteRange(op)) => range(&op.key, &op.range_end),
        Some(request_op::Request::RequestTxn(nested)) => first_keys(nested),
        None => request.compare.first().and_then(|compare| range(&compare.key, &compare.range_end)),
    }
}

/// How a transaction is run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Through the log.
    Write,
    /// On this member, after a read barrier.
    Read,
    /// On this member, without a read barrier.
    SerializableRead,
}

/// Decides how a transaction is run. Both branches count, because it is not known yet which one will run. A nested
/// transaction always counts as a write.
fn kind(request: &pb::TxnRequest) -> Kind {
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
    fn a_transaction_reads_only_if_all_of_it_does() {
        let of = |success, failure| kind(&pb::TxnRequest { compare: vec![], success, failure });
        assert_eq!(of(vec![], vec![]), Kind::SerializableRead);
        assert_eq!(of(vec![read(true)], vec![read(true)]), Kind::SerializableRead);
        assert_eq!(of(vec![read(true)], vec![read(false)]), Kind::Read);
        let put = || op(request_op::Request::RequestPut(pb::PutRequest::default()));
        assert_eq!(of(vec![read(true)], vec![put()]), Kind::Write);
        let nested = op(request_op::Request::RequestTxn(pb::TxnRequest::default()));
        assert_eq!(of(vec![nested], vec![]), Kind::Write);
    }
}
