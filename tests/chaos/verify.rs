//! The invariants that the chaos tests check after the last fault: watches, acknowledged writes, reads, lease expiry
//! and the members' hashes must all agree.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use bytes::Bytes;
use kontiki::wire::{RawKeyValue, etcdserverpb as pb};

use super::{
    cluster::{Cluster, Contact, retried},
    seen::{Record, Seen, State, replay},
};

/// The approximate number of past revisions at which all keys are read back.
const SAMPLED_REVISIONS: usize = 40;

/// Asserts that the watches at all members received the same events, and returns those events.
pub fn same_events(watches: &[Vec<Seen>]) -> &[Seen] {
    let (first, others) = watches.split_first().expect("there are watches");
    for (at, other) in (1..).zip(others) {
        let differs = first.iter().zip(other).find(|(a, b)| !a.same(b));
        assert!(differs.is_none(), "the watches at 0 and {at} differ: {differs:?}");
        assert_eq!(first.len(), other.len(), "the watches at 0 and {at} saw as many events");
    }
    first
}

/// Asserts that each acknowledged write appears completely in `events` at its revision, and that no key was given the
/// same value twice.
pub fn acknowledged_are_there(events: &[Seen], record: &Record) {
    let mut by_revision: BTreeMap<i64, Vec<&Seen>> = BTreeMap::new();
    let mut values = BTreeSet::new();
    for seen in events {
        by_revision.entry(seen.revision()).or_default().push(seen);
        if !seen.deletes {
            assert!(values.insert((&seen.kv.key, &seen.kv.value)), "written twice: {seen:?}");
        }
    }
    let acknowledged = record.acknowledged.lock().expect("no client panics with it");
    assert!(!acknowledged.is_empty(), "nothing was acknowledged");
    for (revision, writes) in acknowledged.iter() {
        let found: Vec<(String, Option<String>)> = by_revision
            .get(revision)
            .unwrap_or_else(|| panic!("revision {revision} was acknowledged for {writes:?} and is not there"))
            .iter()
            .map(|seen| {
                let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
                (text(&seen.kv.key), (!seen.deletes).then(|| text(&seen.kv.value)))
            })
            .collect();
        assert_eq!(&found, writes, "acknowledged at revision {revision}");
    }
}

/// Asserts that reading all keys returns the state that `events` produce, at the last revision and at a sample of
/// earlier ones.
pub async fn ranges_agree(events: &[Seen], contacts: &[Contact]) {
    let step = events.len().div_ceil(SAMPLED_REVISIONS).max(1);
    let mut state = State::new();
    let mut moment = 0;
    for (at, seen) in events.iter().enumerate() {
        replay(&mut state, seen);
        let revision = seen.revision();
        let whole = events.get(at + 1).is_none_or(|next| next.revision() > revision);
        let due = at >= moment * step || at + 1 == events.len();
        if whole && due {
            let contact = &contacts[moment % contacts.len()];
            assert_eq!(read_all(contact, revision).await, state, "{} at revision {revision}", contact.name);
            moment += 1;
        }
    }
}

async fn read_all(contact: &Contact, revision: i64) -> State {
    let request = pb::RangeRequest {
        key: Bytes::from_static(b"\0"),
        range_end: Bytes::from_static(b"\0"),
        revision,
        ..Default::default()
    };
    let answer = retried(|| {
        let mut client = contact.kv().max_decoding_message_size(usize::MAX);
        let request = request.clone();
        async move { client.range(request).await }
    })
    .await;
    let decode = |kv: RawKeyValue| kv.decode_kv().expect("a key-value decodes");
    answer.kvs.into_iter().map(decode).map(|kv| (kv.key.clone(), kv)).collect()
}

/// Asserts that each lease that no client renewed has expired, and not before its TTL.
pub fn abandoned_leases_expired(events: &[Seen], record: &Record) {
    let ends: BTreeMap<&[u8], &Seen> =
        events.iter().filter(|s| s.deletes).map(|s| (s.kv.key.as_ref(), s)).collect();
    for lease in record.abandoned.lock().expect("no client panics with it").iter() {
        let end = ends.get(lease.key.as_bytes()).unwrap_or_else(|| panic!("{lease:?} has not ended"));
        let lived = end.at - lease.asked;
        assert!(lived >= Duration::from_secs(lease.seconds), "{lease:?} ended after {lived:?}");
    }
}

/// Asserts that `members` return the same `HashKV` result at `revision`, and returns that hash.
pub async fn same_hash(cluster: &Cluster, members: &[usize], revision: i64) -> u32 {
    let mut hashes = Vec::new();
    for at in members {
        let contact = &cluster.members[*at].contact;
        let answer = retried(|| {
            let mut client = contact.maintenance();
            async move { client.hash_kv(pb::HashKvRequest { revision }).await }
        })
        .await;
        // etcd 3.5.1 does not report the hash revision.
        assert!([0, revision].contains(&answer.hash_revision), "{answer:?}");
        hashes.push(answer.hash);
    }
    let first = hashes[0];
    assert!(hashes.iter().all(|hash| *hash == first), "the members differ at {revision}: {hashes:?}");
    first
}
