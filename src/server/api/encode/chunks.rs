//! Sends a large response message in chunks, as fast as the client reads them, and reads deferred values from the
//! backend along the way. Each chunk holds its permit from the memory budget until it has been written to the socket.

use std::{
    io::Write as _,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use async_stream::try_stream;
use bytes::Bytes;
use flate2::{Compression, write::GzEncoder};
use futures_util::{StreamExt as _, stream::BoxStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::Status;

use super::parts::Parts;
use crate::{
    mvcc::RowLocators,
    server::api::{
        budget::{Budget, LARGE_VALUE_BYTES, Pace, Permit, Reservation},
        requester::{ALLOWANCE_BYTES, Connection},
        stall::watch_for_stall,
    },
};

/// The size of one chunk of a large response, chosen so that two chunks fit in a connection's private allowance.
pub(crate) const CHUNK_BYTES: usize = ALLOWANCE_BYTES / 2;

/// How many bytes of deferred values are read from the backend at once, while the budget has memory to spare.
const BATCH_BYTES: usize = 512 << 10;

/// How long a large value waits for a buffer of its size. The wait is repeated, up to `BUFFER_WAITS_MAX` times, while
/// the connection is still sending other responses, because those will release their buffers.
const BUFFER_WAIT: Duration = Duration::from_millis(300);
const BUFFER_WAITS_MAX: usize = 100;

/// Limits overdrafts of a full buffer pool. Once a connection holds this many bytes, its messages may exceed the pool
/// only by `STARVED_CHUNK_BYTES` at a time, and only after waiting `STARVED_AFTER` in vain.
const OVERDRAFT_BYTES_MAX: usize = 2 << 20;
const STARVED_CHUNK_BYTES: usize = 8 << 10;
const STARVED_AFTER: Duration = Duration::from_secs(1);

pub(super) type Chunks = BoxStream<'static, Result<Bytes, Status>>;

/// Returns the five-byte gRPC prefix for a message of length `bytes`. Fails if the length does not fit in 32 bits.
fn grpc_prefix(is_compressed: bool, bytes: usize) -> Result<[u8; 5], Status> {
    let Ok(length) = u32::try_from(bytes) else {
        return Err(Status::resource_exhausted(format!("grpc: message too large ({bytes} bytes)")));
    };
    let mut prefix = [is_compressed.into(), 0, 0, 0, 0];
    prefix[1..].copy_from_slice(&length.to_be_bytes());
    Ok(prefix)
}

/// Returns the stream of chunks for one message, starting with its gRPC prefix. Compression needs the whole message in
/// memory. If the budget can't spare that, the message is sent uncompressed, which gRPC allows per message.
pub(super) fn message_chunks(
    mut parts: Parts,
    budget: &Arc<Budget>,
    reservation: Reservation,
    compresses: bool,
) -> Result<Chunks, Status> {
    // Request more than the connection's allowance, which must stay free for the message's own chunks.
    let bytes =
        if parts.bytes > CHUNK_BYTES / 2 { parts.bytes.max(ALLOWANCE_BYTES + 1) } else { parts.bytes };
    let compression_permit = if compresses { budget.spare(reservation.connection(), bytes) } else { None };
    let Some(mut permit) = compression_permit else {
        parts.prepend(Bytes::copy_from_slice(&grpc_prefix(false, parts.bytes)?));
        return Ok(chunk_stream(parts, budget.clone(), reservation));
    };

    let mut chunks = chunk_stream(parts, budget.clone(), reservation);
    Ok(Box::pin(try_stream! {
        let mut plain = Vec::with_capacity(bytes);
        while let Some(chunk) = chunks.next().await {
            plain.extend_from_slice(&chunk?);
        }

        let mut zipped =
            if plain.len() > CHUNK_BYTES { compress_on_blocking_thread(plain).await? } else { compress(plain)? };
        permit.shrink_to(zipped.len());
        zipped = Permit::tie(permit, zipped);
        while !zipped.is_empty() {
            yield zipped.split_to(zipped.len().min(CHUNK_BYTES));
        }
    }))
}

/// Runs [`compress`] on a blocking thread.
#[allow(deprecated, reason = "madsim warns of blocking tasks, and runs them like any other")]
async fn compress_on_blocking_thread(plain: Vec<u8>) -> Result<Bytes, Status> {
    /// Limits concurrent compressions, since each needs a thread and about a third of a megabyte.
    static THREADS: Semaphore = Semaphore::const_new(2);
    let thread_permit = THREADS.acquire().await;
    let task = tokio::task::spawn_blocking(move || {
        let zipped = compress(plain);
        // The task owns the permit, because it keeps running if this future is dropped.
        drop(thread_permit);
        zipped
    });
    task.await.map_err(|error| Status::from_error(error.into()))?
}

fn compress(plain: Vec<u8>) -> Result<Bytes, Status> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::default());
    encoder.write_all(&plain)?;
    let zipped = encoder.finish()?;
    drop(plain);
    Ok([&grpc_prefix(true, zipped.len())?, &zipped[..]].concat().into())
}

/// Returns the chunks of `parts`, uncompressed. Starts stall detection if the message pins memory or backend rows.
fn chunk_stream(mut parts: Parts, budget: Arc<Budget>, reservation: Reservation) -> Chunks {
    let pace = Pace::new(reservation.connection());
    let mut unsent_bytes = parts.bytes;
    if reservation.plan.is_some()
        || reservation.holds_more()
        || parts.has_unread()
        || reservation.bytes() > LARGE_VALUE_BYTES
    {
        watch_for_stall(&budget, &pace, &budget.plans, reservation.externally_held_bytes);
    }

    let mut buffers = Buffers {
        budget,
        connection: pace.connection.clone(),
        waits: true,
        is_starved: false,
        overdraft: Arc::new(Semaphore::new(1)),
    };
    Box::pin(try_stream! {
        // The key-values that are in memory precede all deferred values.
        let permits = reservation.take_value_permits();
        let mut value_permits = if permits.is_empty() { None } else { Some(Arc::new(permits)) };

        while !parts.is_empty() {
            if let Some(source) = &reservation.placeholders {
                pace.server_work(parts.replace_placeholders(&**source)).await?;
            }
            let Some((number, mut deferred)) = parts.take_unread() else {
                let bytes = unsent_bytes.min(CHUNK_BYTES);
                let chunk = match &value_permits {
                    Some(value_permits) => Permit::tie(value_permits.clone(), parts.encode(bytes)),
                    None => {
                        let (bytes, buffer) = buffers.reserve_chunk(bytes).await;
                        Permit::tie(buffer, parts.encode(bytes))
                    }
                };
                unsent_bytes -= chunk.len();
                pace.advance(chunk.len());
                yield chunk;
                continue;
            };

            value_permits = None;
            unsent_bytes -= deferred.unread();
            while let Some(locators) = deferred.chunks.front() {
                let (bytes, permit) = buffers.reserve_batch(locators).await;
                let values = pace.server_work(deferred.read(number, bytes)).await?;
                let mut batch = Permit::tie(permit, values);
                while !batch.is_empty() {
                    let chunk = batch.split_to(batch.len().min(2 * CHUNK_BYTES));
                    pace.advance(chunk.len());
                    yield chunk;
                }
            }
        }
    })
}

/// The permits for one response chunk or one batch of values: the memory, and the message's overdraft token if the
/// memory exceeds the pool.
type Buffer = (Permit, Option<OwnedSemaphorePermit>);

/// Reserves buffer memory for the successive chunks of one response message.
struct Buffers {
    budget: Arc<Budget>,
    connection: Connection,
    /// Whether a large value should wait for a buffer of its full size. Cleared after such a wait times out, and set
    /// again once the pool has spare memory.
    waits: bool,
    is_starved: bool,
    /// A token that lets one chunk at a time exceed a full pool. The connection's private allowance is not enough,
    /// because streams that the client does not read may hold all of it.
    overdraft: Arc<Semaphore>,
}

impl Buffers {
    /// Reserves memory for the next response chunk. Returns the granted size, which is at most `bytes`, and the
    /// permits.
    async fn reserve_chunk(&mut self, bytes: usize) -> (usize, Buffer) {
        let pool = &self.budget.buffers;
        let connection = &self.connection;
        let is_heavy = pool.held_by(connection) >= OVERDRAFT_BYTES_MAX;
        let overdraft = async {
            let token = self.overdraft.clone().acquire_owned().await.ok();
            if is_heavy && !self.is_starved {
                self.budget.scheduler.sleep(STARVED_AFTER).await;
            }
            token
        };
        let token = tokio::select! {
            biased;
            permit = pool.acquire("", connection, bytes) => return (bytes, (permit, None)),
            token = overdraft => token,
        };

        self.is_starved = is_heavy;
        let bytes = if is_heavy { bytes.min(STARVED_CHUNK_BYTES) } else { bytes };
        (bytes, (pool.force(connection, bytes), token))
    }

    /// Reserves memory for the next backend read of the deferred values at `locators`. Returns how many bytes to read,
    /// and the permits.
    async fn reserve_batch(&mut self, locators: &RowLocators) -> (usize, Buffer) {
        let pool = &self.budget.buffers;
        let connection = &self.connection;
        let field = locators.next_field();
        let batch = locators.unread().min(BATCH_BYTES).max(field);
        if let Some(permit) = self.budget.spare(connection, batch) {
            self.waits |= permit.is_pooled();
            return (batch, (permit, None));
        }

        if field > LARGE_VALUE_BYTES && self.waits {
            let timeout = async {
                // A client that is busy with its earlier responses may pause for a moment.
                if pool.held_by(connection) >= field {
                    self.budget.scheduler.sleep(STARVED_AFTER).await;
                }
                for _ in 0..BUFFER_WAITS_MAX {
                    let before = connection.transferred().load(Relaxed);
                    self.budget.scheduler.sleep(BUFFER_WAIT).await;
                    if connection.transferred().load(Relaxed) - before < CHUNK_BYTES as u64 {
                        break;
                    }
                }
            };
            tokio::select! {
                biased;
                permit = pool.acquire("", connection, field) => return (field, (permit, None)),
                () = timeout => self.waits = false,
            }
        }
        self.reserve_chunk(batch.min(CHUNK_BYTES)).await
    }
}
