//! Applies the confirmed plan of `ctl undo` to the cluster, one transaction at a time.
//!
//! Each transaction compares the mod revisions of its keys with those that the plan saw, so it is safe to repeat and
//! never overwrites a later change. If a transaction fails because of some of its keys, the other keys are retried
//! without them.

use std::collections::VecDeque;

use indicatif::ProgressBar;

use super::{
    batch::{self, Limits},
    cluster::{Cluster, Leases, decode},
    plan::Write,
    preflight::{Preflight, TOO_LARGE, USE_ANOTHER_USER, exceeded_prefix_quota},
    report::{Missed, Report, Written},
    spool::Spool,
};
use crate::{
    cli::{
        ctl::client::CallError,
        fail::{Exit, Failure, Outcome},
    },
    error::Refusal,
    go,
    types::{KeyValue, LeaseId},
    wire::etcdserverpb::{self as pb, response_op::Response},
};

/// The number of consecutive keys that may fail with "permission denied" before the rest of the plan is abandoned.
const DENIED_MAX: u32 = 100;
/// How many times in a row a transaction's comparison may fail although a re-read finds no conflict, as happens when a
/// key is repeatedly created and deleted. After that, the batch is split, or its only key is reported as a conflict.
const COMPARE_ATTEMPTS_MAX: u32 = 3;

pub struct Writer<'a> {
    cluster: &'a Cluster,
    report: &'a Report,
    bar: &'a ProgressBar,
    preflight: &'a Preflight,
    substitute: Option<LeaseId>,
    limits: Limits,
    leases: Leases,
    /// A stack of the sub-batches of the current batch that have yet to be sent. The last element is sent next.
    parts: Vec<Vec<Write>>,
    consecutive_denied_keys: u32,
    failed_compares: u32,
    pub written: Written,
}

impl<'a> Writer<'a> {
    pub fn new(
        cluster: &'a Cluster,
        report: &'a Report,
        bar: &'a ProgressBar,
        preflight: &'a Preflight,
        substitute: Option<LeaseId>,
    ) -> Self {
        Self {
            cluster,
            report,
            bar,
            preflight,
            substitute,
            limits: Limits::default(),
            leases: Leases::default(),
            parts: Vec::new(),
            consecutive_denied_keys: 0,
            failed_compares: 0,
            written: Written::default(),
        }
    }

    /// Applies all writes in `plan` in batches. Keys that fail individually are reported and skipped; any other error
    /// stops the run.
    pub async fn write_all(&mut self, plan: Spool) -> Outcome {
        let mut writes = plan.into_writes().map_err(spool_read_failure)?;
        let mut queue = VecDeque::new();
        loop {
            // Read ahead until the queue holds more than one transaction takes.
            while self.limits.count_fitting(&queue) == queue.len()
                && let Some(write) = writes.next()
            {
                queue.push_back(write.map_err(spool_read_failure)?);
            }
            if queue.is_empty() {
                return Ok(());
            }

            let count = self.limits.count_fitting(&queue);
            self.parts.push(queue.drain(..count).collect());
            while let Some(part) = self.parts.pop() {
                self.send(part).await?;
                self.bar.set_position(self.written.total());
            }
        }
    }

    async fn send(&mut self, part: Vec<Write>) -> Outcome {
        let batch = self.with_live_leases(part)?;
        if batch.is_empty() {
            return Ok(());
        }
        match self.cluster.call(batch::compare_and_swap(&batch)).await {
            Ok(response) if response.succeeded => {
                for write in &batch {
                    self.written.add(write);
                }
                self.written.revision = response.header.map(|header| header.revision);
                self.consecutive_denied_keys = 0;
                self.failed_compares = 0;
                Ok(())
            }
            Ok(_) => self.drop_conflicts(batch).await,
            Err(error) => self.handle_rejection(batch, error),
        }
    }

    /// Returns the writes in `part` that can still be applied. A write whose lease has been lost since planning gets
    /// the `--lost-lease` substitute, or is reported as missed if there is no usable substitute.
    fn with_live_leases(&mut self, part: Vec<Write>) -> Result<Vec<Write>, Failure> {
        let mut live = Vec::new();
        for write in part {
            if !self.leases.is_lost(write.lease) {
                live.push(write);
            } else if let Some(lease) = self.substitute
                && !self.leases.is_lost(lease)
            {
                live.push(Write { lease, ..write });
            } else {
                self.record_miss(&write, Missed::LostLease, "its lease has ended since the plan was made")?;
            }
        }
        Ok(live)
    }

    /// Handles a batch whose comparison failed. Re-reads its keys, reports those that changed since planning as
    /// conflicts, and queues the unchanged ones again.
    async fn drop_conflicts(&mut self, batch: Vec<Write>) -> Outcome {
        let read = match batch.len() {
            1 => Some(self.cluster.call(batch::read(&batch)).await?),
            _ => self.cluster.call_bounded(batch::read(&batch)).await?,
        };
        let Some(read) = read.filter(|read| read.responses.len() == batch.len()) else {
            return self.split(batch, Missed::Conflict, CHANGED);
        };

        let mut unchanged = Vec::new();
        let before = batch.len();
        for (write, response) in batch.into_iter().zip(&read.responses) {
            let now = decode_key(response)?;
            if write.is_applicable(now.as_ref()) {
                unchanged.push(write);
            } else if write.is_done(now.as_ref()) {
                // Already written, by an attempt whose response was lost or by another run.
                self.written.add(&write);
            } else {
                self.record_miss(&write, Missed::Conflict, CHANGED)?;
            }
        }

        self.failed_compares = if unchanged.len() < before { 0 } else { self.failed_compares + 1 };
        if self.failed_compares >= COMPARE_ATTEMPTS_MAX {
            self.failed_compares = 0;
            return self.split(unchanged, Missed::Conflict, CHANGED);
        }
        self.parts.push(unchanged);
        Ok(())
    }

    /// Handles a batch that the cluster rejected with `error`. If some of its keys may be the cause, splits it to find
    /// them. Any other error stops the run.
    fn handle_rejection(&mut self, batch: Vec<Write>, error: CallError) -> Outcome {
        if error.is_refusal(Refusal::TooManyOps) && batch.len() > 1 {
            self.limits.lower_ops_limit(&batch);
        } else if error.is_too_large() {
            self.limits.lower_bytes_limit(&batch);
            return self.split(batch, Missed::Refused, &format!("it is {TOO_LARGE}"));
        } else if error.is_refusal(Refusal::LeaseNotFound)
            && batch.iter().any(|write| write.lease != LeaseId(0))
        {
            if let [write] = &batch[..] {
                self.leases.mark_lost(write.lease);
                self.parts.push(batch);
                return Ok(());
            }
        } else if error.is_refusal(Refusal::PermissionDenied) {
            if batch.len() == 1 {
                self.consecutive_denied_keys += 1;
            }
            if self.consecutive_denied_keys > DENIED_MAX {
                let text = format!("{error} for {DENIED_MAX} keys in a row: {USE_ANOTHER_USER}");
                return Err(Failure::new(Exit::Error, text));
            }
        } else if exceeded_prefix_quota(&error).is_some()
            && batch.iter().any(|write| write.fate() != batch[0].fate())
        {
            // The halves may fit: a quota credits a deletion only after its transaction, and has a reserve for those
            // that only update.
        } else {
            return Err(self.preflight.explain(error));
        }
        self.split(batch, Missed::Refused, &error.to_string())
    }

    /// Splits a failed batch and queues both halves. A batch of one key is instead reported as not written, for the
    /// reason `missed`.
    fn split(&mut self, mut batch: Vec<Write>, missed: Missed, why: &str) -> Outcome {
        if let [write] = &batch[..] {
            return self.record_miss(write, missed, why);
        }
        let second = batch.split_off(batch.len() / 2);
        self.parts.extend([second, batch]);
        Ok(())
    }

    fn record_miss(&mut self, write: &Write, missed: Missed, why: &str) -> Outcome {
        let count = self.written.record_miss(missed);
        self.bar.suspend(|| self.report.missed(&write.key, missed, why, count))
    }
}

const CHANGED: &str = "it has changed since the plan was made";

/// Returns the failure for an error in reading the spooled plan.
fn spool_read_failure(error: std::io::Error) -> Failure {
    Failure::new(Exit::Io, format!("failed to read the plan's file: {}", go::io_text(&error)))
}

fn decode_key(response: &pb::ResponseOp) -> Result<Option<KeyValue>, CallError> {
    match &response.response {
        Some(Response::ResponseRange(range)) => range.kvs.first().map(decode).transpose(),
        _ => Err(tonic::Status::internal("the response to a read has no range").into()),
    }
}
