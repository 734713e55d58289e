//! The simplifications that the shrinker tries on the remainder of a plan: resetting cluster settings to ordinary
//! values, and removing options from faults and client steps.

use kontiki::server::settings::Tuning;
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;

use crate::plan::{ClusterSettings, USUAL_DISK, link::Link};

/// A simplification of the cluster's settings, which the shrinker keeps if the plan still fails.
pub type Change = fn(&mut ClusterSettings);

/// The simplifications of the cluster's settings, each with its name for the progress display. Each resets one setting
/// to an ordinary value, and the most significant come first.
pub const CHANGES: [(&str, Change); 32] = [
    ("1 member", |knobs| knobs.members = 1),
    ("3 members", |knobs| knobs.members = knobs.members.min(3)),
    ("5 members", |knobs| knobs.members = knobs.members.min(5)),
    ("no clock drift", |knobs| knobs.drift_ppm = 0),
    ("FIFO task order", |knobs| knobs.drawn_order = false),
    ("default network", |knobs| knobs.link = Link::default()),
    ("default disk latency", |knobs| knobs.sync = USUAL_DISK),
    ("etcd's ticks", |knobs| (knobs.tick_ms, knobs.election_ticks) = (100, 10)),
    ("pre-votes", |knobs| knobs.pre_vote = true),
    ("strict reconfiguration check", |knobs| knobs.strict_reconfig_check = true),
    ("rare snapshots", |knobs| knobs.snapshot_entries = 10_000),
    ("many catch-up entries", |knobs| knobs.catchup_entries = 5_000),
    ("large segments", |knobs| knobs.segment_bytes = 1 << 20),
    ("many segments kept", |knobs| knobs.wals_max = 5),
    ("many snapshots kept", |knobs| knobs.snapshots_max = 5),
    ("large compaction batches", |knobs| knobs.compaction_batch = 1_000),
    ("steady compaction", |knobs| knobs.compaction_pause_ms = 10),
    ("long watch queues", |knobs| knobs.watch_queue_max = 256),
    ("etcd's largest request", |knobs| knobs.request_bytes_max = 1_572_864),
    ("no thread preemption", |knobs| knobs.stops = (0, 0)),
    ("reads that take no time", |knobs| knobs.read = 0),
    ("one client URL", |knobs| knobs.two_client_urls = false),
    ("all history kept", |knobs| knobs.retention_ms = 0),
    ("no quota", |knobs| knobs.quota_bytes = 0),
    ("auth disabled", |knobs| knobs.auth = false),
    ("no certificates", |knobs| knobs.certified = 0),
    ("simple tokens", |knobs| knobs.signed_tokens = false),
    ("default token TTL", |knobs| knobs.token_ttl = 0),
    ("rare progress notifications", |knobs| knobs.watch_progress_ms = 60_000),
    ("default minimum lease TTL", |knobs| knobs.lease_ttl_min = 1),
    ("default lease checkpoint interval", |knobs| knobs.lease_checkpoint_ms = 300_000),
    ("production's limits", |knobs| knobs.tuning = Tuning::default()),
];

/// Returns all variants of `thing` that are simpler in exactly one place, such as a flag turned off, a number set to 1,
/// or a list item removed.
pub fn simpler<T: Serialize + DeserializeOwned + PartialEq>(thing: &T) -> Vec<T> {
    let Ok(value) = serde_json::to_value(thing) else { return Vec::new() };
    let mut tries = Vec::new();
    for_each_simpler_value(&value, &mut |value| tries.push(value));
    tries.into_iter().filter_map(|value| serde_json::from_value(value).ok()).filter(|t| t != thing).collect()
}

/// Calls `found` with each variant of the JSON `value` that is simpler in exactly one place.
fn for_each_simpler_value(value: &Value, found: &mut dyn FnMut(Value)) {
    match value {
        Value::Bool(true) => found(Value::Bool(false)),
        Value::Number(number) if number.as_i64().is_some_and(|n| n > 1) => found(Value::from(1)),
        Value::Array(items) => {
            for at in 0..items.len() {
                let mut fewer = items.clone();
                fewer.remove(at);
                found(Value::Array(fewer));
            }
            for (at, item) in items.iter().enumerate() {
                for_each_simpler_value(item, &mut |simple| {
                    let mut changed = items.clone();
                    changed[at] = simple;
                    found(Value::Array(changed));
                });
            }
        }
        Value::Object(fields) => {
            for (name, field) in fields {
                // Leave times alone: a failure depends on them, and no time is simpler than another.
                if matches!(
                    name.as_str(),
                    "at" | "wait" | "span" | "down" | "sync" | "delay" | "echo_after" | "span_micros"
                ) {
                    continue;
                }
                let mut change = |simple| {
                    let mut changed = fields.clone();
                    changed.insert(name.clone(), simple);
                    found(Value::Object(changed));
                };
                // Try null for each field. If the field is not optional, the result fails to deserialize and is
                // skipped.
                if !field.is_null() {
                    change(Value::Null);
                }
                for_each_simpler_value(field, &mut change);
            }
        }
        Value::Null | Value::Bool(false) | Value::Number(_) | Value::String(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Action, OpStep, PutStep, Step, TxnStep};

    #[test]
    fn each_simpler_step_differs_in_one_place() {
        let put = PutStep {
            key: 1,
            size: 1,
            lease: Some(1),
            prev_kv: true,
            ignore_value: false,
            ignore_lease: false,
        };
        let txn = TxnStep { compares: vec![], success: vec![OpStep::Put(put.clone())], failure: vec![] };
        let step = Step { wait: 5, action: Action::Txn(txn) };
        let tries = simpler(&step);
        let with = |put: PutStep| {
            let txn = TxnStep { success: vec![OpStep::Put(put)], ..TxnStep::default() };
            Step { wait: 5, action: Action::Txn(txn) }
        };
        let empty = Step { wait: 5, action: Action::Txn(TxnStep::default()) };
        for due in [
            empty,
            with(PutStep { lease: None, ..put.clone() }),
            with(PutStep { prev_kv: false, ..put.clone() }),
        ] {
            assert!(tries.contains(&due), "{due:?} is not among {tries:?}");
        }
        assert!(!tries.contains(&step));
    }
}
