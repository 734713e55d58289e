//! Implements the load tests `ctl check perf` and `ctl check datascale`. Both write keys from many clients, and report
//! whether the cluster was fast enough or how much memory the keys used. They delete the keys afterwards, even after an
//! interrupt.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    time::Duration,
};

use bytes::Bytes;
use futures_util::future::join_all;
use tokio::{
    signal::unix::SignalKind,
    time::{Instant, sleep_until},
};

use super::{
    Context, Session,
    client::{CallError, Client, Retry},
    emit,
    fail::{Exit, Failure, Outcome},
    listen_for,
    progress::Progress,
};
use crate::{cli::words, go, types::prefix_end, wire::etcdserverpb as pb};

/// How long `check perf` writes.
const PERF_TIME: Duration = Duration::from_secs(60);
/// The timeout for each cleanup request after a check: deleting the test keys, compacting or defragmenting.
const CLEANUP_MAX: Duration = Duration::from_secs(30);
/// The highest latency of any write, in seconds, with which `check perf` passes.
const SLOWEST_MAX: f64 = 0.5;
/// The highest standard deviation of the write latencies, in seconds, with which `check perf` passes.
const DEVIATION_MAX: f64 = 0.1;
/// The fraction of the target write rate that the cluster must exceed to pass `check perf`.
const THROUGHPUT_MIN: f64 = 0.9;

/// The workload that a value of `--load` selects.
struct Load {
    clients: usize,
    /// The target writes per second for `check perf`, or the total number of keys for `check datascale`.
    amount: u64,
}

const PERF: [Load; 4] = [
    Load { clients: 50, amount: 150 },
    Load { clients: 200, amount: 1_000 },
    Load { clients: 500, amount: 8_000 },
    Load { clients: 1_000, amount: 15_000 },
];

const DATASCALE: [Load; 4] = [
    Load { clients: 50, amount: 10_000 },
    Load { clients: 200, amount: 100_000 },
    Load { clients: 500, amount: 1_000_000 },
    Load { clients: 1_000, amount: 3_000_000 },
];

/// The sizes in bytes of a test key (excluding the prefix) and of its value.
#[derive(Clone, Copy)]
struct Sizes {
    key: usize,
    value: usize,
}

/// The latencies and errors of the writes of a check.
#[derive(Default)]
struct Tally {
    /// The latency of each successful write, in seconds.
    seconds: Vec<f64>,
    /// The number of failed writes for each error message.
    errors: BTreeMap<String, u64>,
}

impl Tally {
    fn count(&self) -> u64 {
        self.seconds.len() as u64 + self.errors.values().sum::<u64>()
    }

    fn errors(&self) -> String {
        if self.errors.is_empty() {
            return String::new();
        }
        let lines = self.errors.iter().map(|(error, count)| format!("FAIL: ERROR({error}) -> {count}\n"));
        format!("FAIL: too many errors\n{}", lines.collect::<String>())
    }

    /// Returns the report of `check perf` and whether the cluster passed. `took` is the duration of the run, and `rate`
    /// is the target in writes per second.
    fn verdict(&self, took: Duration, rate: u64) -> (String, bool) {
        let count = self.seconds.len() as f64;
        let throughput = count / took.as_secs_f64();
        let mean = self.seconds.iter().sum::<f64>() / count.max(1.0);
        let squares: f64 = self.seconds.iter().map(|second| (second - mean).powi(2)).sum();
        let deviation = (squares / count.max(1.0)).sqrt();
        let slowest = self.seconds.iter().copied().fold(0.0, f64::max);

        let throughput_ok = throughput / rate as f64 > THROUGHPUT_MIN;
        let slowest_ok = slowest <= SLOWEST_MAX;
        let deviation_ok = deviation <= DEVIATION_MAX;
        let passed = self.errors.is_empty() && throughput_ok && slowest_ok && deviation_ok;

        let mut text = self.errors();
        text += if throughput_ok { "PASS: Throughput is" } else { "FAIL: Throughput too low:" };
        text += &format!(" {} writes/s\n", throughput as u64 + 1);
        text += if slowest_ok { "PASS: Slowest request took" } else { "Slowest request took too long:" };
        text += &format!(" {slowest:.6}s\n");
        text += if deviation_ok { "PASS: Stddev is" } else { "Stddev too high:" };
        text += &format!(" {deviation:.6}s\n");
        text += if passed { "PASS\n" } else { "FAIL\n" };
        (text, passed)
    }
}

/// A run of `check perf` or `check datascale`: its options, and the clients that write the test keys.
struct Check {
    session: Session,
    clients: Vec<Client>,
    prefix: Bytes,
    amount: u64,
    compact: bool,
    defrag: bool,
}

impl Check {
    /// Connects, and fails if the test prefix already has keys. That error message suggests a `del` command, which it
    /// encloses in `quote`.
    async fn begin(context: Context, loads: &[Load; 4], quote: &str) -> Result<Self, Failure> {
        let flags = &context.flags;
        let load = match flags.text("load") {
            "s" | "small" => &loads[0],
            "m" | "medium" => &loads[1],
            "l" | "large" => &loads[2],
            "xl" | "xLarge" => &loads[3],
            other => return Err(Failure::new(Exit::BadFeature, format!("unknown load option {other}"))),
        };
        let prefix = words::bytes(flags.text("prefix"));
        let is_default = !flags.is_given("prefix");
        let compact = flags.is_on("auto-compact");
        let defrag = flags.is_on("auto-defrag");

        let session = context.connect().await?;
        let (key, range_end) = range(&prefix);
        let request = pb::RangeRequest { key, range_end, limit: 1, ..Default::default() };
        let existing = session.client.call(None, Retry::Repeatable, request).await?;
        if !existing.kvs.is_empty() {
            let shown = go::quote(&prefix);
            let command = format!("{quote}etcdctl del --prefix {}{quote}", prefix.escape_ascii());
            // Only the keys under the default prefix are known to be left over from a check.
            let text = if is_default {
                format!("prefix {shown} has keys. Delete with {command} first")
            } else {
                format!("prefix {shown} has keys. Give a --prefix that has none")
            };
            return Err(Failure::new(Exit::BadInput, text));
        }
        let clients = (0..load.clients).map(|_| session.client.with_own_pool()).collect();
        Ok(Self { session, clients, prefix, amount: load.amount, compact, defrag })
    }

    /// Writes keys from all clients until `due` returns `None`. `due` maps the sequence number of a write to its start
    /// time, and `watch` runs concurrently to show progress. Returns `false` if SIGINT stopped the writes.
    async fn write(
        &self,
        sizes: Sizes,
        tally: &RefCell<Tally>,
        due: impl Fn(u64) -> Option<Instant>,
        watch: impl Future<Output = Outcome>,
    ) -> Result<bool, Failure> {
        // The writers share these, so each `async move` block takes references.
        let next = &Cell::new(0);
        let value = &Bytes::from(vec![0; sizes.value]);
        let due = &due;
        let writers = self.clients.iter().map(|client| async move {
            while let Some(due_at) = due(next.get()) {
                let number = next.get();
                next.set(number + 1);
                let key = self.key(number, sizes.key);
                sleep_until(due_at).await;

                let request = pb::PutRequest { key, value: value.clone(), ..Default::default() };
                let start = Instant::now();
                let result = client.call(None, Retry::Once, request).await;
                let mut tally = tally.borrow_mut();
                match result {
                    Ok(_) => tally.seconds.push(start.elapsed().as_secs_f64()),
                    Err(error) => *tally.errors.entry(error.to_string()).or_default() += 1,
                }
            }
        });

        let mut interrupt = listen_for(SignalKind::interrupt())?;
        tokio::select! {
            biased;
            _ = interrupt.recv() => Ok(false),
            _ = join_all(writers) => Ok(true),
            outcome = watch => outcome.map(|()| true),
        }
    }

    /// Returns the test key for the write `number`: the prefix followed by `bytes` bytes. Consecutive numbers give keys
    /// that sort far apart, as random keys would.
    fn key(&self, number: u64, bytes: usize) -> Bytes {
        const SPREAD: u64 = 0x9e37_79b9_7f4a_7c15;
        let mut key = vec![0; self.prefix.len() + bytes];
        key[..self.prefix.len()].copy_from_slice(&self.prefix);
        key[self.prefix.len()..][..8].copy_from_slice(&number.wrapping_mul(SPREAD).to_be_bytes());
        key.into()
    }

    /// Deletes all keys under the test prefix, and returns the revision of the deletion.
    async fn delete(&self) -> Result<i64, CallError> {
        let (key, range_end) = range(&self.prefix);
        let request = pb::DeleteRangeRequest { key, range_end, ..Default::default() };
        let response = self.session.client.call(Some(CLEANUP_MAX), Retry::Once, request).await?;
        Ok(response.header.map_or(0, |header| header.revision))
    }

    /// Compacts up to `revision` if `--auto-compact` is set, then defragments each endpoint if `--auto-defrag` is set.
    async fn compact_and_defrag(&self, revision: Option<i64>) -> Outcome {
        if let Some(revision) = revision
            && self.compact
        {
            emit(format!("Compacting with revision {revision}\n").into())?;
            let request = pb::CompactionRequest { revision, physical: true };
            self.session.client.call(Some(CLEANUP_MAX), Retry::Once, request).await?;
            emit(format!("Compacted with revision {revision}\n").into())?;
        }
        if self.defrag {
            for endpoint in self.session.settings.endpoints.iter() {
                let shown = go::quote(endpoint.as_bytes());
                emit(format!("Defragmenting {shown}\n").into())?;
                let client = self.session.client.for_endpoint(endpoint);
                client.call(Some(CLEANUP_MAX), Retry::Once, pb::DefragmentRequest {}).await?;
                emit(format!("Defragmented {shown}\n").into())?;
            }
        }
        Ok(())
    }

    /// Returns the resident memory of the first endpoint's process in bytes, read from `/metrics`. `when` is "before"
    /// or "after", for the error message.
    async fn fetch_resident_bytes(&self, when: &str) -> Result<f64, Failure> {
        let endpoint = self.session.settings.endpoints.first().expect("session has no endpoints");
        let why = match self.session.settings.security.get(endpoint, "/metrics").await {
            Ok(metrics) => match parse_resident_bytes(&metrics) {
                Some(bytes) => return Ok(bytes),
                None => "could not find: process_resident_memory_bytes".to_owned(),
            },
            Err(error) => format!("fetch error: {error}"),
        };
        let what = "FAIL: Could not read process_resident_memory_bytes";
        emit(format!("{why}\n{what} {when} the put operations.\n").into())?;
        Err(Failure::silent(Exit::Error))
    }
}

/// Returns the process's resident memory from a page of Prometheus `metrics`.
fn parse_resident_bytes(metrics: &str) -> Option<f64> {
    let number = metrics.lines().find_map(|line| line.strip_prefix("process_resident_memory_bytes "))?;
    number.trim().parse().ok()
}

/// Returns the key and range end that cover all keys with `prefix`.
fn range(prefix: &Bytes) -> (Bytes, Bytes) {
    (prefix.clone(), prefix_end(prefix))
}

/// Runs `check perf`, which tests whether the cluster sustains the write rate of the chosen `--load` with low latency.
pub async fn perf(context: Context) -> Outcome {
    let check = Check::begin(context, &PERF, "'").await?;
    let tally = RefCell::<Tally>::default();
    let progress = Progress::start(PERF_TIME.as_secs());
    let start = Instant::now();
    let due = |number| {
        let after = Duration::from_secs_f64(number as f64 / check.amount as f64);
        if after < PERF_TIME { Some(start + after) } else { None }
    };
    let show_progress = progress.show(|| progress.elapsed().as_secs().min(PERF_TIME.as_secs()));
    check.write(Sizes { key: 256, value: 1024 }, &tally, due, show_progress).await?;
    let took = progress.elapsed();
    progress.finish(PERF_TIME.as_secs())?;

    let deleted = check.delete().await;
    if let Err(error) = &deleted {
        emit(format!("FAIL: Cleanup failed during key deletion: ERROR({error})\n").into())?;
    }
    check.compact_and_defrag(deleted.ok()).await?;

    let (text, passed) = tally.borrow().verdict(took, check.amount);
    emit(text.into())?;
    if passed { Ok(()) } else { Err(Failure::silent(Exit::Error)) }
}

/// Runs `check datascale`, which writes the number of keys set by `--load` and reports how much the memory use of the
/// first endpoint grew.
pub async fn datascale(context: Context) -> Outcome {
    let check = Check::begin(context, &DATASCALE, "").await?;
    let sizes = Sizes { key: 512, value: 512 };
    let before = check.fetch_resident_bytes("before").await?;
    let keys = check.amount;
    let clients = check.clients.len();
    let bytes = sizes.key + sizes.value;
    let load = format!("{keys} key-value pairs, {bytes} bytes per key-value, {clients} concurrent clients");
    emit(format!("Start data scale check for work load [{load}].\n").into())?;

    let tally = RefCell::<Tally>::default();
    let progress = Progress::start(keys);
    let writes_done = || tally.borrow().count();
    let due = |number| if number < keys { Some(Instant::now()) } else { None };
    let completed = check.write(sizes, &tally, due, progress.show(writes_done)).await?;
    progress.finish(writes_done())?;

    // A failure to read the memory is returned only below, so that the test keys are deleted first.
    let after = check.fetch_resident_bytes("after").await;
    let revision = check.delete().await?;
    check.compact_and_defrag(Some(revision)).await?;

    if !completed {
        return Err(Failure::new(Exit::Error, "interrupted; the test keys were deleted"));
    }
    let errors = tally.borrow().errors();
    if !errors.is_empty() {
        emit(errors.into())?;
        return Err(Failure::silent(Exit::Error));
    }
    let used = (after? - before) / f64::from(1 << 20);
    emit(format!("PASS: Approximate system memory used : {used:.2} MB.\n").into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn perf_verdict_checks_throughput_latency_and_errors() {
        let verdict = |seconds: Vec<f64>, errors: &[&str]| {
            let errors = errors.iter().map(|error| ((*error).to_owned(), 2)).collect();
            Tally { seconds, errors }.verdict(Duration::from_secs(1), 100)
        };
        let good = "PASS: Throughput is 96 writes/s\nPASS: Slowest request took 0.002000s\n\
                    PASS: Stddev is 0.000000s\nPASS\n";
        assert_eq!(verdict(vec![0.002; 95], &[]), (good.into(), true));
        let slow = verdict([vec![0.002; 80], vec![0.9; 9]].concat(), &["gone"]);
        let bad = "FAIL: too many errors\nFAIL: ERROR(gone) -> 2\nFAIL: Throughput too low: 90 writes/s\n\
                   Slowest request took too long: 0.900000s\nStddev too high: 0.270740s\nFAIL\n";
        assert_eq!(slow, (bad.into(), false));
        assert!(!verdict(Vec::new(), &[]).1);
    }
}
