//! Tests the blank view of a backend, from which a backup computes its length without reading the values.

use kontiki_core::{
    table::{Table, Tables as _},
    types::{Revision, SubRevision},
};

use super::{backend::rows, member::Member};

fn row_of(revision: i64) -> Vec<u8> {
    SubRevision { main: Revision(revision), sub: 0 }.to_key(false)
}

/// Returns a member with one put at each of the revisions 2 to 9.
fn filled() -> Member {
    let mut member = Member::new();
    for length in 0..8 {
        member.put("a", &"v".repeat(length));
    }
    member
}

#[test]
fn blank_scan_has_zeros_for_exactly_the_revisions_within_its_bounds() {
    let member = filled();
    let view = member.backend.copy();
    let blank = member.store().blank_view(&view).expect("it is read").expect("no compaction is running");

    let mut expected = rows(&view, Table::Rev, &row_of(4), Some(&row_of(7)));
    assert_eq!(expected.len(), 3);
    for (_, value) in &mut expected {
        value.fill(0);
    }
    assert_eq!(rows(&blank, Table::Rev, &row_of(4), Some(&row_of(7))), expected);
}

#[test]
fn blank_view_has_the_true_rows_of_other_tables() {
    let member = filled();
    let view = member.backend.copy();
    let blank = member.store().blank_view(&view).expect("it is read").expect("no compaction is running");

    let expected = rows(&view, Table::Meta, b"", None);
    assert!(!expected.is_empty());
    assert_eq!(rows(&blank, Table::Meta, b"", None), expected);
    for (key, value) in expected {
        assert_eq!(blank.get(Table::Meta, &key).expect("it is read"), Some(value.into()));
    }
}
