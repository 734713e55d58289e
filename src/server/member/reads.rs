//! Reads of the store that may take long. The request's own task reads the first piece, which is enough for most.
//! Workers read the rest ([`super::blocking_pool`]), so that other requests do not wait for it.

use std::sync::Arc;

use futures_util::stream::BoxStream;

use super::context::Handle;
use crate::{
    error::{Fault, Refusal},
    mvcc::{
        self, Op, OpResponse, RangeChunk, RangeCursor, RangeRequest, RangeResponse, Store, TxnRequest,
        TxnResponse,
    },
    runtime::Runtime,
    server::api::{Charge, Connection},
    state::hash_tables,
    storage::Backend,
    types::{RangeEnd, Revision},
};

/// A range that is read into one answer.
struct Reading<R: Runtime> {
    cursor: RangeCursor<Arc<R::Backend>>,
    found: RangeResponse,
    charge: Charge,
}

impl<R: Runtime> Reading<R> {
    /// Reads the next piece. After the last one, returns all that was found, and its charge.
    fn step(&mut self) -> Result<Option<(RangeResponse, Charge)>, mvcc::Error> {
        let Some(mut chunk) = self.cursor.next_chunk()? else {
            return Err(Fault::Refused(
                "range cursor read past its end; this is a bug: please report it".into(),
            )
            .into());
        };
        self.charge.grow(chunk.kvs.iter().map(|kv| kv.0.len()).sum())?;
        if self.found.kvs.is_empty() {
            self.found.kvs = chunk.kvs;
        } else {
            self.found.kvs.append(&mut chunk.kvs);
        }
        Ok(chunk.tail.map(|tail| {
            let kvs = std::mem::take(&mut self.found.kvs);
            let found = RangeResponse { revision: tail.revision, more: tail.more, count: tail.count, kvs };
            (found, self.charge.take())
        }))
    }
}

impl<R: Runtime> Handle<R> {
    /// Reads a range into one answer.
    pub(super) async fn read_range(
        &self,
        request: &RangeRequest,
        charge: &mut Charge,
    ) -> Result<RangeResponse, Refusal> {
        self.read_range_of(self.shared.state().store(), request, charge).await
    }

    async fn read_range_of(
        &self,
        store: &Arc<Store<Arc<R::Backend>>>,
        request: &RangeRequest,
        charge: &mut Charge,
    ) -> Result<RangeResponse, Refusal> {
        if request.range.end == RangeEnd::Single {
            return self.checked(store.range_within(request, &mut |bytes| charge.grow(bytes)));
        }
        // Boxed, so that the future of a read of one key is small.
        Box::pin(self.read_in_pieces(store, request, charge)).await
    }

    async fn read_in_pieces(
        &self,
        store: &Arc<Store<Arc<R::Backend>>>,
        request: &RangeRequest,
        charge: &mut Charge,
    ) -> Result<RangeResponse, Refusal> {
        let cursor = self.checked(store.range_cursor(request))?;
        let mut reading = Reading::<R> { cursor, found: RangeResponse::default(), charge: charge.take() };
        let (found, charged) = match self.checked(reading.step())? {
            Some(done) => done,
            None => {
                let asker = charge.connection().clone().into();
                let rest = self.shared.readers.pieces.run(asker, move || reading.step().transpose());
                self.checked(rest.await?)?
            }
        };
        *charge = charged;
        Ok(found)
    }

    /// Reads a range as a stream of chunks.
    pub(super) fn read_chunks(
        &self,
        request: &RangeRequest,
        connection: Connection,
    ) -> Result<BoxStream<'static, Result<RangeChunk, Refusal>>, Refusal> {
        let mut cursor = self.checked(self.shared.state().store().range_cursor(request))?;
        let handle = self.clone();
        Ok(Box::pin(async_stream::stream! {
            let mut next = cursor.next_chunk();
            loop {
                let chunk = match handle.checked(next) {
                    Ok(Some(chunk)) => chunk,
                    Ok(None) => return,
                    Err(refusal) => {
                        yield Err(refusal);
                        return;
                    }
                };
                let last = chunk.tail.is_some();
                // A chunk without keys only gives others their turn, so it is not sent.
                if last || !chunk.kvs.is_empty() {
                    cursor.rest();
                    yield Ok(chunk);
                }
                if last {
                    return;
                }
                let mut reading = Some(cursor);
                let step = move || {
                    let mut cursor = reading.take()?;
                    let next = cursor.next_chunk();
                    Some((cursor, next))
                };
                match handle.shared.readers.pieces.run(connection.clone().into(), step).await {
                    Ok(read) => (cursor, next) = read,
                    Err(refusal) => {
                        yield Err(refusal);
                        return;
                    }
                }
            }
        }))
    }

    /// Runs a transaction that only reads.
    pub(super) async fn read_ops(
        &self,
        request: &TxnRequest,
        charge: &mut Charge,
    ) -> Result<TxnResponse, Refusal> {
        let ranges = |ops: &[Op]| {
            ops.iter().any(|op| match op {
                Op::Range(range) => range.range.end != RangeEnd::Single,
                Op::Txn(_) | Op::Put(_) | Op::Delete(_) | Op::Missing => false,
            })
        };
        let compares = request.compare.iter().any(|compare| compare.range.end != RangeEnd::Single);
        if !compares && !ranges(&request.success) && !ranges(&request.failure) {
            return self.checked(self.shared.state().store().txn_readonly(request));
        }
        loop {
            if let Some(done) = self.read_ranges(request, compares, charge).await? {
                return Ok(done);
            }
            drop(charge.take());
        }
    }

    /// Evaluates the compares at one revision, then reads each range at that revision. Returns None if that
    /// revision was compacted before all was read: the caller tries again at a newer one.
    async fn read_ranges(
        &self,
        request: &TxnRequest,
        compares: bool,
        charge: &mut Charge,
    ) -> Result<Option<TxnResponse>, Refusal> {
        let decide =
            TxnRequest { compare: request.compare.clone(), success: Vec::new(), failure: Vec::new() };
        // Everything is read from this one store, even if a snapshot is installed meanwhile.
        let store = self.shared.state().store().clone();
        let decided = if compares {
            let asker = charge.connection().clone().into();
            let store = store.clone();
            self.shared.readers.wholes.run(asker, move || Some(store.txn_readonly(&decide))).await?
        } else {
            store.txn_readonly(&decide)
        };
        let mut done = self.checked(decided)?;
        for op in if done.succeeded { &request.success } else { &request.failure } {
            let Op::Range(asked) = op else { return Err(Refusal::KeyNotFound) };
            let mut range = asked.clone();
            mvcc::check_revision(range.revision, done.revision, store.compacted())?;
            if range.revision.0 <= 0 {
                range.revision = done.revision;
            }
            let found = match self.read_range_of(&store, &range, charge).await {
                Err(Refusal::Compacted) if asked.revision.0 <= 0 => return Ok(None),
                found => found?,
            };
            done.responses.push(OpResponse::Range(RangeResponse { revision: done.revision, ..found }));
        }
        Ok(Some(done))
    }

    /// Hashes the revisions up to `revision`, as etcd's `HashKV` does.
    pub(crate) async fn hash_revisions(
        &self,
        revision: Revision,
        connection: Connection,
    ) -> Result<mvcc::Hash, Refusal> {
        let shared = self.shared.clone();
        let hash = move || {
            let hash = || shared.state().store().hash_kv(revision);
            Some(shared.stats.hash_kv_time.time(&shared.runtime.clock(), hash))
        };
        let hashed = self.shared.readers.wholes.run(connection.into(), hash).await?;
        self.checked(hashed)
    }

    /// Hashes all tables, for etcd's `Hash`.
    pub(super) async fn hash_all(&self, connection: Connection) -> Result<u32, Refusal> {
        let shared = self.shared.clone();
        let hash = move || {
            let hash = || hash_tables(&shared.state().tables().snapshot()?);
            Some(shared.stats.hash_time.time(&shared.runtime.clock(), hash))
        };
        let hashed = self.shared.readers.wholes.run(connection.into(), hash).await?;
        self.shared.exits.check(hashed).ok_or(Refusal::Stopped)
    }
}
