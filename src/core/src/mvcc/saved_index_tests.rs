//! Tests of the saved key index, mostly with random sequences of writes, compactions and restarts on an in-memory
//! backend. An index loaded from a saved index must equal one built from the backend, whatever happened during and
//! after saving.

use std::collections::BTreeSet;

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::{
    mvcc::{DeleteRequest, Leases, PutRequest, StoreOptions},
    test_tables::MemTables,
    types::{KeyRange, LeaseId},
};
use crate::{
    mvcc::{Hashing, RangeRequest, Sizes, Walk},
    table::Scan,
};

#[derive(Clone, Debug)]
enum Step {
    /// Puts the key with the first number, attached to the lease with the second. The revision is not published yet.
    Put(u8, u8),
    /// Deletes a range of keys, given by its first key's number and its width.
    Delete(u8, u8),
    /// Compacts to this many tenths of the newest revision.
    Compact(u8),
    /// Writes the pending batch to the backend, and publishes its revisions.
    Publish,
    /// Computes a physical compaction step that removes at most this many revisions, or writes the previous step's
    /// batch if it is still pending.
    Remove(u8),
    /// Starts saving the index, or produces its next chunk. When the saved index is complete, its name is stored in the
    /// backend.
    Piece,
    /// Simulates a restart: publishes, then reopens the store on the same backend, with the saved index.
    Open,
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0..12_u8, 0..3_u8).prop_map(|(key, lease)| Step::Put(key, lease)),
        3 => (0..12_u8, 1..4_u8).prop_map(|(key, width)| Step::Delete(key, width)),
        1 => (3..=10_u8).prop_map(Step::Compact),
        6 => Just(Step::Publish),
        3 => (1..4_u8).prop_map(Step::Remove),
        12 => Just(Step::Piece),
        1 => prop::bool::weighted(0.2).prop_map(|open| if open { Step::Open } else { Step::Piece }),
    ];
    prop::collection::vec(step, 1..150)
}

struct AllLeases;

impl Leases for AllLeases {
    fn exists(&self, _: LeaseId) -> bool {
        true
    }

    fn attach(&mut self, _: LeaseId, _: &Bytes) {}

    fn detach(&mut self, _: LeaseId, _: &Bytes) {}
}

const CONFIG: StoreOptions =
    StoreOptions { cache_bytes_max: 40, unread_bytes_max: 20, chunk_keys_max: 2, chunk_bytes_max: 1 };

struct Member {
    tables: MemTables,
    store: Store<MemTables>,
    batch: Batch,
    removal: Option<Batch>,
    cut: Option<(Cut, Vec<Bytes>)>,
    /// The chunks of the saved index whose name is stored in the backend.
    named: Option<Vec<Bytes>>,
    used: usize,
}

impl Member {
    fn new() -> Self {
        Self::with(CONFIG)
    }

    fn with(options: StoreOptions) -> Self {
        let tables = MemTables::new();
        let store = Store::open(tables.clone(), options).expect("it is empty");
        Self { tables, store, batch: Batch::default(), removal: None, cut: None, named: None, used: 0 }
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Put(key, lease) => {
                let key = Bytes::from(format!("key{key:02}"));
                let request = PutRequest {
                    value: key.clone(),
                    key,
                    lease: LeaseId(lease.into()),
                    ..PutRequest::default()
                };
                let mut writer = self.store.writer();
                writer
                    .put(&request, &mut AllLeases, &mut self.batch, &mut Vec::new())
                    .expect("nothing refuses it");
            }
            Step::Delete(key, width) => {
                let [start, end] = [key, key + width].map(|key| Bytes::from(format!("key{key:02}")));
                let request = DeleteRequest { range: KeyRange::from_wire(start, end), prev_kv: false };
                let mut writer = self.store.writer();
                writer
                    .delete(&request, &mut AllLeases, &mut self.batch, &mut Vec::new())
                    .expect("nothing refuses it");
            }
            Step::Compact(tenths) => {
                let newest = self.store.writer().revision().0;
                // The store may be compacted further already, so this may be refused.
                _ = self.store.writer().compact(Revision(newest * i64::from(tenths) / 10), &mut self.batch);
            }
            Step::Publish => self.publish(),
            Step::Remove(max) => match self.removal.take() {
                Some(batch) => self.tables.write(batch).expect("memory has no faults"),
                None => self.removal = self.compact_step(max.into()),
            },
            Step::Piece => self.piece(),
            Step::Open => {
                self.publish();
                self.removal = None;
                self.cut = None;
                let mut pieces = self.named.iter().flatten().cloned().map(Ok);
                self.store = Store::open_from(self.tables.clone(), CONFIG, Some(&mut pieces))
                    .expect("memory has no faults")
                    .0;
            }
        }
    }

    fn compact_step(&self, max: usize) -> Option<Batch> {
        let (batch, lengths) = self.store.compact_step_with(max, Hashing::Always).expect("no fault")?;
        for (key, length) in lengths {
            let row = self.tables.get(Table::Rev, &key).expect("no fault");
            assert_eq!(row.map(|row| row.len() as u64), Some(length));
        }
        Some(batch)
    }

    fn publish(&mut self) {
        self.tables.write(std::mem::take(&mut self.batch)).expect("memory has no faults");
        self.store.publish();
    }

    fn piece(&mut self) {
        let Some((cut, pieces)) = &mut self.cut else {
            self.cut = self.store.cut().expect("memory has no faults").map(|cut| (cut, Vec::new()));
            return;
        };
        match cut.next_chunk(&self.store) {
            Ok(Some(piece)) => pieces.push(piece),
            Ok(None) => {
                let name = SavedIndexName { at: cut.at(), checksum: 7 };
                assert_eq!(head_of(pieces), (name.at, Revision(cut.compacted.0 + 1)));
                self.tables.write(name.batch()).expect("memory has no faults");
                assert_eq!(SavedIndexName::load(&self.tables).expect("memory has no faults"), Some(name));
                self.named = self.cut.take().map(|(_, pieces)| pieces);
            }
            Err(Overtaken) => self.cut = None,
        }
    }

    /// Asserts that loading the key index from the saved index gives the same result as building it from the backend.
    fn check(&mut self) {
        let Some(pieces) = &self.named else { return };
        let (mut scanned, finished) = load(&self.tables, 0).expect("the tables are whole");
        match load_from(&self.tables, &mut pieces.iter().cloned().map(Ok), 0) {
            Ok((mut loaded, loaded_finished)) => {
                self.used += 1;
                // The loaded index may also have what a running compaction has removed. All other revisions must be
                // there.
                let all: BTreeSet<_> = revisions(&loaded).collect();
                assert!(revisions(&scanned).all(|row| all.contains(&row)));
                if finished < scanned.compacted {
                    compact(&mut loaded, scanned.compacted);
                    compact(&mut scanned, loaded.compacted);
                }
                assert_eq!(dump(&loaded), dump(&scanned));
                let bounds = |index: &KeyIndex| (index.published, index.compacted);
                assert_eq!((bounds(&loaded), loaded_finished), (bounds(&scanned), finished));
            }
            Err(unusable) => panic!("{unusable}"),
        }
    }
}

fn head_of(pieces: &[Bytes]) -> (Revision, Revision) {
    let mut first = &pieces[0][..];
    let mut number = || Revision(take_varint(&mut first).expect("it was put") as i64);
    (number(), number())
}

/// Returns every revision in the index, paired with its key.
fn revisions(index: &KeyIndex) -> impl Iterator<Item = (Vec<u8>, SubRevision)> {
    index.from(b"").flat_map(|entry| entry.revisions().map(|row| (entry.key().to_vec(), row.at())))
}

fn dump(index: &KeyIndex) -> String {
    index.from(b"").map(|entry| format!("{entry:?}\n")).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    #[test]
    fn saved_index_loads_the_same_index_as_a_backend_scan(steps in steps()) {
        let mut member = Member::new();
        for step in &steps {
            member.step(step);
            member.check();
        }
    }

    #[test]
    fn index_sizes_and_key_histories_match_the_backend(steps in steps()) {
        let mut member = Member::new();
        steps.iter().for_each(|step| member.step(step));
        member.publish();
        let store = Store::open(member.tables.clone(), CONFIG).expect("the tables are whole");
        let mut walk = Walk::under(b"key");
        let mut counted = Sizes::default();
        let mut keys = Vec::new();
        while walk.step(&store, |facts| { counted += facts.sizes; keys.push(facts.key.to_vec()) }) {}
        let mut rows = 0;
        let mut bytes = 0;
        member.tables.scan(Table::Rev, &[], None, &mut |_, row| {
            rows += 1;
            bytes += row.len() as u64;
            Ok(Scan::Continue)
        })?;
        prop_assert_eq!((counted.keys + counted.history_revisions, counted.all_bytes()), (rows, bytes));
        for key in keys {
            // What readers see at each revision, from the newest to the oldest.
            let single = KeyRange::single(key.clone().into());
            let mut seen = Vec::new();
            for revision in (store.compacted().0.max(1)..=store.revision().0).rev().map(Revision) {
                seen.extend(store.range(&RangeRequest { revision, ..RangeRequest::of(single.clone()) })?.kvs);
            }
            seen.dedup();
            let history = store.key_history(&key, Revision(i64::MAX), 1000, usize::MAX)?;
            let puts: Vec<_> = history.events.into_iter().filter(|event| !event.deleted).map(|event| event.kv).collect();
            prop_assert_eq!(puts, seen);
        }
    }

    #[test]
    fn saved_index_stays_usable_after_compactions(before in steps(), after in steps()) {
        let mut member = Member::new();
        before.iter().for_each(|step| member.step(step));
        for step in &after {
            member.step(if matches!(step, Step::Piece) { &Step::Remove(2) } else { step });
            member.check();
        }
    }

    #[test]
    fn a_blank_view_has_the_lengths_of_the_rows(before in steps(), after in steps()) {
        let mut member = Member::new();
        before.iter().for_each(|step| member.step(step));
        let view = member.tables.snapshot();
        after.iter().take(10).for_each(|step| member.step(step));
        let lengths = |tables: &dyn Tables| {
            let mut rows = Vec::new();
            tables.scan(Table::Rev, &[], None, &mut |key, row| {
                rows.push((key.to_vec(), row.len()));
                Ok(Scan::Continue)
            }).map(|()| rows)
        };
        match member.store.blank_view(&view)? {
            Some(blank) => prop_assert_eq!(lengths(&blank)?, lengths(&view)?),
            None => prop_assert!(compaction_revision(&view, FINISHED)? < member.store.compacted()),
        }
    }

    /// Loading arbitrary bytes as a saved index either fails or yields an index with sorted keys, and never panics.
    #[test]
    fn loading_arbitrary_bytes_never_panics(
        at in 0..9_u8,
        piece in prop::collection::vec(prop_oneof![0..6_u8, any::<u8>()], 0..60),
    ) {
        let pieces = [Bytes::from(vec![at, 0, FORMAT as u8]), piece.into()];
        let index = load_from(&MemTables::new(), &mut pieces.into_iter().map(Ok), 0);
        if let Ok((index, _)) = index {
            prop_assert!(index.from(b"").map(crate::mvcc::index::Entry::key).is_sorted());
        }
    }
}

#[test]
fn saving_the_index_completes_despite_concurrent_writes() {
    let mut member = Member::new();
    let script = "ppPppPcPPddPcccpPcccccccccccccccccc";
    for step in script.chars() {
        member.step(&match step {
            'p' => Step::Put(member.store.writer().revision().0 as u8 % 5, 1),
            'd' => Step::Delete(member.store.writer().revision().0 as u8 % 5, 1),
            'c' => Step::Piece,
            _ => Step::Publish,
        });
        member.check();
    }
    assert!(member.used > 0, "it came to an end");
    // With a chunk size of one byte, each chunk has one key, except the header chunk.
    let keys = member.store.index().from(b"").count();
    assert_eq!(member.named.map(|pieces| pieces.len()), Some(keys + 1));
}

#[test]
fn saved_index_name_can_be_stored_and_removed() {
    let tables = MemTables::new();
    let name = SavedIndexName { at: Revision(9), checksum: 7 };
    for (batch, left) in [(name.batch(), Some(name)), (SavedIndexName::forget(), None)] {
        tables.write(batch).expect("memory has no faults");
        assert_eq!(SavedIndexName::load(&tables).expect("memory has no faults"), left);
    }
}

/// A saved key omits the prefix that it shares with the previous key, and a chunk holds as many keys as its byte limit
/// allows.
#[test]
fn chunk_holds_many_prefix_compressed_keys() {
    let mut counts = Vec::new();
    for bytes in [40, 1000] {
        let mut member = Member::with(StoreOptions { chunk_bytes_max: bytes, ..CONFIG });
        for key in 0..12 {
            member.step(&Step::Put(key, 1));
        }
        member.step(&Step::Publish);
        while member.named.is_none() {
            member.step(&Step::Piece);
        }
        member.check();
        assert_eq!(member.used, 1);
        let pieces = member.named.expect("it is named");
        let all: usize = pieces.iter().map(Bytes::len).sum();
        // A complete key takes 5 bytes more than a key of which only one digit is saved.
        assert!(all < 12 * 13, "{all} bytes");
        counts.push(pieces.len());
    }
    assert!(counts[0] > 3 && counts[1] == 2, "{counts:?}");
}

#[test]
fn reordered_or_repeated_chunks_are_rejected() {
    let mut member = Member::new();
    for key in 0..3 {
        member.step(&Step::Put(key, 0));
    }
    member.step(&Step::Publish);
    while member.named.is_none() {
        member.step(&Step::Piece);
    }
    let pieces = member.named.expect("it is named");
    let with = |order: &[usize]| {
        let pieces = order.iter().map(|at| Ok(pieces[*at].clone()));
        load_from(&member.tables, &mut pieces.into_iter(), 0).is_ok()
    };
    assert!(with(&[0, 1, 2, 3]));
    for wrong in [&[0, 2, 1, 3][..], &[0, 1, 1, 2, 3], &[0, 1, 2, 3, 3]] {
        assert!(!with(wrong), "{wrong:?}");
    }
}

#[test]
fn an_index_without_sizes_is_not_used() {
    // One key, `k`, put at revision 2.
    let pieces = [&[2, 0][..], &[0, 1, b'k', 0, 1, 2, 0, 2, 1, 0]].map(Bytes::from_static);
    let unusable = load_from(&MemTables::new(), &mut pieces.into_iter().map(Ok), 0).expect_err("it is used");
    assert_eq!(unusable.to_string(), "another release has saved it");
}

#[test]
fn index_without_tombstone_records_is_used_until_a_later_compaction() {
    let mut member = Member::new();
    [Step::Put(0, 0), Step::Publish].iter().for_each(|step| member.step(step));
    while member.named.is_none() {
        member.step(&Step::Piece);
    }
    let mut pieces = member.named.clone().expect("it is named");
    pieces[0] = Bytes::from_static(&[2, 0, 2]);
    let is_used = |tables: &MemTables| load_from(tables, &mut pieces.iter().cloned().map(Ok), 0).is_ok();
    assert!(is_used(&member.tables));
    [Step::Delete(0, 1), Step::Put(1, 0), Step::Compact(10), Step::Publish]
        .iter()
        .for_each(|step| member.step(step));
    assert!(!is_used(&member.tables));

    let meta_rows = |member: &Member| {
        let mut rows = 0;
        let mut count = |row: &[u8], _: &[u8]| {
            rows += usize::from(row.starts_with(SAVED_INDEX_KEY));
            Ok(Scan::Continue)
        };
        member.tables.scan(Table::Meta, &[], None, &mut count).map(|()| rows).expect("no fault")
    };
    (0..20).for_each(|_| member.step(&Step::Remove(9)));
    assert_eq!(meta_rows(&member), 2, "the name, and one tombstone");
    (0..9).for_each(|_| member.step(&Step::Piece));
    assert_eq!(meta_rows(&member), 1, "a new index needs no record");
}

#[test]
fn a_small_compaction_of_a_large_store_hashes_only_if_it_must() {
    for (hashing, is_remembered) in [(Hashing::Always, true), (Hashing::IfCheap, false)] {
        let mut member = Member::with(StoreOptions::default());
        for key in 0..10_100 {
            let request = PutRequest { key: key.to_string().into(), ..PutRequest::default() };
            member
                .store
                .writer()
                .put(&request, &mut AllLeases, &mut member.batch, &mut Vec::new())
                .expect("a put");
        }
        member.store.writer().compact(Revision(9), &mut member.batch).expect("a compaction");
        member.publish();
        while let Some((batch, _)) = member.store.compact_step_with(100, hashing).expect("no fault") {
            member.tables.write(batch).expect("no fault");
        }
        let hash = member.store.hash_kv(Revision(9)).expect("a hash");
        assert_eq!(hash.compacted, Revision(if is_remembered { -1 } else { 9 }));
    }
}

#[test]
fn resumed_compaction_reports_no_length_for_a_deleted_row() {
    use Step::{Compact, Open, Piece, Publish, Put, Remove};
    for steps in 0..30 {
        let mut member = Member::new();
        let saved = [(Put(0, 0), 6), (Publish, 1), (Piece, 9), (Compact(10), 1), (Publish, 1)];
        for (step, times) in saved.into_iter().chain([(Remove(1), steps), (Open, 1), (Remove(1), 40)]) {
            (0..times).for_each(|_| member.step(&step));
        }
        assert!(member.named.is_some() && member.store.compaction_finished() == Revision(7));
    }
}
