//! The clients of `kontiki bench` that read keys, write keys and renew leases. Each client is a task with one operation
//! in flight, and the clients share connections.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use bytes::Bytes;
use tokio::{sync::mpsc, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, transport::Channel};

use super::{
    keys::{Keys, Random},
    options::{BenchOptions, Common, Load},
    raw,
    report::Tally,
};
use crate::wire::etcdserverpb::{
    self as pb, kv_client::KvClient, lease_client::LeaseClient, request_op::Request,
};

/// How long a client pauses after a failed operation, so that it doesn't flood a server that is down.
const FAILURE_PAUSE: Duration = Duration::from_millis(10);
/// The TTL, in seconds, of the leases that the `keep-alive` workload renews.
const LEASE_TTL: i64 = 600;

/// The state that all benchmark clients share: the options, the keys and the value, the start time, and the operation
/// counters.
pub struct Shared {
    /// The command-line options of the benchmark run.
    pub options: BenchOptions,
    /// All keys that the benchmark may read or write.
    pub keys: Arc<Keys>,
    /// The value that the benchmark's puts write.
    pub value: Bytes,
    /// When the benchmark run began.
    pub start: Instant,
    /// The number of tickets issued so far. A client takes one ticket before each operation.
    claimed_operations: AtomicU64,
    /// The number of operations that have finished, successfully or not, for the progress bar.
    pub finished_operations: AtomicU64,
}

impl Shared {
    /// Creates the state that the clients share. The benchmark's measured time starts with this call.
    pub fn new(options: BenchOptions, keys: Arc<Keys>, value: Bytes) -> Self {
        let start = Instant::now();
        Self {
            options,
            keys,
            value,
            start,
            claimed_operations: AtomicU64::new(0),
            finished_operations: AtomicU64::new(0),
        }
    }

    fn common(&self) -> &Common {
        &self.options.common
    }

    /// Claims the next operation, waits until it is due under `--rate`, and returns its scheduled time. Returns `None`
    /// once `--total` or `--duration` is reached.
    pub async fn claim_operation(&self) -> Option<Instant> {
        let ticket = self.claimed_operations.fetch_add(1, Ordering::Relaxed);
        let due = match self.common().rate {
            0 => Instant::now(),
            rate => {
                let due = self.start + Duration::from_secs_f64(ticket as f64 / rate as f64);
                tokio::time::sleep_until(due).await;
                due
            }
        };
        let is_over = match self.common().duration {
            Some(duration) => due >= self.start + duration,
            None => ticket >= self.common().total,
        };
        if is_over { None } else { Some(due) }
    }

    /// Records an operation's latency, measured from `due`, or its error in `tally`. Pauses briefly after an error.
    pub async fn record_outcome(
        &self,
        tally: &mut Tally,
        kind: &'static str,
        due: Instant,
        outcome: Result<(), Status>,
    ) {
        self.finished_operations.fetch_add(1, Ordering::Relaxed);
        match outcome {
            Ok(()) => tally.record_success(kind, due.elapsed()),
            Err(status) => {
                tally.record_failure(status.message().to_string());
                tokio::time::sleep(FAILURE_PAUSE).await;
            }
        }
    }
}

/// Runs one client of the `put`, `txn-put`, `range` or `mixed` workload, and returns its statistics. `number` is the
/// client's index, which seeds its random choices.
pub async fn run_kv_client(shared: Arc<Shared>, channel: Channel, number: u64) -> Tally {
    let shared = &*shared;
    let mut client = KvClient::new(channel.clone());
    let mut random = Random::new(number + 1);
    let mut tally = Tally::new();
    while let Some(due) = shared.claim_operation().await {
        let (kind, outcome) = match shared.options.load {
            Load::TxnPut { txn_ops } => ("txn-put", txn_put(shared, &mut client, txn_ops, &mut random).await),
            Load::Range { range_keys, serializable } => {
                ("range", range(shared, &channel, range_keys, serializable, &mut random).await)
            }
            Load::Mixed { read_percent, serializable } if random.below(100) < u64::from(read_percent) => {
                ("range", range(shared, &channel, 1, serializable, &mut random).await)
            }
            Load::Put | Load::Mixed { .. } | Load::Watch | Load::KeepAlive | Load::Kubernetes { .. } => {
                let key = shared.keys.get(shared.keys.choose(1, &mut random));
                ("put", put(&mut client, key, shared.value.clone()).await)
            }
        };
        shared.record_outcome(&mut tally, kind, due, outcome).await;
    }
    tally
}

async fn put(client: &mut KvClient<Channel>, key: Bytes, value: Bytes) -> Result<(), Status> {
    client.put(pb::PutRequest { key, value, ..Default::default() }).await.map(drop)
}

async fn txn_put(
    shared: &Shared,
    client: &mut KvClient<Channel>,
    ops: u64,
    random: &mut Random,
) -> Result<(), Status> {
    let first = shared.keys.choose(ops, random);
    let mut puts = Vec::with_capacity(ops as usize);
    for index in first..first + ops {
        let put =
            pb::PutRequest { key: shared.keys.get(index), value: shared.value.clone(), ..Default::default() };
        puts.push(pb::RequestOp { request: Some(Request::RequestPut(put)) });
    }
    client.txn(pb::TxnRequest { success: puts, ..Default::default() }).await.map(drop)
}

async fn range(
    shared: &Shared,
    channel: &Channel,
    count: u64,
    serializable: bool,
    random: &mut Random,
) -> Result<(), Status> {
    let first = shared.keys.choose(count, random);
    let range_end = if count == 1 { Bytes::new() } else { shared.keys.after(first + count - 1) };
    let request =
        pb::RangeRequest { key: shared.keys.get(first), range_end, serializable, ..Default::default() };
    let received = raw::range(channel.clone(), request).await?;
    // Reads of missing keys would give meaningless measurements.
    if received as u64 != count {
        return Err(Status::not_found("some keys are missing; use --fill"));
    }
    Ok(())
}

/// Writes `value` to every key of the key space once, with several concurrent writers. Implements `--fill`.
pub async fn fill(keys: Arc<Keys>, value: Bytes, channels: &[Channel]) -> Result<(), Status> {
    const WRITERS: u64 = 64;
    let mut writers = tokio::task::JoinSet::new();
    for writer in 0..WRITERS {
        let keys = keys.clone();
        let value = value.clone();
        let mut client = KvClient::new(channels[writer as usize % channels.len()].clone());
        writers.spawn(async move {
            for index in (writer..keys.count()).step_by(WRITERS as usize) {
                put(&mut client, keys.get(index), value.clone()).await?;
            }
            Ok(())
        });
    }
    while let Some(joined) = writers.join_next().await {
        let result: Result<(), Status> = joined.map_err(|error| Status::internal(error.to_string()))?;
        result?;
    }
    Ok(())
}

/// Runs one client of the `keep-alive` workload, and returns its statistics. The client renews one lease, and waits for
/// each response before it sends the next request.
pub async fn keep_alive(shared: Arc<Shared>, channel: Channel) -> Tally {
    let mut tally = Tally::new();
    let mut client = LeaseClient::new(channel);
    if let Err(status) = renew_lease_repeatedly(&shared, &mut client, &mut tally).await {
        tally.record_failure(status.message().to_string());
    }
    tally
}

async fn renew_lease_repeatedly(
    shared: &Shared,
    client: &mut LeaseClient<Channel>,
    tally: &mut Tally,
) -> Result<(), Status> {
    let id = client.lease_grant(pb::LeaseGrantRequest { ttl: LEASE_TTL, id: 0 }).await?.into_inner().id;
    let (sender, receiver) = mpsc::channel(1);
    let request = pb::LeaseKeepAliveRequest { id };
    // The stream is opened only after the first request is queued, so opening it counts toward the first operation's
    // latency.
    let mut stream = None;
    let mut unopened_receiver = Some(receiver);
    while let Some(due) = shared.claim_operation().await {
        sender.send(request).await.map_err(|_| stream_closed())?;
        if let Some(receiver) = unopened_receiver.take() {
            stream = Some(client.lease_keep_alive(ReceiverStream::new(receiver)).await?.into_inner());
        }
        let response = match &mut stream {
            Some(stream) => stream.message().await?,
            None => None,
        };
        let outcome = match response {
            Some(response) if response.ttl > 0 => Ok(()),
            Some(_) => Err(Status::not_found("the lease expired")),
            None => return Err(stream_closed()),
        };
        shared.record_outcome(tally, "renewal", due, outcome).await;
    }
    client.lease_revoke(pb::LeaseRevokeRequest { id }).await.map(drop)
}

fn stream_closed() -> Status {
    Status::unavailable("lease keep-alive stream closed")
}
