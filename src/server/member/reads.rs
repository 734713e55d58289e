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

/// Reads one chunk of a streamed range. Returns whether the stream's task must take over from the reader threads.
fn stream_step<R: Runtime>(reading: &mut Gathering<R>) -> Result<bool, mvcc::Error> {
    match reading.read_chunk() {
        Ok(_) => {}
        // The step ends without a chunk, and the stream continues on the state from the snapshot.
        Err(mvcc::Error::Refused(Refusal::Compacted)) if reading.reads.state.store().is_retired() => {
            return Ok(true);
        }
        Err(error) => return Err(error),
    }
    // A chunk without keys only serves to yield to other jobs, so it is not sent.
    if !reading.has_results() {
        return Ok(false);
    }
    // Unpin the revision here, because a client that stops reading may never have the stream polled again.
    for (_, cursor) in &mut reading.reads.cursors {
        cursor.rest();
    }
    Ok(true)
}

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
            match self.convert_read_result(state.store().range(request)) {
                Ok(found) if reservation.keep(memory_of(&found.kvs), usize::MAX) => return Ok(found),
                Err(refusal) if !state.store().is_retired() => return Err(refusal),
                // The code below waits: for memory, or for the state from a snapshot.
                Ok(_) | Err(_) => {}
            }
        }
        // Boxed, so that the future of a read of one key is small.
        Box::pin(async {
            let gathering = self.begin_range(request, user, reservation.take(), Form::Response).await?;
            let mut ranges = gathering.finish(reservation).await?;
            let (_, response) = ranges.remove(0);
            Ok(response)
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
                let cursor = self.convert_read_result(state.store().range_cursor(request))?;
                let cursors = VecDeque::from([(0, cursor)]);
                Ok(((), Reads { state, cursors }))
            })
        };
        let ((), gathering) = Gathering::of_read(self, open, user, reservation, form).await?;
        Ok(gathering)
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
        let handle = self.clone();
        Ok(Box::pin(async_stream::try_stream! {
            let cursor_permit = reading.reservation.plan.take();
            reading = reading.run(stream_step).await?;
            loop {
                while !reading.has_results() {
                    let state = handle.readable_state().await?;
                    reading.reads.move_to(state);
                    reading = reading.run_on_readers(stream_step).await?;
                }
                let mut reservation = reading.reservation.take();
                reservation.externally_held_bytes = cursor_permit.as_ref().map_or(0, Permit::pooled_bytes);
                reading.source = None;
                if let Some((_, RangeResponse { revision, kvs, more, count })) = reading.finished_ranges.pop() {
                    yield (RangeChunk { kvs, tail: Some(RangeTail { revision, more, count }) }, reservation);
                    return;
                }
                yield (RangeChunk { kvs: std::mem::take(&mut reading.current.kvs), tail: None }, reservation);
                reading = reading.run_on_readers(stream_step).await?;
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
            return Box::pin(self.read_state(|state| {
                let result = state.store().txn_readonly(request);
                ready(self.convert_read_result(result))
            }))
            .await;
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
        let (mut response, gathering) = Gathering::of_read(self, open, user, taken, Form::Response).await?;
        for (_, found) in gathering.finish(reservation).await? {
            let range = RangeResponse { revision: response.revision, ..found };
            response.responses.push(OpResponse::Range(range));
        }
        Ok(response)
    }

    /// Evaluates the compares at one revision, then opens each range at that revision. Returns None if that
    /// revision was compacted meanwhile: the caller tries again at a newer one.
    async fn open_ranges(
        &self,
        state: Arc<State<R::Backend>>,
        request: &TxnRequest,
        connection: &Connection,
    ) -> Result<Option<(TxnResponse, Reads<R>)>, Refusal> {
        let compares_only =
            TxnRequest { compare: request.compare.clone(), success: Vec::new(), failure: Vec::new() };
        let store = state.store();
        let decided = if request.compare.iter().any(|compare| compare.range.end != RangeEnd::Single) {
            let store = store.clone();
            self.shared
                .readers
                .uninterruptible
                .run(connection.clone().into(), move || Some(store.txn_readonly(&compares_only)))
                .await?
        } else {
            store.txn_readonly(&compares_only)
        };
        let response = self.convert_read_result(decided)?;

        let branch = if response.succeeded { &request.success } else { &request.failure };
        let mut cursors = VecDeque::new();
        for op in branch {
            let Op::Range(requested) = op else { return Err(Refusal::KeyNotFound) };
            let mut range = requested.clone();
            mvcc::check_revision(range.revision, response.revision, store.compacted())?;
            if range.revision.0 <= 0 {
                range.revision = response.revision;
            }
            match self.convert_read_result(store.range_cursor(&range)) {
                Err(Refusal::Compacted) if requested.revision.0 <= 0 => return Ok(None),
                Err(refusal) => return Err(refusal),
                Ok(cursor) => cursors.push_back((cursors.len(), cursor)),
            }
        }
        Ok(Some((response, Reads { state, cursors })))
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
                let clock = shared.runtime.clock();
                Some(shared.stats.hash_kv_time.time(&clock, || state.store().hash_kv(revision)))
            };
            let hashed = self.shared.readers.uninterruptible.run(connection.clone().into(), hash).await?;
            self.convert_read_result(hashed)
        })
        .await
    }

    /// Computes a hash of the whole backend, for etcd's `Hash` RPC.
    pub(super) async fn hash_all(&self, connection: Connection) -> Result<u32, Refusal> {
        let shared = self.shared.clone();
        let hash = move || {
            let clock = shared.runtime.clock();
            Some(shared.stats.hash_time.time(&clock, || hash_tables(&shared.state().tables().snapshot()?)))
        };
        let hashed = self.shared.readers.uninterruptible.run(connection.into(), hash).await?;
        self.shared.exits.check(hashed).ok_or(Refusal::Stopped)
    }
}
