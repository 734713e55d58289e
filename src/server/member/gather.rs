//! Reads ranges into a response, within the memory budget. All values that clients read from the store pass through
//! here.
//!
//! Key-values are kept in the response while few have been loaded from the backend and memory is free. For the others
//! only row locators (`RowLocators`) are kept, with a view of the backend, and the values are read as the client
//! receives them. The request's own task runs the first step, which is enough for most requests. The reader threads do
//! the rest.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::future::BoxFuture;

use super::{context::Handle, deferred_reads::Reads, hooks::BackendView};
use crate::{
    error::Refusal,
    knob::Knob,
    mvcc::{self, CursorMemory, KvBytes, RangeResponse, RowLocators},
    runtime::{Clock as _, Runtime},
    server::{
        api::{Connection, DeferredValues, Reservation, Source},
        limits::Limit,
    },
    storage::Backend as _,
};

/// The maximum number of chunks of values that a response loads from the backend up front. Further values are read
/// while the response is being sent.
const LOADED_CHUNKS_MAX: usize = 4;

/// The maximum number of chunks that a response keeps if its keys and values are mostly in memory already. The limit is
/// generous, because reading them from the backend later would cost more.
const KEPT_CHUNKS_MAX: Knob<usize> = Knob::new("gather.kept_chunks_of_keys_max", 64, 1..=4);

/// The maximum number of short ranges that one read step finishes.
const STEP_RANGES_MAX: Knob<usize> = Knob::new("gather.step_ranges_max", 8, 1..=2);

/// How long the range reads of an applied write may wait for memory. Their open cursors delay compaction meanwhile.
const WAIT_MAX: Duration = Duration::from_secs(60);

/// Whether the results of a range read are sent as one response or as a stream of chunks.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Response,
    /// The results are streamed in chunks, so row locators are kept for only one chunk at a time.
    Stream,
}

/// Returns the number of bytes of memory that `kvs` occupy in a response.
pub(super) fn memory_of(kvs: &[KvBytes]) -> usize {
    kvs.iter().map(|kv| kv.0.len() + size_of::<KvBytes>()).sum()
}

pub(super) struct Gathering<R: Runtime> {
    handle: Handle<R>,
    pub reads: Reads<R>,
    pub reservation: Reservation,
    /// The memory needs of the cursors that have been measured so far, in cursor order.
    cursor_memory: Vec<CursorMemory>,
    /// The number of bytes of values that were loaded from the backend so far.
    loaded_bytes: usize,
    /// The results of the finished ranges, each with the slot of its operation in the response. `current` is the range
    /// that is being read.
    pub finished_ranges: Vec<(usize, RangeResponse)>,
    pub current: RangeResponse,
    /// The backend view from which the remaining values are read while the response is sent. It is set once the
    /// response can keep no more key-values in memory.
    pub source: Option<Arc<dyn Source>>,
}

impl<R: Runtime> Gathering<R> {
    /// Starts a read-only request: calls `open` for the range cursors and an extra result, and reserves memory for the
    /// cursors. If it must wait for memory, it closes the cursors so as not to delay compaction, and calls `open` again
    /// afterwards.
    pub async fn of_read<T, F: Future<Output = Result<(T, Reads<R>), Refusal>>>(
        handle: &Handle<R>,
        open: impl Fn() -> F,
        user: &str,
        mut reservation: Reservation,
        form: Form,
    ) -> Result<(T, Box<Self>), Refusal> {
        loop {
            let (opened, reads) = open().await?;
            let (mut gathering, bytes) = Self::counted(handle, reads, reservation.take(), form).await?;
            if gathering.reservation.plan.is_some() || gathering.reservation.try_reserve(bytes) {
                return Ok((opened, gathering));
            }
            drop(gathering);
            Box::pin(reservation.reserve(user, bytes)).await;
        }
    }

    /// Starts the range reads of an applied write. Their cursors can't be reopened, so they stay open while this waits
    /// for memory, for at most `WAIT_MAX`.
    pub async fn of_write(
        handle: &Handle<R>,
        reads: Reads<R>,
        user: &str,
        reservation: Reservation,
    ) -> Result<Box<Self>, Refusal> {
        let (mut gathering, bytes) = Self::counted(handle, reads, reservation, Form::Response).await?;
        if gathering.reservation.try_reserve(bytes) {
            return Ok(gathering);
        }
        let clock = handle.shared.runtime.clock();
        tokio::select! {
            biased;
            () = Box::pin(gathering.reservation.reserve(user, bytes)) => Ok(gathering),
            () = clock.sleep(WAIT_MAX) => Err(Refusal::TooManyRequests),
        }
    }

    /// Creates the `Gathering`, and returns it with the number of bytes that its cursors and their row locators need.
    async fn counted(
        handle: &Handle<R>,
        reads: Reads<R>,
        reservation: Reservation,
        form: Form,
    ) -> Result<(Box<Self>, usize), Refusal> {
        let gathering = Box::new(Self {
            handle: handle.clone(),
            reads,
            reservation,
            cursor_memory: Vec::new(),
            loaded_bytes: 0,
            finished_ranges: Vec::new(),
            current: RangeResponse::default(),
            source: None,
        });
        let Some(share) = gathering.reservation.budget.as_ref().map(|budget| budget.bytes_max) else {
            return Ok((gathering, 0));
        };
        let gathering = gathering.run(Self::count).await?;

        let mut locator_bytes = 0;
        let mut largest_locator_bytes = 0;
        let mut working_bytes = 0;
        for memory in &gathering.cursor_memory {
            if form == Form::Response {
                locator_bytes += memory.places;
                largest_locator_bytes = largest_locator_bytes.max(memory.places);
            }
            // The cursors are read one after the other.
            working_bytes = working_bytes.max(memory.working);
        }
        // The row locators of one range are smaller than its keys in the index, but a transaction can repeat a range
        // many times.
        if locator_bytes > share.max(largest_locator_bytes) {
            return Err(Limit::Memory.refuse());
        }
        Ok((gathering, locator_bytes + working_bytes))
    }

    /// Reads all ranges to the end, and returns each response with the slot of its operation. `reservation` receives
    /// the memory reservation and the row locators of the values that are deferred until the response is sent.
    pub async fn finish(
        self: Box<Self>,
        reservation: &mut Reservation,
    ) -> Result<Vec<(usize, RangeResponse)>, Refusal> {
        let done = self.run(Self::read).await?;
        *reservation = done.reservation;

        // The cursors are closed, so only the row locators still need their permit.
        let locator_bytes =
            reservation.deferred.iter().flat_map(|values| &values.chunks).map(RowLocators::memory).sum();
        if let Some(permit) = &mut reservation.plan {
            permit.shrink_to(locator_bytes);
        }
        if locator_bytes == 0 {
            reservation.plan = None;
        }
        Ok(done.finished_ranges)
    }

    /// Repeats `step` until it returns true. The first call runs on the current task, and later calls on the reader
    /// threads.
    pub async fn run(
        mut self: Box<Self>,
        step: fn(&mut Self) -> Result<bool, mvcc::Error>,
    ) -> Result<Box<Self>, Refusal> {
        let first = step(&mut self);
        if self.handle.convert_read_result(first)? { Ok(self) } else { self.run_on_readers(step).await }
    }

    /// Repeats `step` on the thread pool for long reads until it returns true.
    pub async fn run_on_readers(
        self: Box<Self>,
        step: fn(&mut Self) -> Result<bool, mvcc::Error>,
    ) -> Result<Box<Self>, Refusal> {
        let handle = self.handle.clone();
        let requester = self.reservation.connection().clone().into();
        let mut job = Some(self);
        let next_step = move || match step(job.as_mut()?) {
            Ok(false) => None,
            Ok(true) => job.take().map(Ok),
            Err(error) => Some(Err(error)),
        };
        let result = handle.shared.readers.chunked.run(requester, next_step).await?;
        handle.convert_read_result(result)
    }

    /// Measures the memory needs of the next few cursors. Returns whether all are measured.
    fn count(&mut self) -> Result<bool, mvcc::Error> {
        let uncounted = self.reads.cursors.range_mut(self.cursor_memory.len()..);
        self.cursor_memory
            .extend(uncounted.take(STEP_RANGES_MAX.get()).map_while(|(_, cursor)| cursor.memory()));
        Ok(self.cursor_memory.len() == self.reads.cursors.len())
    }

    /// Reads one chunk, or a few short ranges. Returns whether all ranges are finished.
    fn read(&mut self) -> Result<bool, mvcc::Error> {
        for _ in 0..STEP_RANGES_MAX.get() {
            if !self.read_chunk()? {
                break;
            }
        }
        Ok(self.reads.cursors.is_empty())
    }

    /// Returns whether there is something to send: key-values, their row locators, or the end of a range.
    pub fn has_results(&self) -> bool {
        !self.finished_ranges.is_empty() || !self.current.kvs.is_empty() || self.source.is_some()
    }

    /// Reads one chunk from the first cursor. Returns true if the chunk was small and finished its range, so that the
    /// same step can go on to the next range.
    pub fn read_chunk(&mut self) -> Result<bool, mvcc::Error> {
        let Some((slot, cursor)) = self.reads.cursors.front_mut() else { return Ok(false) };
        cursor.read_values(self.source.is_none());
        let chunk = cursor.next_chunk()?.expect("range cursor is read past its end");

        let bytes = memory_of(&chunk.kvs);
        let chunk_bytes = self.handle.shared.settings.tuning.chunk_bytes_max;
        self.loaded_bytes += cursor.take_loaded_bytes().min(bytes);
        let is_cheap =
            cursor.keys_only() || self.loaded_bytes <= chunk_bytes.saturating_mul(LOADED_CHUNKS_MAX);
        let chunks_max = if is_cheap { KEPT_CHUNKS_MAX.get() } else { LOADED_CHUNKS_MAX };
        if self.source.is_none() && !self.reservation.keep(bytes, chunk_bytes.saturating_mul(chunks_max)) {
            // All remaining cursors still pin their revisions, so the view has their rows.
            let view = Arc::new(self.reads.state.tables().snapshot()?);
            self.source = Some(self.handle.source(view, self.reservation.connection()));
        }

        if let Some(source) = &self.source {
            defer_values(&mut self.reservation.deferred, *slot, cursor.locators(), source);
        } else if self.current.kvs.is_empty() {
            self.current.kvs = chunk.kvs;
        } else {
            self.current.kvs.extend(chunk.kvs);
        }

        let Some(tail) = chunk.tail else { return Ok(false) };
        let kvs = std::mem::take(&mut self.current.kvs);
        let response = RangeResponse { revision: tail.revision, kvs, more: tail.more, count: tail.count };
        self.finished_ranges.push((*slot, response));
        self.reads.cursors.pop_front();
        Ok(self.source.is_none() && bytes <= chunk_bytes / STEP_RANGES_MAX.get())
    }
}

/// Adds the row locators of one chunk to the deferred values of the operation at `slot`.
fn defer_values(
    deferred: &mut Vec<DeferredValues>,
    slot: usize,
    locators: RowLocators,
    source: &Arc<dyn Source>,
) {
    if locators.unread() == 0 {
        return;
    }
    match deferred.last_mut() {
        Some(last) if last.slot == slot => last.chunks.push_back(locators),
        _ => deferred.push(DeferredValues { slot, chunks: [locators].into(), source: source.clone() }),
    }
}

impl<R: Runtime> Handle<R> {
    /// Returns a source that reads a response's deferred values from `view` on the reader threads, scheduled as work of
    /// `connection`.
    pub(super) fn source(&self, view: Arc<BackendView<R>>, connection: &Connection) -> Arc<dyn Source> {
        Arc::new(ViewSource { handle: self.clone(), view, connection: connection.clone() })
    }
}

struct ViewSource<R: Runtime> {
    handle: Handle<R>,
    view: Arc<BackendView<R>>,
    connection: Connection,
}

impl<R: Runtime> Source for ViewSource<R> {
    fn read(
        &self,
        mut locators: RowLocators,
        number: u8,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<(RowLocators, Bytes), Refusal>> {
        let view = self.view.clone();
        let read = move || {
            let result = locators.read(&*view, number, bytes_max);
            Some(result.map(|bytes| (std::mem::take(&mut locators), bytes)))
        };
        Box::pin(async move {
            let result = self.handle.shared.readers.chunked.run(self.connection.clone().into(), read).await?;
            self.handle.convert_read_result(result.map_err(Into::into))
        })
    }
}
