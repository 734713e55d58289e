//! Tests placeholders, which stand in for the previous key-values of watch events until the events are sent.

use kontiki_core::{
    mvcc::{KvBytes, RowLocators},
    types::Revision,
};

use super::member::{Member, bytes, single};

fn placeholder(member: &Member, key: &str, before: Revision) -> Option<KvBytes> {
    member.store().prev_placeholder(&bytes(key), before).expect("the index is read")
}

fn prev_kv(member: &Member, key: &str, before: Revision) -> Option<KvBytes> {
    member.store().prev_kv(key.as_bytes(), before).expect("the row is read")
}

fn resolve(member: &Member, placeholders: &[KvBytes]) -> Vec<KvBytes> {
    let mut locators = RowLocators::of_placeholders(placeholders.iter().map(|kv| &kv.0[..]));
    let fields = locators.read(&member.backend, 1, usize::MAX).expect("the rows are read");
    RowLocators::key_values(&fields).collect()
}

#[test]
fn placeholders_resolve_to_the_previous_key_values_in_their_own_order() {
    let mut member = Member::new();
    member.put("a", "first");
    let second = member.put("a", "the second");
    let third = member.put("a", &"v".repeat(100_001));
    let deletion = member.delete(single("a"));

    let mut placeholders = Vec::new();
    let mut expected = Vec::new();
    for revision in [third, second, deletion] {
        let placeholder = placeholder(&member, "a", revision).expect("the key existed");
        let previous = prev_kv(&member, "a", revision).expect("the key existed");
        assert_eq!(RowLocators::placeholder_len(&placeholder.0), Some(previous.0.len()));
        assert_eq!(RowLocators::placeholder_len(&previous.0), None);
        placeholders.push(placeholder);
        expected.push(previous);
    }
    assert_eq!(resolve(&member, &placeholders), expected);
}

#[test]
fn key_that_did_not_exist_has_no_placeholder() {
    let mut member = Member::new();
    let created = member.put("a", "first");
    member.delete(single("a"));
    let created_again = member.put("a", "second");

    for revision in [Revision(1), created, created_again] {
        assert_eq!(placeholder(&member, "a", revision), None, "before {revision}");
    }
}

#[test]
fn compacted_key_value_has_no_placeholder() {
    let mut member = Member::new();
    member.put("a", "first");
    let second = member.put("a", "second");
    let third = member.put("a", "third");
    member.compact(second);

    assert_eq!(placeholder(&member, "a", second), None);
    assert!(placeholder(&member, "a", third).is_some());
}
