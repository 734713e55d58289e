//! The pure rules that decide whether a write fits the quota of a key prefix. `quotas` and `quota_writes` apply them
//! before a write is proposed.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{
    mvcc::{Amount, Growth, Op, Quota, RESERVE_PART},
    protobuf::find_bytes,
    state::Command,
};

/// Clean-up writes, such as Kubernetes' updates of objects that it is deleting, may exceed a prefix's byte limit by up
/// to this multiple of the limit.
const CLEAN_UP_TIMES: u64 = 7;

/// The space that is left in the whole store, in bytes, and how much of it the quotas of other prefixes may still
/// claim.
#[derive(Clone, Copy)]
pub(super) struct Space {
    pub free_bytes: u64,
    /// The unused bytes in the quotas of all other prefixes.
    pub promised_bytes: u64,
}

/// Returns the total unused bytes in the quotas that don't overlap `prefix`. A quota that is nested in another is not
/// counted separately.
pub(super) fn unused_by_other_quotas(prefix: &[u8], quotas: &BTreeMap<Bytes, Quota>) -> u64 {
    let mut unused: u64 = 0;
    let mut last_counted: Option<&Bytes> = None;
    for (other, quota) in quotas {
        if other.starts_with(prefix) || prefix.starts_with(other) {
            continue;
        }
        let Some(limit) = quota.limits.bytes else { continue };
        // The prefixes are sorted, so nested ones directly follow the one that contains them.
        if last_counted.is_some_and(|outer| other.starts_with(outer)) {
            continue;
        }
        last_counted = Some(other);
        unused = unused.saturating_add(limit.saturating_sub(quota.used.bytes));
    }
    unused
}

/// The limit of a prefix quota that a write would exceed, in keys or in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Excess {
    Keys(u64),
    Bytes(u64),
}

/// Checks a write against a prefix quota. Returns the byte limit that applies to the write, if any, or else the limit
/// that it exceeds. A clean-up write gets a higher limit, because Kubernetes updates an object several times while it
/// deletes it.
pub(super) fn check(
    growth: &Growth,
    is_terminating: impl FnOnce() -> bool,
    space: impl FnOnce() -> Space,
) -> Result<Option<u64>, Excess> {
    let Growth { quota, adds, clean_up_bytes, deleted_bytes, .. } = *growth;
    if let Some(limit) = quota.limits.keys
        && adds.keys > 0
        && quota.used.keys + adds.keys > limit
    {
        return Err(Excess::Keys(limit));
    }

    let Some(limit) = quota.limits.bytes else { return Ok(None) };
    let needed = quota.used.bytes + adds.bytes;
    let is_update = adds.keys == 0;
    let mut reserve = if is_update { limit / RESERVE_PART } else { 0 };
    if is_update && needed > limit + reserve && adds.bytes <= clean_up_bytes {
        // An encrypted object does not show that it is terminating. So the bytes of deleted keys also count as
        // allowance for updates.
        let for_clean_up = if is_terminating() { u64::MAX } else { reserve + deleted_bytes };
        // A clean-up must not raise NOSPACE for others. If their unused quotas exceed the free space anyway, they are
        // ignored.
        let Space { free_bytes: free, promised_bytes: promised } = space();
        let free_at_limit = free.saturating_add(quota.used.bytes.saturating_sub(limit));
        let unpromised = free_at_limit.checked_sub(promised).unwrap_or(free_at_limit);
        reserve = for_clean_up.min(limit.saturating_mul(CLEAN_UP_TIMES)).min(unpromised / 2);
    }
    if needed <= limit + reserve { Ok(Some(limit + reserve)) } else { Err(Excess::Bytes(limit)) }
}

/// Whether a write is Kubernetes' update of an object that has a `metadata.deletionTimestamp`.
pub(super) fn is_terminating(command: &Command) -> bool {
    /// The protobuf field numbers of `raw`, `metadata` and `deletionTimestamp`, the path to that timestamp in a
    /// Kubernetes object.
    const IN_PROTOBUF: [u64; 3] = [2, 1, 9];
    const IN_JSON: &[u8] = br#""deletionTimestamp":""#;
    let Command::Txn(txn) = command else { return false };
    let [Op::Put(put)] = &txn.success[..] else { return false };
    match put.value.strip_prefix(b"k8s\0") {
        Some(envelope) => IN_PROTOBUF.into_iter().try_fold(envelope, find_bytes).is_some(),
        None => put.value.windows(IN_JSON.len()).any(|text| text == IN_JSON),
    }
}

/// Returns whether a write, together with this member's writes `in_flight`, fits into the member's share of a quota's
/// remaining capacity. If `has_turn`, the write holds the prefix's exclusive permit, and may exceed the share when
/// nothing else is in flight.
///
/// A member does not know the other voters' writes in flight, which were admitted when more capacity was left. So each
/// other voter counts twice. With equal shares, three members that write in rotation would exceed the quota by a third.
pub(super) fn fits_share(
    Growth { quota, adds, .. }: &Growth,
    in_flight: Amount,
    voters: u64,
    has_turn: bool,
) -> bool {
    // A member that replays its log may know no voter yet.
    let shares = 2 * voters.max(1) - 1;
    let fits_limit = |limit: Option<u64>, used, in_flight, adds| {
        if adds == 0 || (has_turn && in_flight == 0) {
            return true;
        }
        let Some(limit) = limit else { return true };
        let share = limit.saturating_sub(used) / shares;
        in_flight + adds <= share
    };
    fits_limit(quota.limits.keys, quota.used.keys, in_flight.keys, adds.keys)
        && fits_limit(quota.limits.bytes, quota.used.bytes, in_flight.bytes, adds.bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn growth(used: u64, adds: Amount) -> Growth {
        let mut growth = Growth { adds, ..Growth::default() };
        growth.quota.limits.bytes = Some(1_000);
        growth.quota.used.bytes = used;
        growth
    }

    #[test]
    fn unused_bytes_of_nested_quotas_are_counted_once() {
        let quotas = ["", "a/", "a/x/", "b/", "b/x/", "b/y/", "c/"]
            .map(|prefix| (prefix.into(), growth(100, Amount::default()).quota));
        assert_eq!(unused_by_other_quotas(b"a/", &quotas.into()), 2 * 900);
    }

    #[test]
    fn only_clean_up_exceeds_the_reserve_and_it_spares_other_quotas() {
        // The store has 29,000 bytes.
        let most_used = |keys, clean_up_bytes, is_terminating, promised| {
            let at = |used| Growth {
                clean_up_bytes,
                deleted_bytes: 700,
                ..growth(used, Amount { keys, bytes: 1 })
            };
            let fits = |used: &u64| {
                check(
                    &at(*used),
                    || is_terminating,
                    || Space { free_bytes: 29_000 - used, promised_bytes: promised },
                )
                .is_ok()
            };
            (0..9_000).take_while(fits).count()
        };
        assert_eq!(
            [most_used(1, 1, true, 0), most_used(0, 0, true, 0), most_used(0, 1, false, 0)],
            [1_000, 1_025, 1_725]
        );
        assert_eq!(
            [0, 27_000, 99_000].map(|promised| most_used(0, 1, true, promised)),
            [8_000, 1_500, 8_000]
        );
    }

    #[test]
    fn a_terminating_object_is_recognized_in_protobuf_and_in_json() {
        let update = |value: &'static [u8]| {
            let success =
                vec![Op::Put(crate::mvcc::PutRequest { value: value.into(), ..Default::default() })];
            is_terminating(&Command::Txn(crate::mvcc::TxnRequest { success, ..Default::default() }))
        };
        assert!(
            update(b"k8s\0\x0a\0\x12\x04\x0a\x02\x4a\0") && !update(b"k8s\0\x0a\0\x12\x04\x0a\x02\x42\0")
        );
        assert!(
            update(br#"{"metadata":{"deletionTimestamp":"2027"}}"#)
                && !update(br#"{"deletionTimestamp":null}"#)
        );
    }

    #[test]
    fn members_that_fill_their_shares_in_turns_stay_near_the_quota() {
        for voters in [1, 3, 5] {
            let mut batches = vec![0; voters - 1];
            for _ in 0..100 {
                let seen = growth(
                    batches[..batches.len() - (voters - 1)].iter().sum(),
                    Amount { keys: 1, bytes: 1 },
                );
                batches.push(
                    (0..)
                        .take_while(|bytes| {
                            fits_share(&seen, Amount { keys: 0, bytes: *bytes }, voters as u64, false)
                        })
                        .count() as u64,
                );
            }
            let total: u64 = batches.iter().sum();
            assert!((1_000..=1_050).contains(&total), "{voters} voters write {total}");
        }
    }
}
