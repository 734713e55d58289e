//! Tests that the history of one key comes in pages that respect their limits and say whether more follows.

use kontiki_core::types::Revision;

use super::member::{Member, single};

/// Returns a member whose key `a` has a value of 100 bytes at each of the revisions 2 to 6.
fn five_versions() -> Member {
    let mut member = Member::new();
    for _ in 0..5 {
        member.put("a", &"v".repeat(100));
    }
    member
}

/// Follows the pages of `a`'s history as a client does, and returns the revisions on each.
fn pages(member: &Member, revisions_max: usize, bytes_max: usize) -> Vec<Vec<i64>> {
    let mut pages = Vec::new();
    let mut before = Revision(i64::MAX);
    loop {
        let page = member.store().key_history(b"a", before, revisions_max, bytes_max).expect("it is read");
        pages.push(page.events.iter().map(|event| event.at.main.0).collect());
        if !page.more {
            return pages;
        }
        before = page.events.last().expect("a page that has a successor is not empty").at.main;
    }
}

#[test]
fn pages_end_at_the_revision_limit() {
    let member = five_versions();
    assert_eq!(pages(&member, 2, usize::MAX), [vec![6, 5], vec![4, 3], vec![2]]);
    assert_eq!(pages(&member, 5, usize::MAX), [[6, 5, 4, 3, 2]]);
}

#[test]
fn pages_end_with_the_event_that_reaches_the_byte_limit() {
    let member = five_versions();
    assert_eq!(pages(&member, 100, 250), [vec![6, 5, 4], vec![3, 2]]);
    assert_eq!(pages(&member, 100, 1), [[6], [5], [4], [3], [2]]);
}

#[test]
fn history_has_the_deletions_from_the_compact_revision_on() {
    let mut member = five_versions();
    let deleted = member.delete(single("a"));
    let created_again = member.put("a", "again");
    assert_eq!(pages(&member, 100, usize::MAX), [[8, 7, 6, 5, 4, 3, 2]]);

    member.compact(deleted);
    assert_eq!(pages(&member, 100, usize::MAX), [[created_again.0, deleted.0]]);
}
