//! Tests that a compaction in small steps removes all old revisions, and what a paused range can read after it.

use kontiki_core::{
    error::Refusal,
    mvcc::{Error, RangeChunk, RangeRequest},
    state::Command,
    table::Table,
    types::Revision,
};

use super::{
    backend::rows,
    member::{Member, under},
};

#[test]
fn compaction_that_stops_within_a_keys_history_resumes_at_that_key() {
    for revisions_max in 1..=6 {
        let mut member = Member::new();
        for _ in 0..5 {
            member.put_many("k/", 4, "old");
        }
        let revision = member.put_many("k/", 4, "current");
        let current = member.get(under("k/"));

        member.apply(Command::Compact { revision });
        while let Some(batch) = member.store().compact_step(revisions_max).expect("the step succeeds") {
            member.backend.write(batch);
        }
        assert_eq!(rows(&member.backend, Table::Rev, b"", None).len(), 4, "in steps of {revisions_max}");
        assert_eq!(member.get(under("k/")), current);
    }
}

/// Opens a range at revision 2, pauses it, compacts to `compacted`, and continues the range.
fn resume_after_compaction(compacted: Revision) -> Result<Option<RangeChunk>, Error> {
    let mut member = Member::new();
    assert_eq!(member.put("k/a", "first"), Revision(2));
    let mut cursor = member.store().range_cursor(&RangeRequest::of(under("k/"))).expect("it opens");
    cursor.rest();
    member.put("k/a", "second");
    member.compact(compacted);
    cursor.next_chunk()
}

#[test]
fn paused_range_fails_only_after_a_compaction_beyond_its_revision() {
    let chunk = resume_after_compaction(Revision(2)).expect("it is read").expect("a range has a chunk");
    assert_eq!(chunk.kvs[0].decode().expect("it decodes").value, "first");

    let result = resume_after_compaction(Revision(3));
    assert!(matches!(result, Err(Error::Refused(Refusal::Compacted))), "{result:?}");
}
