//! Compares a file's keys with the store's, and writes those that differ in compare-and-swap batches. A key that
//! changes after the comparison is left alone, so each transaction is safe to repeat.

use std::collections::VecDeque;

use bytes::Bytes;
use tonic::Status;

use super::file::Item;
use crate::{
    cli::ctl::{
        client::CallError,
        undo::{
            batch::{self, Limits},
            cluster::{Cluster, decode},
            plan::Write,
        },
    },
    error::Refusal,
    types::{KeyValue, LeaseId, Revision},
    wire::etcdserverpb::{self as pb, response_op::Response},
};

/// What an import would do.
#[derive(Default)]
pub struct Plan {
    /// The keys that the store lacks.
    pub new: Vec<Write>,
    /// The keys that the store lacks, and that had a lease.
    pub leased: Vec<Write>,
    /// The keys that have another value. They keep their leases.
    pub changed: Vec<Write>,
    pub unchanged_keys: usize,
}

/// What an import did.
#[derive(Default)]
pub struct Written {
    pub count: usize,
    /// The keys that were left alone, because they changed after the plan was made.
    pub conflicts: Vec<Bytes>,
    pub too_large: Vec<Bytes>,
}

/// Compares `items` with the store.
pub async fn plan(cluster: &Cluster, items: &[Item]) -> Result<Plan, CallError> {
    let mut plan = Plan::default();
    for items in items.chunks(batch::OPS_MAX) {
        let writes: Vec<Write> = items.iter().map(creation).collect();
        let found = read(cluster, &writes).await?;
        for ((item, write), stored) in items.iter().zip(writes).zip(found) {
            match stored {
                None if item.had_lease => plan.leased.push(write),
                None => plan.new.push(write),
                Some(stored) if stored.value == item.value => plan.unchanged_keys += 1,
                Some(stored) => plan.changed.push(Write {
                    seen_mod_revision: stored.modified,
                    lease: stored.lease,
                    ..write
                }),
            }
        }
    }
    Ok(plan)
}

fn creation(item: &Item) -> Write {
    Write {
        key: item.key.clone(),
        seen_mod_revision: Revision(0),
        value: Some(item.value.clone()),
        lease: LeaseId(0),
    }
}

/// Returns whether a member has refused a transaction for its size, so that each half may pass.
fn is_oversized(error: &CallError) -> bool {
    error.is_refusal(Refusal::TooManyOps) || error.is_too_large()
}

/// Returns the stored state of each key of `writes`.
async fn read(cluster: &Cluster, writes: &[Write]) -> Result<Vec<Option<KeyValue>>, CallError> {
    let mut found = Vec::new();
    let mut keys_max = writes.len();
    while found.len() < writes.len() {
        let unread = &writes[found.len()..];
        let part = &unread[..unread.len().min(keys_max)];
        let response = match part {
            [_] => cluster.call(batch::read(part)).await.map(Some),
            _ => cluster.call_bounded(batch::read(part)).await,
        };
        match response {
            Ok(Some(response)) if response.responses.len() == part.len() => {
                for operation in &response.responses {
                    found.push(stored_key(operation)?);
                }
            }
            Ok(Some(_)) => return Err(Status::internal("the response lacks keys that were read").into()),
            Err(error) if part.len() == 1 || !is_oversized(&error) => return Err(error),
            Ok(None) | Err(_) => keys_max = part.len() / 2,
        }
    }
    Ok(found)
}

fn stored_key(operation: &pb::ResponseOp) -> Result<Option<KeyValue>, CallError> {
    match &operation.response {
        Some(Response::ResponseRange(range)) => range.kvs.first().map(decode).transpose(),
        _ => Err(Status::internal("a read has another kind of response").into()),
    }
}

/// Fails unless the user may carry out all `writes`. It sends them without values, behind comparisons that fail.
pub async fn check_permission(cluster: &Cluster, writes: &[Write]) -> Result<(), CallError> {
    let mut rest = writes;
    let mut keys_max = batch::OPS_MAX;
    while !rest.is_empty() {
        let (part, later) = rest.split_at(rest.len().min(keys_max));
        let probes: Vec<Write> = part
            .iter()
            .map(|write| Write {
                seen_mod_revision: Revision(-1),
                value: Some(Bytes::new()),
                ..write.clone()
            })
            .collect();
        match cluster.call(batch::compare_and_swap(&probes)).await {
            Err(error) if is_oversized(&error) && part.len() > 1 => keys_max = part.len() / 2,
            Err(error) => return Err(error),
            Ok(_) => rest = later,
        }
    }
    Ok(())
}

/// Carries out `writes`, and counts them in `written`, also if it fails.
pub async fn write(cluster: &Cluster, writes: Vec<Write>, written: &mut Written) -> Result<(), CallError> {
    let mut queue = VecDeque::from(writes);
    let mut limits = Limits::default();
    // The parts of a batch that has failed, the next one last.
    let mut parts: Vec<Vec<Write>> = Vec::new();
    while !queue.is_empty() || !parts.is_empty() {
        let mut part = parts.pop().unwrap_or_else(|| queue.drain(..limits.count_fitting(&queue)).collect());
        match cluster.call(batch::compare_and_swap(&part)).await {
            Ok(response) if response.succeeded => {
                written.count += part.len();
                continue;
            }
            Ok(_) => {
                let before = part.len();
                part = without_changed(cluster, part, written).await?;
                if part.len() < before {
                    if !part.is_empty() {
                        parts.push(part);
                    }
                    continue;
                }
                // A key was created and deleted again.
                if let [write] = &part[..] {
                    written.conflicts.push(write.key.clone());
                    continue;
                }
            }
            Err(error) if !is_oversized(&error) => return Err(error),
            Err(_) if part.len() == 1 => {
                written.too_large.push(part[0].key.clone());
                continue;
            }
            Err(error) if error.is_refusal(Refusal::TooManyOps) => limits.lower_ops_limit(&part),
            Err(_) => limits.lower_bytes_limit(&part),
        }
        let second_half = part.split_off(part.len() / 2);
        parts.extend([second_half, part]);
    }
    Ok(())
}

/// Returns those of `writes` whose keys are as the plan saw them, and records the others in `written`.
async fn without_changed(
    cluster: &Cluster,
    writes: Vec<Write>,
    written: &mut Written,
) -> Result<Vec<Write>, CallError> {
    let found = read(cluster, &writes).await?;
    let mut unchanged = Vec::new();
    for (write, stored) in writes.into_iter().zip(found) {
        if write.is_applicable(stored.as_ref()) {
            unchanged.push(write);
        } else if write.is_done(stored.as_ref()) {
            // An attempt whose response was lost has written it.
            written.count += 1;
        } else {
            written.conflicts.push(write.key);
        }
    }
    Ok(unchanged)
}
