//! Serves a member's read requests: ranges, read-only transactions, `Hash` and `HashKV`. Ranges are read within the
//! memory budget through `gather`, and long reads run on the threads of `blocking_pool`.

use std::{collections::VecDeque, future::ready, sync::Arc};

use super::{
    context::Handle,
    deferred_reads::Reads,
    gather::{Form, Gathering, memory_of},
};
use crate::{
    error::Refusal,
    mvcc::{
        self, Op, OpResponse, RangeChunk, RangeRequest, RangeResponse, RangeTail, TxnRequest, TxnResponse,
    },
    runtime::Runtime,
    server::api::{Connection, Permit, Reservation, ReservedChunks},
    state::{State, hash_tables},
    storage::Backend,
    types::{RangeEnd, Revision},
};

impl<R: Runtime> Handle<R> {
    /// Reads a range into one response.
    pub(super) async fn read_range(
        &self,
        request: &RangeRequest,
        user: &str,
        reservation: &mut Reservation,
    ) -> Result<RangeResponse, Refusal> {
        if request.range.end == RangeEnd::Single {
            let state = self.shared.state();
            match self.checked(state.store().range(request)) {
                Ok(found) if reservation.keep(memory_of(&found.kvs), usize::MAX) => return Ok(found),
                Err(refusal) if !state.store().is_retired() => return Err(refusal),
                // The code below waits: for memory, or for the state from a snapshot.
                Ok(_) | Err(_) => {}
            }
        }
        // Boxed, so that the future of a read of one key is small.
        Box::pin(async {
            let begun = self.begin_range(request, user, reservation.take(), Form::Response).await?;
            Ok(begun.finish(reservation).await?.remove(0).1)
        })
        .await
    }

    async fn begin_range(
        &self,
        request: &RangeRequest,
        user: &str,
        reservation: Reservation,
        form: Form,
    ) -> Result<Box<Gathering<R>>, Refusal> {
        let open = || {
            self.read_state(move |state| async move {
                let cursors = [(0, self.checked(state.store().range_cursor(request))?)].into();
                Ok(((), Reads { state, cursors }))
            })
        };
        Ok(Gathering::of_read(self, open, user, reservation, form).await?.1)
    }

    /// Reads a range as a stream of chunks. The revision is not pinned while the client receives a chunk, so a
    /// compaction may then fail the stream.
    pub(super) async fn read_chunks(
        &self,
        request: &RangeRequest,
        user: &str,
        reservation: Reservation,
    ) -> Result<ReservedChunks, Refusal> {
        let mut reading = self.begin_range(request, user, reservation, Form::Stream).await?;
        let step = |reading: &mut Gathering<R>| {
            match reading.read_chunk() {
                // The step ends without a chunk, and the stream continues on the state from the snapshot.
                Err(mvcc::Error::Refused(Refusal::Compacted)) if reading.reads.state.store().is_retired() => {
                    return Ok(true);
                }
                read => read?,
            };
            // A chunk without keys only serves to yield to other jobs, so it is not sent.
            let is_ready = reading.has_results();
            // Unpin the revision here, because a client that stops reading may never have the stream polled again.
            reading.reads.cursors.iter_mut().filter(|_| is_ready).for_each(|(_, cursor)| cursor.rest());
            Ok(is_ready)
        };
        let handle = self.clone();
        Ok(Box::pin(async_stream::try_stream! {
            let plan = reading.reservation.plan.take();
            reading = reading.run(step).await?;
            loop {
                while !reading.has_results() {
                    let state = handle.readable_state().await?;
                    reading.reads.move_to(state);
                    reading = reading.run_on_readers(step).await?;
                }
                let mut reservation = reading.reservation.take();
                reservation.held_elsewhere = plan.as_ref().map_or(0, Permit::pooled_bytes);
                reading.source = None;
                if let Some((_, RangeResponse { revision, kvs, more, count })) = reading.found.pop() {
                    yield (RangeChunk { kvs, tail: Some(RangeTail { revision, more, count }) }, reservation);
                    return;
                }
                yield (RangeChunk { kvs: std::mem::take(&mut reading.current.kvs), tail: None }, reservation);
                reading = reading.run_on_readers(step).await?;
            }
        }))
    }

    /// Runs a read-only transaction.
    pub(super) async fn read_ops(
        &self,
        request: &TxnRequest,
        user: &str,
        reservation: &mut Reservation,
    ) -> Result<TxnResponse, Refusal> {
        // Clients' nested transactions go through the log.
        if !request.is_read_only() {
            let read =
                |state: Arc<State<R::Backend>>| ready(self.checked(state.store().txn_readonly(request)));
            return Box::pin(self.read_state(read)).await;
        }
        let taken = reservation.take();
        let connection = reservation.connection();
        let open = || async {
            loop {
                let opened = self.read_state(|state| self.open_ranges(state, request, connection)).await?;
                if let Some(opened) = opened {
                    return Ok(opened);
                }
            }
        };
        let (mut done, begun) = Gathering::of_read(self, open, user, taken, Form::Response).await?;
        for (_, found) in begun.finish(reservation).await? {
            done.responses.push(OpResponse::Range(RangeResponse { revision: done.revision, ..found }));
        }
        Ok(done)
    }

    /// Evaluates the compares at one revision, then opens each range at that revision. Returns None if that
    /// revision was compacted meanwhile: the caller tries again at a newer one.
    async fn open_ranges(
        &self,
        state: Arc<State<R::Backend>>,
        request: &TxnRequest,
        connection: &Connection,
    ) -> Result<Option<(TxnResponse, Reads<R>)>, Refusal> {
        let decide =
            TxnRequest { compare: request.compare.clone(), success: Vec::new(), failure: Vec::new() };
        let store = state.store();
        let decided = if request.compare.iter().any(|compare| compare.range.end != RangeEnd::Single) {
            let store = store.clone();
            self.shared
                .readers
                .uninterruptible
                .run(connection.clone().into(), move || Some(store.txn_readonly(&decide)))
                .await?
        } else {
            store.txn_readonly(&decide)
        };
        let done = self.checked(decided)?;
        let mut cursors = VecDeque::new();
        for op in if done.succeeded { &request.success } else { &request.failure } {
            let Op::Range(asked) = op else { return Err(Refusal::KeyNotFound) };
            let mut range = asked.clone();
            mvcc::check_revision(range.revision, done.revision, store.compacted())?;
            if range.revision.0 <= 0 {
                range.revision = done.revision;
            }
            match self.checked(store.range_cursor(&range)) {
                Err(Refusal::Compacted) if asked.revision.0 <= 0 => return Ok(None),
                cursor => cursors.push_back((cursors.len(), cursor?)),
            }
        }
        Ok(Some((done, Reads { state, cursors })))
    }

    /// Hashes the revisions up to `revision`, as etcd's `HashKV` does.
    pub(crate) async fn hash_revisions(
        &self,
        revision: Revision,
        connection: Connection,
    ) -> Result<mvcc::Hash, Refusal> {
        let connection = &connection;
        self.read_state(move |state| async move {
            let shared = self.shared.clone();
            let hash = move || {
                let hash = || state.store().hash_kv(revision);
                Some(shared.stats.hash_kv_time.time(&shared.runtime.clock(), hash))
            };
            self.checked(self.shared.readers.uninterruptible.run(connection.clone().into(), hash).await?)
        })
        .await
    }

    /// Computes a hash of the whole backend, for etcd's `Hash` RPC.
    pub(super) async fn hash_all(&self, connection: Connection) -> Result<u32, Refusal> {
        let shared = self.shared.clone();
        let hash = move || {
            let hash = || hash_tables(&shared.state().tables().snapshot()?);
            Some(shared.stats.hash_time.time(&shared.runtime.clock(), hash))
        };
        let hashed = self.shared.readers.uninterruptible.run(connection.into(), hash).await?;
        self.shared.exits.check(hashed).ok_or(Refusal::Stopped)
    }
}
