//! The writes of a disaster run, and the check for the rule `disaster/contents`. The writes are designed so that a
//! member's data can be verified no matter which of them were lost.
//!
//! Write `n` creates `k{n}`, overwrites `m`, and replaces all older keys with the prefix `t` by one of its own. So the
//! keys with the prefix `k` show which writes a member has applied, and in which order. All other keys, values and
//! revisions follow from that.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki::{
    types::{KeyValue, Revision},
    wire::etcdserverpb::{self as pb, request_op::Request},
};

/// Returns the key that only the write with the number `n` creates. Its presence shows that this write was applied.
pub(super) fn key(n: u64) -> Bytes {
    format!("k{n}").into()
}

fn keys_of(n: u64) -> [Bytes; 3] {
    [key(n), "m".into(), format!("t{n:08}").into()]
}

fn value_of(n: u64) -> Bytes {
    format!("v{n}").into()
}

pub(super) fn write(n: u64) -> pb::TxnRequest {
    let [.., range_end] = keys_of(n);
    let delete =
        Request::RequestDeleteRange(pb::DeleteRangeRequest { key: "t".into(), range_end, prev_kv: false });
    let puts = keys_of(n)
        .map(|key| Request::RequestPut(pb::PutRequest { key, value: value_of(n), ..Default::default() }));
    let success =
        [delete].into_iter().chain(puts).map(|request| pb::RequestOp { request: Some(request) }).collect();
    pb::TxnRequest { success, ..Default::default() }
}

/// Returns the number of the write that created `key`, or `None` if [`key`] makes no such key.
fn write_number(key: &[u8]) -> Option<u64> {
    let digits = key.strip_prefix(b"k")?;
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Describes how `found`, all key-values of a member at `revision`, differs from the result of the writes that it
/// claims to contain. `writes` is the number of writes sent so far. Returns `None` if the data are consistent.
pub(super) fn find_mismatch(found: &[KeyValue], revision: i64, writes: u64) -> Option<String> {
    // The number of the write at each revision.
    let mut applied: BTreeMap<i64, u64> = BTreeMap::new();
    for kv in found {
        if let Some(number) = write_number(&kv.key)
            && number <= writes
        {
            applied.insert(kv.modified.0, number);
        }
    }
    if !applied.keys().copied().eq(2..=revision) {
        return Some(format!("{} writes at revision {revision}", applied.len()));
    }

    let mut model: BTreeMap<Bytes, KeyValue> = BTreeMap::new();
    for (at, n) in applied {
        let keys = keys_of(n);
        model.extract_if(Bytes::from("t")..keys[2].clone(), |_, _| true).for_each(drop);
        for key in keys {
            let kv = model.entry(key.clone()).or_insert(KeyValue {
                key,
                created: Revision(at),
                ..KeyValue::default()
            });
            kv.modified.0 = at;
            kv.version += 1;
            kv.value = value_of(n);
        }
    }

    let mut expected_kvs = model.values();
    for position in 0..found.len().max(model.len()) {
        let actual = found.get(position);
        let expected = expected_kvs.next();
        if actual != expected {
            return Some(format!("{actual:?} in place of {expected:?}"));
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_value_a_lost_write_and_a_deleted_key_are_found() {
        let kv = |key: &'static str, n, created, modified, version| KeyValue {
            key: key.into(),
            value: value_of(n),
            created: Revision(created),
            modified: Revision(modified),
            version,
            ..KeyValue::default()
        };
        let right = vec![
            kv("k1", 1, 2, 2, 1),
            kv("k3", 3, 3, 3, 1),
            kv("m", 3, 2, 3, 2),
            kv("t00000003", 3, 3, 3, 1),
        ];
        assert_eq!(find_mismatch(&right, 3, 3), None);
        let [mut stale, mut undeleted] = [right.clone(), right.clone()];
        stale[2].value = value_of(1);
        undeleted.insert(3, kv("t00000001", 1, 2, 2, 1));
        assert!([&stale, &undeleted, &right[1..]].iter().all(|wrong| find_mismatch(wrong, 3, 3).is_some()));
    }
}
