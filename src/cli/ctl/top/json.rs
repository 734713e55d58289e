//! Formats a sample of `ctl top` as JSON, for `--write-out=json`. The fields are stable, and `docs/guides/top.md` lists
//! them.

use std::fmt::Write as _;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde_json::{Map, Value, json};

use super::{source::Sample, tables, text};
use crate::{go, wire::kontikipb as pb};

/// Formats `sample` as one JSON object on a single line.
pub(super) fn print(sample: &Sample) -> String {
    let Sample { overview, load, watches, .. } = sample;
    let sizes = sample.sizes.as_ref().ok();
    let value = json!({
        "endpoint": sample.endpoint,
        "unix_seconds": overview.unix_seconds,
        "revision": load.header.as_ref().map_or(0, |header| header.revision),
        "problems": list(&overview.problems, problem),
        "members": list(&overview.members, member),
        "absent": list(&sample.absent(), |absent| {
            json!({ "member_id": id(absent.member_id), "name": absent.name, "reason": absent.reason })
        }),
        "sizes": sizes.map(|sizes| {
            json!({ "age_seconds": sizes.age_seconds, "prefixes": list(&sizes.prefixes, size) })
        }),
        "quotas": list(&overview.quotas, |quota| {
            let bytes = json!({ "used_bytes": quota.used_bytes, "max_bytes": quota.max_bytes });
            let keys = json!({ "used_keys": quota.used_keys, "max_keys": quota.max_keys });
            merge_objects([key("prefix", &quota.prefix), bytes, keys])
        }),
        "load": {
            "seconds": load.seconds,
            "total": rates(load.total),
            "prefixes": list(&load.prefixes, |load| {
                merge_objects([key("prefix", &load.prefix), json!({ "is_key": load.is_key }), rates(load.rates)])
            }),
            "users": list(&load.users, |load| {
                merge_objects([json!({ "user": load.caller.as_ref().map(|caller| &caller.user) }), rates(load.rates)])
            }),
            "clients": list(&load.clients, |load| merge_objects([caller(load.caller.as_ref()), rates(load.rates)])),
        },
        "slow": { "threshold_seconds": load.slow_seconds, "requests": list(&load.slow, slow) },
        "watches": { "count": watches.count, "lagging": watches.lagging, "list": list(&watches.watches, watch) },
    });
    line(&value)
}

/// Formats `value` on a single line that is safe to write to a terminal.
pub fn line(value: &Value) -> String {
    // JSON allows some control characters in its strings, and a terminal acts on them.
    let mut out = String::new();
    for letter in value.to_string().chars() {
        if go::is_printable(letter) {
            out.push(letter);
            continue;
        }
        for unit in letter.encode_utf16(&mut [0; 2]) {
            let _ = write!(out, "\\u{unit:04x}");
        }
    }
    out + "\n"
}

fn list<T>(items: &[T], each: impl Fn(&T) -> Value) -> Value {
    items.iter().map(each).collect()
}

/// Merges the fields of all `objects` into one JSON object.
fn merge_objects<const N: usize>(objects: [Value; N]) -> Value {
    let mut all = Map::new();
    for object in objects {
        if let Value::Object(fields) = object {
            all.extend(fields);
        }
    }
    Value::Object(all)
}

/// Formats a member id in hexadecimal, as `member remove` accepts it, or returns `None` for 0. It is a string because
/// many JSON parsers would round a 64-bit number.
pub fn id(id: u64) -> Option<String> {
    if id == 0 { None } else { Some(format!("{id:x}")) }
}

fn key(name: &str, key: &[u8]) -> Value {
    json!({ name: text::whole_key(key), format!("{name}_base64"): BASE64_STANDARD.encode(key) })
}

fn caller(caller: Option<&pb::Caller>) -> Value {
    json!({
        "user": caller.map(|caller| &caller.user),
        "host": caller.map(|caller| &caller.host),
        "agent": caller.map(|caller| &caller.agent),
    })
}

pub fn problem(problem: &pb::Problem) -> Value {
    json!({
        "severity": problem.severity().as_str_name().to_lowercase(),
        "kind": problem.kind,
        "summary": problem.summary,
        "advice": problem.advice,
        "member_id": id(problem.member_id),
    })
}

fn member(member: &pb::MemberState) -> Value {
    let report = member.report.as_ref();
    json!({
        "member_id": id(member.id),
        "name": member.name,
        "is_leader": member.is_leader,
        "is_learner": member.is_learner,
        "reachable": member.reachable,
        "lag_entries": member.lag_known.then_some(member.lag_entries),
        "kontiki_version": member.kontiki_version,
        "etcd_version": member.etcd_version,
        "alarms": member.alarms,
        "used_bytes": report.map(|report| report.used_bytes),
        "quota_bytes": report.map(|report| report.quota_bytes),
        "v2_bytes": report.and_then(|report| Some(report.v2?.bytes)),
    })
}

fn size(size: &pb::PrefixSize) -> Value {
    let figures = json!({
        "is_key": size.is_key,
        "keys": size.keys,
        "bytes": size.bytes,
        "history_revisions": size.history_revisions,
        "history_bytes": size.history_bytes,
    });
    merge_objects([key("prefix", &size.prefix), figures])
}

fn rates(rates: Option<pb::Rates>) -> Value {
    let rates = rates.unwrap_or_default();
    json!({
        "requests": tables::requests(&rates),
        "reads": rates.reads,
        "writes": rates.writes,
        "errors": rates.errors,
        "received_bytes": rates.received_bytes,
        "sent_bytes": rates.sent_bytes,
    })
}

fn slow(request: &pb::SlowRequest) -> Value {
    let figures = json!({
        "member_id": id(request.member_id),
        "unix_millis": request.unix_millis,
        "method": request.method,
        "summary": request.summary,
        "code": request.code,
        "seconds": request.seconds,
        "stages": list(&request.stages, |time| json!({ "stage": time.stage, "seconds": time.seconds })),
    });
    merge_objects([caller(request.caller.as_ref()), figures])
}

fn watch(watch: &pb::WatchInfo) -> Value {
    let figures = json!({
        "member_id": id(watch.member_id),
        "lag_revisions": watch.lag_revisions,
        "lag_seconds": watch.lag_seconds,
        "pending_bytes": watch.pending_bytes,
        "age_seconds": watch.age_seconds,
    });
    merge_objects([
        key("key", &watch.key),
        key("range_end", &watch.range_end),
        caller(watch.caller.as_ref()),
        figures,
    ])
}
