//! Tests what members compare to detect corruption: the hashes around a compaction, and the revisions that it keeps.

use kontiki_core::{
    mvcc::{Hash, Hashing, StoreOptions},
    state::Command,
    types::{Revision, SubRevision},
};

use super::member::{Member, single, under};

fn hash(member: &Member, revision: Revision) -> Hash {
    member.store().hash_kv(revision).expect("the revision is hashed")
}

fn first_change_of(main: Revision) -> SubRevision {
    SubRevision { main, sub: 0 }
}

#[test]
fn hash_that_a_compaction_computes_in_steps_equals_the_one_computed_at_once() {
    for chunk_bytes_max in [1, 100, 300] {
        let mut member = Member::with(StoreOptions { chunk_bytes_max, ..StoreOptions::default() });
        member.put_many("k/", 40, "first");
        // Of the rows up to this compaction, the hash covers only those that are still current.
        member.compact(member.store().revision());
        for n in (0..40).step_by(3) {
            member.put(&format!("k/{n:04}"), "second");
        }
        let revision = member.store().revision();
        let at_once = hash(&member, revision);

        let steps = member.compact(revision);
        assert!(steps > 3, "{steps} steps of {chunk_bytes_max} bytes");
        assert_eq!(hash(&member, revision), at_once);
    }
}

#[test]
fn recorded_hash_is_returned_with_the_current_revision() {
    let mut member = Member::new();
    let compacted = member.put("a", "1");
    let before = hash(&member, compacted);
    member.compact(compacted);
    let current = member.put("a", "2");
    assert_eq!(hash(&member, compacted), Hash { current, ..before });
}

#[test]
fn compaction_records_a_hash_if_no_key_existed_before_or_after() {
    let mut member = Member::new();
    member.put("a", "1");
    let emptied = member.delete(single("a"));
    let before = hash(&member, emptied);
    member.compact(emptied);
    assert_eq!(hash(&member, emptied), before);
}

#[test]
fn compaction_records_no_hash_if_the_last_keys_were_deleted_since_the_previous_one() {
    let mut member = Member::new();
    let first = member.put("a", "1");
    member.compact(first);
    let emptied = member.delete(single("a"));
    member.compact(emptied);

    // A recorded hash would be based on the previous compaction.
    assert_eq!(hash(&member, emptied).compacted, emptied);
}

#[test]
fn large_store_records_a_hash_if_the_compaction_covers_a_revision_for_every_two_extra_keys() {
    let mut member = Member::new();
    // Hashing the first 10,000 keys always counts as cheap.
    member.put_many("k/", 10_100, "");
    for _ in 0..60 {
        member.put("k/0000", "again");
    }
    let revision = member.store().revision();
    let before = hash(&member, revision);

    member.apply(Command::Compact { revision });
    while let Some((batch, _)) = member.store().compact_step_with(1_000, Hashing::IfCheap).expect("no fault")
    {
        member.backend.write(batch);
    }
    assert_eq!(hash(&member, revision), before);
}

#[test]
fn hash_at_a_negative_revision_covers_no_rows() {
    let mut member = Member::new();
    let of_nothing = hash(&member, Revision(0)).hash;
    member.put("a", "1");
    assert_eq!(hash(&member, Revision(-5)).hash, of_nothing);
}

#[test]
fn compaction_keeps_the_revisions_that_were_current_at_it() {
    let mut member = Member::new();
    member.put("a", "replaced");
    let kept_b = member.put("b", "replaced later");
    let kept_a = member.put("a", "current");
    member.put("c", "deleted");
    let compacted = member.delete(under("c"));
    member.put("b", "after the compaction");
    assert_eq!(member.store().kept_by(Revision(-1)), Some(Vec::new()));

    member.compact(compacted);
    let expected = vec![first_change_of(kept_b), first_change_of(kept_a)];
    assert_eq!(member.store().kept_by(compacted), Some(expected));
}

#[test]
fn kept_revisions_are_unknown_after_a_later_compaction() {
    let mut member = Member::new();
    let first = member.put("a", "1");
    let second = member.put("a", "2");
    member.compact(first);
    member.compact(second);
    assert_eq!(member.store().kept_by(first), None);
}
