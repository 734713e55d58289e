//! Unit and property tests of the key index: its memory use per key, its key counts at past revisions, and which values
//! it caches.

use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;
use crate::types::LeaseId;

fn head(main: i64, bytes: Option<&'static [u8]>) -> Head {
    Head {
        main: Revision(main),
        sub: 0,
        tombstone: false,
        created: Revision(main),
        version: 1,
        lease: LeaseId(0),
        size: Size::default(),
        bytes: bytes.map(Bytes::from_static),
    }
}

/// The bytes of cache memory that the index accounts for a ten-byte value.
const TEN: usize = 43;

fn push(index: &mut KeyIndex, key: &[u8], head: Head) {
    index.push(key, head).expect("it is newer");
}

fn leaves(index: &KeyIndex) -> usize {
    index.root.measure().1
}

fn bytes_per_key(index: &KeyIndex) -> usize {
    index.root.measure().0 / index.from(b"").count()
}

#[test]
fn a_key_costs_at_most_120_bytes() {
    assert_eq!(size_of::<Entry>(), 96);
    let mut ordered = KeyIndex::new(1 << 20);
    let mut scattered = KeyIndex::new(1 << 20);
    for n in 0..20_000_u32 {
        push(&mut ordered, format!("{n:08}").as_bytes(), head(i64::from(n) + 2, None));
        let key = n.wrapping_mul(2_654_435_761);
        push(&mut scattered, &key.to_be_bytes(), head(i64::from(n) + 2, None));
    }
    for index in [&ordered, &scattered] {
        assert!(bytes_per_key(index) <= 120, "{} bytes", bytes_per_key(index));
        assert!(index.from(b"").map(Entry::key).is_sorted());
        assert_eq!(index.from(b"").count(), 20_000);
    }
}

#[test]
fn leaves_merge_when_compaction_removes_their_keys() {
    let mut index = KeyIndex::new(1 << 20);
    for n in 0..1000_i64 {
        let key = format!("{n:04}");
        push(&mut index, key.as_bytes(), head(2 * n + 2, None));
        if n % 10 != 0 {
            push(&mut index, key.as_bytes(), Head { tombstone: true, ..head(2 * n + 3, None) });
        }
    }
    let full = leaves(&index);
    let mut gone = Removed::default();
    let mut next = Some(Box::default());
    while let Some(start) = next {
        let before = gone.rows.len();
        next = index.compact(&start, Revision(3000), before + 7, 50, &mut gone);
        assert!(gone.rows.len() - before <= 7);
    }
    assert_eq!(gone.rows.len(), 1800);
    assert_eq!(index.from(b"").count(), 100);
    assert!(leaves(&index) * 4 <= full, "{} leaves of {full}", leaves(&index));
}

#[test]
fn readers_and_deletions_skip_subtrees_without_live_keys() {
    let mut index = KeyIndex::new(0);
    let all = KeyRange::from_wire("0".into(), "9".into());
    (0..50_000).for_each(|n| push(&mut index, format!("{n:05}").as_bytes(), head(2, None)));
    let delete_all = |index: &mut KeyIndex, main| {
        let step = |start: &Vec<u8>| {
            index.delete(&all, start, Revision(main), |_| (0, Size::default())).map(Vec::from)
        };
        std::iter::successors(Some(b"0".to_vec()), step).count()
    };
    assert!(delete_all(&mut index, 3) > 700);
    push(&mut index, b"31234", head(4, None));
    let visited = [2, 4].map(|revision| index.live_from(b"0", Revision(revision)).count());
    assert_eq!(visited, [50_000, 64]);
    assert!(delete_all(&mut index, 5) <= 3);
    assert_eq!(index.keys(), 0);
}

#[test]
fn past_end_handles_single_bounded_and_unbounded_ranges() {
    for (end, past) in [("", [false, true, true]), ("b", [false, true, true]), ("\0", [false; 3])] {
        let range = KeyRange::from_wire("a".into(), end.as_bytes().to_vec().into());
        assert_eq!(["a", "b", "c"].map(|key| past_end(&range, key.as_bytes())), past, "{end:?}");
    }
}

#[test]
fn eviction_keeps_recently_read_values() {
    let mut index = KeyIndex::new(1 << 20);
    for n in 0..100_i64 {
        push(&mut index, format!("{n:04}").as_bytes(), head(n + 2, Some(b"0123456789")));
    }
    assert_eq!(index.cached_bytes, 100 * TEN);
    for n in 0..10 {
        index.get(format!("{n:04}").as_bytes()).expect("it was put").touch();
    }
    while index.evict_unread(10 * TEN, 30) {}
    let kept: Vec<_> = index.from(b"").filter(|entry| entry.bytes().is_some()).map(Entry::key).collect();
    assert_eq!((index.cached_bytes, kept.len()), (10 * TEN, 10));
    assert_eq!(kept[9], b"0009");
}

#[test]
fn unread_values_are_cached_only_up_to_a_limit() {
    let mut index = KeyIndex::new(2 * TEN + 5);
    let held = |index: &KeyIndex| -> Vec<String> {
        let held = index.from(b"").filter(|entry| entry.bytes().is_some());
        held.map(|entry| String::from_utf8_lossy(entry.key()).into_owned()).collect()
    };
    for (n, key) in ["a", "b", "c"].into_iter().enumerate() {
        push(&mut index, key.as_bytes(), head(n as i64 + 2, Some(b"0123456789")));
    }
    assert_eq!(held(&index), ["a", "b"]);
    index.get(b"b").expect("it was put").touch();
    let older = SubRevision { main: Revision(3), sub: 0 };
    index.cache_value(b"c", older, Bytes::from_static(b"an older one"));
    assert_eq!(held(&index), ["a", "b"], "what was read is its newest no more");
    index.cache_value(b"c", index.get(b"c").expect("it was put").at(), Bytes::from_static(b"0123456789"));
    assert_eq!(held(&index), ["a", "b", "c"], "what is read is held beyond it");
    for (n, key) in ["a", "b", "c"].into_iter().enumerate() {
        push(&mut index, key.as_bytes(), head(n as i64 + 7, Some(b"abcdefghij")));
    }
    assert_eq!(
        (held(&index), index.cached_bytes),
        (vec!["b".into(), "c".into()], 2 * TEN),
        "what was read stays so"
    );
}

/// Calls `KeyIndex::count` until the range is exhausted. Returns the number of keys and the number of calls.
fn count(index: &KeyIndex, start: &[u8], end: Option<&[u8]>, at: i64, visits: usize) -> (usize, usize) {
    let mut keys = 0;
    let mut steps = 0;
    let mut next = Some(start);
    while let Some(start) = next {
        let counted = index.count(start, end, Revision(at), visits);
        keys += counted.keys;
        steps += 1;
        next = counted.next;
    }
    (keys, steps)
}

fn scattered(n: u32) -> [u8; 4] {
    n.wrapping_mul(2_654_435_761).to_be_bytes()
}

#[test]
fn a_count_at_a_recent_revision_reads_few_entries() {
    let mut index = KeyIndex::new(0);
    (0..100_000).for_each(|n| push(&mut index, &scattered(n), head(i64::from(n) + 2, None)));
    // Far more changes than one node records. Only the leaves of the two nodes at the ends of the range are read.
    for n in 0..5_000 {
        push(&mut index, &scattered(n), Head { tombstone: true, ..head(i64::from(n) + 100_002, None) });
    }
    for (at, keys) in [(105_001, 95_000), (102_001, 98_000), (100_001, 100_000)] {
        assert_eq!(
            count(&index, b"\0", Some(&[0xff; 5]), at, 2 * tree::CHILDREN_MAX.get().pow(2)),
            (keys, 1)
        );
    }
    let (keys, steps) = count(&index, b"", None, 50_001, 1_000);
    assert!(keys == 50_000 && steps > 10, "{keys} keys in {steps} steps");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 12, failure_persistence: None, ..ProptestConfig::default() })]

    /// Compares the index's key counts with a scan, while blocks of keys are created, deleted and compacted so that
    /// nodes on three levels split and merge.
    #[test]
    fn key_counts_match_a_full_scan(
        runs in prop::collection::vec((0..6_000_u32, 1..3_000_u32, 0..4_u8, 1..50_u32), 4..12),
        asked in prop::collection::vec((0..9_000_u32, 0..9_000_u32, 0..3_000_i64), 8),
    ) {
        let mut index = KeyIndex::new(0);
        let mut exists = BTreeMap::new();
        let mut now = 1;
        let mut compacted = 1;
        for (first, len, kind, per_revision) in [(0, 5_000, 0, 1)].into_iter().chain(runs) {
            for (done, key) in (0..).zip(first..first + len) {
                now += i64::from(done % per_revision == 0);
                let tombstone = kind > 1;
                push(&mut index, &key.to_be_bytes(), Head { tombstone, ..head(now, None) });
                exists.insert(key, !tombstone);
            }
            if kind == 3 {
                now += 1;
compacted = now;
                index.compact(b"", Revision(compacted), usize::MAX, usize::MAX, &mut Removed::default());
                exists.retain(|_, exists| *exists);
            }
            prop_assert!(index.from(b"").map(Entry::key).eq(exists.keys().map(|key| key.to_be_bytes())));
            for (start, end, back) in &asked {
                let start = start.to_be_bytes();
                let end = end.to_be_bytes();
                let at = compacted.max(now - back);
                let within = index.from(&start).take_while(|entry| entry.key() < &end[..]);
                let scanned = within.filter(|entry| entry.visible_at(Revision(at)).is_some()).count();
                prop_assert_eq!(count(&index, &start, Some(&end), at, 100).0, scanned);
            }
            let living = exists.values().filter(|exists| **exists).count();
            prop_assert_eq!(count(&index, b"", None, now, 100).0, living);
        }
    }
}
