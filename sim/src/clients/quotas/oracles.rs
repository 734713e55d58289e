//! The oracles of the quota workload, which run periodically during the run. That a rejected write has no effect is
//! checked elsewhere, by the rule `linear/refused-but-done`.
//!
//! | rule | requirement |
//! |---|---|
//! | `quota/kept` | a backend stores the quotas that were acknowledged up to its applied index, or later ones |
//! | `quota/used` | the limits and usage that a member reports match its backend rows |
//! | `quota/refusal` | a quota error names a limit that was in force during the call and covers one of the call's puts |
//! | `quota/exceeded` | applied writes exceed an unchanging quota by at most one write, plus each other member's share |

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kontiki::{
    error::{Code, Fault},
    internals,
    server::api::MemberApi as _,
    storage::MemBackend,
    table::{Scan, Table, Tables as _},
    types::NodeId,
};
use prost::Message as _;

use super::{LOOSE, NO_LIMITS, Quotas, STEADY, TIGHT};
use crate::{
    base::{
        lock::lock,
        units::{Address, Micros},
    },
    check::{
        Exemption,
        api::refusals::OVER_QUOTA,
        kv::{request::Writes, types::Kv},
    },
    cluster::{
        observer::{applied_index, finished_compaction},
        simulated::SimCluster,
        truth::{QuotaLimits, quota_rows},
    },
    drivers::host::{Host, Process},
    history::{Op, Outcome},
    plan::ScenarioOption,
};

/// The maximum quota usage that one put under [`STEADY`] adds, as `[keys, bytes]`.
const WRITE_MAX: [u64; 2] = [1, 44 + ROW_BYTES];

/// The size in bytes of the key and header of a revision's backend row, which counts towards a quota. A tombstone's key
/// is one byte longer.
const ROW_BYTES: u64 = 33;

#[derive(Clone, Copy)]
pub(super) struct Acknowledged {
    pub at: Micros,
    /// An upper bound on the log index of the acknowledged quota change.
    pub index: u64,
}

pub(super) struct Change {
    pub prefix: &'static str,
    pub limits: QuotaLimits,
    pub start: Micros,
    pub acknowledged: Option<Acknowledged>,
}

#[derive(Default)]
pub(super) struct Record {
    pub changes: Vec<Change>,
    /// The keys of the puts that were sent to a member that had already applied the quota of `STEADY`, each with the
    /// member and its process. They stay here until they are known to be applied, with or without a response.
    pub in_flight: BTreeMap<Bytes, (Address, Process)>,
    /// The keys of those puts that were applied while their process still ran. A later process can't know of a put that
    /// its predecessor has admitted.
    pub admitted: BTreeSet<Bytes>,
    /// The members that have ever applied the quota of `STEADY`. They must enforce it after a restart, too, while they
    /// replay their logs.
    pub bound: BTreeSet<NodeId>,
}

impl Record {
    /// Counts the puts in flight that `is_applied` selects as admitted, and forgets those whose process has ended.
    pub fn resolve_puts_in_flight<H: Host>(
        &mut self,
        cluster: &SimCluster<H>,
        is_applied: impl Fn(&Bytes) -> bool,
    ) {
        self.in_flight.retain(|_, (member, process)| cluster.process(*member) == Some(*process));
        let applied = self.in_flight.extract_if(.., |key, _| is_applied(key));
        self.admitted.extend(applied.map(|(key, _)| key));
    }

    /// Returns all limits that `prefix` may have at some time up to `end`. `has_seen` selects the acknowledged changes
    /// that must already be visible, which rules out the limits that they replaced.
    fn possible_limits(
        &self,
        prefix: &str,
        end: Micros,
        has_seen: impl Fn(Acknowledged) -> bool,
    ) -> Vec<QuotaLimits> {
        let changes = self.changes.iter().filter(|change| change.prefix == prefix && change.start <= end);
        let seen = changes.clone().filter(|change| change.acknowledged.is_some_and(&has_seen));
        let newest_start = seen.map(|change| change.start).max();

        let mut possible = Vec::new();
        for change in changes {
            // A change that was acknowledged before a visible one began has been replaced.
            if let Some(newest_start) = newest_start
                && change.acknowledged.is_some_and(|done| done.at < newest_start)
            {
                continue;
            }
            possible.push(change.limits);
        }
        if newest_start.is_none() {
            possible.push(NO_LIMITS);
        }
        possible
    }

    /// Returns whether the quota error `message` names a limit that may have been in force during `op`, for a prefix
    /// that covers one of its puts.
    fn is_explained_by_limit(&self, op: &Op, message: &str) -> bool {
        let puts = Writes::of(&op.call).puts;
        let end = op.end.unwrap_or(op.start).0;
        for prefix in TIGHT.into_iter().chain([STEADY]) {
            let names_prefix = message.starts_with(&format!("{} {prefix:?} ", OVER_QUOTA.1));
            let covers_a_put = puts.iter().any(|(key, _)| key.starts_with(prefix.as_bytes()));
            let possible = self.possible_limits(prefix, end, |done| done.at < op.start.0);
            if names_prefix
                && covers_a_put
                && possible.into_iter().any(|limits| names_a_limit(message, limits))
            {
                return true;
            }
        }
        false
    }
}

/// Returns whether the quota error `message` names the key limit or the byte limit of `limits`.
fn names_a_limit(message: &str, limits: QuotaLimits) -> bool {
    for (limit, unit) in limits.into_iter().zip(["keys", "bytes"]) {
        if let Some(limit) = limit
            && message.contains(&format!(" of {limit} {unit} are used"))
        {
            return true;
        }
    }
    false
}

/// Computes each key's quota usage from the backend, as `[1 if the key exists, bytes of its rows]`. A tombstone counts
/// only if its row key sorts after `tombstones_after`.
fn use_by_key(tables: &MemBackend, tombstones_after: &[u8]) -> Result<BTreeMap<Bytes, [u64; 2]>, Fault> {
    let mut keys = BTreeMap::<_, [u64; 2]>::new();
    tables.scan(Table::Rev, b"", None, &mut |row_key, row| {
        let kv = Kv::decode(row).map_err(|error| Fault::corrupt(error.to_string()))?;
        // The row of a revision bump has no key, and belongs to no client.
        if kv.key.is_empty() {
            return Ok(Scan::Continue);
        }
        // Large sizes are rounded down to 11 significant bits.
        let cut = if row.len() < 32 << 10 { 0 } else { row.len().ilog2() - 10 };
        let rounded_len = (row.len() >> cut << cut) as u64;
        let is_tombstone = kv.version == 0;
        let exists = kv.version > 0;

        let [used_keys, used_bytes] = keys.entry(kv.key).or_default();
        *used_keys = exists.into();
        if exists || row_key[..8] > *tombstones_after {
            *used_bytes += ROW_BYTES + u64::from(is_tombstone) + rounded_len;
        }
        Ok(Scan::Continue)
    })?;
    Ok(keys)
}

/// Adds up the usage of the keys that `counts` selects, as `[keys, bytes]`.
fn total_usage(keys: &BTreeMap<Bytes, [u64; 2]>, counts: impl Fn(&Bytes) -> bool) -> [u64; 2] {
    let mut total_keys = 0;
    let mut total_bytes = 0;
    for (key, [used_keys, used_bytes]) in keys {
        if counts(key) {
            total_keys += used_keys;
            total_bytes += used_bytes;
        }
    }
    [total_keys, total_bytes]
}

impl<H: Host> Quotas<H> {
    /// Runs the quota oracles at growing intervals, until `end` or the run's first failure.
    pub(super) async fn judge(&self, end: Micros) {
        let cluster = &self.cluster;
        let mut judged = BTreeSet::new();
        while cluster.host.now() < end && cluster.failures().is_empty() {
            for member in cluster.living() {
                if cluster.has_sound_data(member)
                    && let Err(fault) = self.judge_member(member)
                {
                    cluster.fail(format!("oracle/blind: quotas of member {member}: {fault}"));
                }
            }
            self.judge_refusals(&mut judged);
            cluster.host.sleep(100_000 + cluster.host.now() / 16).await;
        }
    }

    fn judge_refusals(&self, judged: &mut BTreeSet<u64>) {
        // Copy the calls out: `record` holds the lock that `fail` needs.
        let mut refused = Vec::new();
        self.cluster.record(|history| {
            for op in &history.ops {
                if let Outcome::Refused { code, message } = &op.outcome
                    && message.starts_with(OVER_QUOTA.1)
                    && judged.insert(op.id)
                {
                    refused.push((op.clone(), *code, message.clone()));
                }
            }
        });

        for (op, code, message) in refused {
            judge::judged!("quota/refusal");
            self.cluster.probe.count("quota: write refused");
            if code != Code::ResourceExhausted as i32
                || !lock(&self.record).is_explained_by_limit(&op, &message)
            {
                self.cluster
                    .fail(format!("quota/refusal at {}: call {}: code {code}, {message}", op.start, op.id));
            }
        }
    }

    fn judge_member(&self, member: Address) -> Result<(), Fault> {
        let cluster = &self.cluster;
        let mut record = lock(&self.record);
        let now = cluster.host.now();
        let handle = cluster.handle(member);
        let tables = cluster.copy_of_tables(member);
        let Some(handle) = handle else { return Ok(()) };
        let Some(tables) = tables else { return Ok(()) };
        let index = applied_index(&tables);
        let stored = quota_rows(&tables)?;
        let fail = |rule: &str, text: String| {
            cluster
                .fail(format!("quota/{rule} at {}: member {member}, index {index}: {text}", cluster.time()));
        };

        for prefix in TIGHT.into_iter().chain(LOOSE).chain([STEADY]) {
            let found = stored.get(prefix.as_bytes()).copied().unwrap_or(NO_LIMITS);
            let possible = record.possible_limits(prefix, now, |done| done.index <= index);
            if !possible.contains(&NO_LIMITS) {
                judge::judged!("quota/kept");
            }
            if !possible.contains(&found) {
                fail("kept", format!("{prefix:?} has {found:?}, expected one of {possible:?}"));
            }
        }

        let Some(compacted) = finished_compaction(&tables) else { return Ok(()) };
        let keys = use_by_key(&tables, &compacted)?;
        let members = cluster.addresses().len() as u64;
        record.resolve_puts_in_flight(cluster, |key| keys.contains_key(key));
        // Deletions are never rejected, so tombstones don't count here.
        let admitted = total_usage(&use_by_key(&tables, &[u8::MAX])?, |key| record.admitted.contains(key));
        // A member's share of a quota depends on the number of voters that it knows.
        let parts = if self.changes_members { 1 } else { 2 * members - 1 };
        let limits = stored.get(STEADY.as_bytes()).copied().unwrap_or(NO_LIMITS);
        for ((limit, used), write) in limits.into_iter().zip(admitted).zip(WRITE_MAX) {
            let Some(limit) = limit else { continue };
            if used + write >= limit {
                judge::judged!("quota/exceeded");
            }
            let share = write.max(limit / parts);
            if used > limit + write + (members - 1) * share {
                fail("exceeded", format!("{used} of {limit} are used under {STEADY:?}"));
            }
        }

        // While entries are being applied, the usage counters are ahead of the backend rows.
        let status = handle.status();
        let may_be_held = cluster.has(ScenarioOption::Holds) && now <= self.calm_from;
        let is_applying = status.applied.0 != index || status.committed.0 > index;
        if Exemption::ChangingUse.applies(may_be_held || is_applying) {
            return Ok(());
        }
        let found = internals::quotas(&handle);
        let mut expected = Vec::new();
        for (prefix, limits) in &stored {
            let used = total_usage(&keys, |key| key.starts_with(prefix));
            expected.push((prefix.clone(), *limits, used));
        }
        if !expected.is_empty() {
            judge::judged!("quota/used");
        }
        if found != expected {
            fail("used", format!("it counts {found:?}, and its rows give {expected:?}"));
        } else if !found.is_empty() {
            cluster.probe.count("quota: use compared");
        }
        Ok(())
    }
}
