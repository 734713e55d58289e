//! Checks, before `ctl undo` writes anything, whether the cluster will accept the whole plan. It considers the storage
//! quota, prefix quotas, alarms, permissions and the request size limit.
//!
//! The usual remedy for a full quota is a compaction, which would destroy the values that are to be restored. So the
//! advice here is always to raise the quota, and the server's own advice is never passed on.

use tonic::Code;

use super::{
    batch,
    cluster::Cluster,
    command_line::{CommandLine, quote_bytes},
    plan::{Fate, Step, Write},
    report::format_key_count,
};
use crate::{
    cli::{ctl::client::CallError, fail::Failure},
    error::Refusal,
    go,
    mvcc::{Amount, KvRef, RESERVE_PART},
    storage::row_bytes,
    types::{KeyRange, Revision, SubRevision},
    wire::{
        authpb::permission::Type,
        etcdserverpb as pb,
        kontikipb::{PrefixQuota, QuotaListRequest, WhoAmIRequest},
    },
};

/// The bytes that the server's storage quota check adds for each put in a request, on top of its key and value.
const PUT_OVERHEAD_BYTES: u64 = 256;
/// How many times larger etcd's bbolt pages may be than the records stored in them. It scales the storage quota that
/// `undo` recommends.
const PAGE_FACTOR: u64 = 3;
/// Extra bytes in the storage quota that `undo` recommends. etcd keeps several copies of the last bbolt page while
/// rewriting it, and one page may hold a few values of the maximum size.
const REWRITTEN_PAGES_BYTES: u64 = 32 << 20;
/// The size in bytes above which the plan's largest write is tested against the server's `--max-request-bytes`. Smaller
/// writes are assumed to fit.
const PROBED_BYTES_MIN: usize = 8 << 10;

pub const TOO_LARGE: &str = "too large to be written together with a comparison: raise --max-request-bytes";
pub const USE_ANOTHER_USER: &str = "use a user who may write them";
const DISARM: &str = "The alarm NOSPACE stops all puts: run `kontiki ctl alarm disarm`";

/// One prefix quota, with the usage that an undo plan adds to it and whether the plan would exceed its limits.
#[derive(Default)]
struct PrefixUsage {
    quota: PrefixQuota,
    added: Amount,
    deleted_keys: u64,
    lacks_bytes: bool,
    lacks_keys: bool,
}

impl PrefixUsage {
    /// Adds the plan's next write to the prefix's usage, and records whether a member would reject that write for
    /// exceeding the quota.
    fn add(&mut self, fate: Fate, amount: Amount) {
        self.added += amount;
        if fate == Fate::Delete {
            self.deleted_keys += 1;
            return;
        }
        let PrefixQuota { max_bytes, max_keys, used_bytes, used_keys, .. } = self.quota;
        if let Some(max) = max_bytes {
            // A quota has a reserve for writes that only update keys.
            let reserve = if fate == Fate::Revert { max / RESERVE_PART } else { 0 };
            self.lacks_bytes |= used_bytes + self.added.bytes > max + reserve;
        }
        if fate == Fate::Restore
            && let Some(max) = max_keys
        {
            self.lacks_keys |= used_keys + self.added.keys > max + self.deleted_keys;
        }
    }

    /// Returns a message for each limit of the quota that the plan would exceed, with the command that raises it. The
    /// suggested limit leaves other clients as much free space as they currently have.
    fn obstacles(&self, line: &CommandLine) -> Vec<String> {
        let Self { quota, added, .. } = self;
        let mut obstacles = Vec::new();
        if self.lacks_bytes
            && let Some(limit) = quota.max_bytes
        {
            obstacles.push(self.obstacle(line, "bytes", limit, quota.used_bytes, added.bytes));
        }
        if self.lacks_keys
            && let Some(limit) = quota.max_keys
        {
            obstacles.push(self.obstacle(line, "keys", limit, quota.used_keys, added.keys));
        }
        obstacles
    }

    /// Returns the message for one exceeded limit. `unit` is `bytes` or `keys`, which is also the name of its flag.
    fn obstacle(&self, line: &CommandLine, unit: &str, limit: u64, used: u64, added: u64) -> String {
        let prefix = go::quote(&self.quota.prefix);
        let raised = limit.max(used) + added;
        let command = line
            .for_subcommand(&format!("quota set --{unit}={raised} -- {}", quote_bytes(&self.quota.prefix)));
        format!(
            "The prefix {prefix} uses {used} of {limit} {unit}, and the plan adds {added}. Raise its quota:\n  {command}"
        )
    }
}

/// Compares the needs of an undo plan with the quotas, alarms and permissions that one member reports, before anything
/// is written.
#[derive(Default)]
pub struct Preflight {
    status: pb::StatusResponse,
    prefixes: Vec<PrefixUsage>,
    /// The key ranges that the user may write, or `None` if the user is root or the server does not report permissions.
    writable: Option<Vec<KeyRange>>,
    /// The highest revision that the writes counted so far can reach. It is used to estimate sizes, because an encoded
    /// key-value grows with its revision.
    revision: Revision,
    added: Amount,
    puts: u64,
    denied_keys: u64,
    largest: Option<Write>,
    /// The error that prevented listing the prefix quotas. It is `None` if they were listed, or if the server does not
    /// support them.
    pub unlisted: Option<CallError>,
}

impl Preflight {
    /// Reads the prefix quotas, the user's permissions and the member's status from the cluster. Limits that the server
    /// does not report are not checked.
    pub async fn new(cluster: &Cluster) -> Self {
        let (quotas, unlisted) = match cluster.call(QuotaListRequest {}).await {
            Ok(listed) => (listed.quotas, None),
            Err(error) if error.code() == Code::Unimplemented => (Vec::new(), None),
            Err(error) => (Vec::new(), Some(error)),
        };
        let writable = writable_ranges(cluster).await;
        let status = cluster.call(pb::StatusRequest {}).await.unwrap_or_default();
        let prefixes = quotas.into_iter().map(|quota| PrefixUsage { quota, ..Default::default() }).collect();
        Self { status, prefixes, writable, revision: cluster.revision, unlisted, ..Self::default() }
    }

    /// Adds the write of `step`, if it has one, to the space that the plan needs, or counts it as denied if the user
    /// may not write the key.
    pub fn add(&mut self, step: &Step) {
        let Some(write) = &step.write else { return };
        if let Some(ranges) = &self.writable
            && !ranges.iter().any(|range| range.contains(&write.key))
        {
            self.denied_keys += 1;
            return;
        }

        self.revision = self.revision.next();
        let mut kv = KvRef { key: &write.key, ..KvRef::default() };
        if let Some(value) = &write.value {
            let (created, version) = match step.pair.now() {
                Some(now) => (now.created, now.version + 1),
                None => (self.revision, 1),
            };
            kv = KvRef { created, modified: self.revision, version, value, lease: write.lease, ..kv };
            self.puts += 1;
        }
        let row = SubRevision { main: self.revision, sub: 0 }.to_key(write.value.is_none());
        let amount =
            Amount { keys: (step.fate == Fate::Restore).into(), bytes: row_bytes(&row, &kv.encode().0) };

        self.added += amount;
        for prefix in &mut self.prefixes {
            if write.key.starts_with(&prefix.quota.prefix) {
                prefix.add(step.fate, amount);
            }
        }

        let largest_bytes = self.largest.as_ref().map_or(PROBED_BYTES_MIN, batch::size);
        if batch::size(write) > largest_bytes {
            self.largest = Some(write.clone());
        }
    }

    /// Returns a message for each alarm or quota that would stop the plan's writes partway. Each message includes its
    /// remedy, and they are in the order in which to apply the remedies.
    pub fn obstacles(&self, line: &CommandLine) -> Vec<String> {
        if self.has_alarm("alarm:CORRUPT") {
            return vec!["The alarm CORRUPT stops all writes until the cluster is repaired.".into()];
        }
        let mut obstacles = Vec::new();
        let used = self.status.db_size_in_use;
        let quota = self.status.db_size_quota;
        let needed = self.store_bytes();
        if self.puts > 0 && quota > 0 && used.saturating_add_unsigned(needed) >= quota {
            obstacles.push(format!(
                "The store uses {used} of {quota} bytes, and the plan needs {needed}. {}.",
                self.raise_store_quota()
            ));
        }
        if self.puts > 0 && self.has_alarm("alarm:NOSPACE") {
            obstacles.push(format!("{DISARM}."));
        }
        obstacles.extend(self.prefixes.iter().flat_map(|prefix| prefix.obstacles(line)));
        obstacles
    }

    /// Returns whether the member's status lists the alarm `name`, such as `alarm:NOSPACE`.
    fn has_alarm(&self, name: &str) -> bool {
        self.status.errors.iter().any(|error| error.contains(name))
    }

    /// Returns a message, with a remedy, for each reason why the cluster would reject individual keys of the plan:
    /// missing permission or excessive size. The other keys can still be written.
    pub async fn refused_keys(&self, cluster: &Cluster) -> Vec<String> {
        let mut refused = Vec::new();
        if self.denied_keys > 0 {
            refused.push(format!(
                "Permission is denied for {}: {USE_ANOTHER_USER}.",
                format_key_count(self.denied_keys, "")
            ));
        }
        // No call reports the size limit, so the largest write is sent with a comparison that fails. Skip this near the
        // storage quota, or if the quota is unknown (etcd 3.5 reports 0), because even a failing transaction could
        // raise NOSPACE.
        let pb::StatusResponse { db_size, db_size_quota: quota, .. } = self.status;
        if let Some(largest) = &self.largest
            && (quota < 0 || db_size.saturating_add_unsigned(self.store_bytes()) < quota)
        {
            // No key has the mod revision 1, which is that of an empty store.
            let probe =
                batch::compare_and_swap(&[Write { seen_mod_revision: Revision(1), ..largest.clone() }]);
            if cluster.call(probe).await.is_err_and(|error| error.is_too_large()) {
                // Leave a margin, because the log entry also contains the user's name.
                let key = go::quote(&largest.key);
                let bytes = batch::size(largest) + 1024;
                refused.push(format!("The key {key} is {TOO_LARGE} to {bytes}."));
            }
        }
        refused
    }

    /// Converts an error that stopped the plan's writes into a failure. For a full quota, it adds advice to raise the
    /// quota instead of compacting.
    pub fn explain(&self, error: CallError) -> Failure {
        if let Some(cause) = exceeded_prefix_quota(&error) {
            let keys = format_key_count(self.added.keys, "");
            let bytes = self.added.bytes;
            Failure::error(format!(
                "{cause}. The plan adds {keys} and {bytes} bytes: raise the quota to that much above what is used, with \
                 `kontiki ctl quota set` as root"
            ))
        } else if error.is_refusal(Refusal::NoSpace) {
            Failure::error(format!("{error}. {}. {DISARM}", self.raise_store_quota()))
        } else {
            error.into()
        }
    }

    /// Returns the bytes of storage quota that the plan needs: the data that it adds, plus the overhead that the
    /// server's quota check assumes for the last transaction.
    fn store_bytes(&self) -> u64 {
        self.added.bytes + self.puts.min(batch::OPS_MAX as u64) * PUT_OVERHEAD_BYTES
    }

    fn raise_store_quota(&self) -> String {
        let current = self.status.db_size_quota.max(self.status.db_size);
        let bytes = current.saturating_add_unsigned(PAGE_FACTOR * self.store_bytes() + REWRITTEN_PAGES_BYTES);
        format!(
            "Do not compact before the keys are back. Raise quota-backend-bytes to {bytes} in each member's flags or configuration \
             file, and restart one member at a time"
        )
    }
}

/// Returns the key ranges that the user may write, or `None` if the user is root or the server does not report them.
async fn writable_ranges(cluster: &Cluster) -> Option<Vec<KeyRange>> {
    let user = cluster.call(WhoAmIRequest {}).await.ok()?;
    if user.is_root {
        return None;
    }
    let mut ranges = Vec::new();
    for permission in user.permissions {
        if permission.perm_type() != Type::Read {
            ranges.push(KeyRange::from_wire(permission.key, permission.range_end));
        }
    }
    Some(ranges)
}

/// Returns the server's error message without its advice if `error` reports an exceeded prefix quota, and `None` for
/// any other error.
pub fn exceeded_prefix_quota(error: &CallError) -> Option<&str> {
    let CallError::Status(status) = error else { return None };
    let (cause, _) = status.message().rsplit_once(", and the write adds ")?;
    if status.code() == Code::ResourceExhausted { Some(cause) } else { None }
}
