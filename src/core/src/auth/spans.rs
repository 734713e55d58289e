//! Represents a set of keys as merged intervals. The auth store uses one set for the keys that a user may read and one
//! for those they may write, and checks whether a requested range lies completely within it.

use bytes::Bytes;

use crate::types::{KeyRange, RangeEnd};

/// A set of keys, stored as sorted intervals that neither overlap nor touch.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Spans {
    spans: Vec<Span>,
}

/// The half-open key interval `[start, end)`. If `end` is `None`, it contains all keys from `start` on.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Span {
    start: Bytes,
    end: Option<Bytes>,
}

impl Span {
    fn of(range: &KeyRange) -> Self {
        let end = match &range.end {
            RangeEnd::Single => Some(after(&range.start)),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        };
        Self { start: range.start.clone(), end }
    }

    /// Returns whether a span that begins at `start` overlaps or adjoins `self`. `start` must not be less than
    /// `self.start`.
    fn reaches(&self, start: &Bytes) -> bool {
        self.end.as_ref().is_none_or(|end| end >= start)
    }

    fn ends_before(&self, end: Option<&Bytes>) -> bool {
        match (&self.end, end) {
            (None, _) => false,
            (Some(_), None) => true,
            (Some(own_end), Some(end)) => own_end < end,
        }
    }
}

/// Returns the smallest key greater than `key`, which is `key` followed by a zero byte.
fn after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

impl Spans {
    /// Builds the set of all keys that lie in any of `ranges`. Empty ranges are ignored.
    pub fn union(ranges: impl IntoIterator<Item = KeyRange>) -> Self {
        let mut parts: Vec<Span> =
            ranges.into_iter().filter(|range| !range.is_empty()).map(|range| Span::of(&range)).collect();
        parts.sort();

        let mut spans: Vec<Span> = Vec::new();
        for part in parts {
            match spans.last_mut() {
                Some(last) if last.reaches(&part.start) => {
                    if last.ends_before(part.end.as_ref()) {
                        last.end = part.end;
                    }
                }
                Some(_) | None => spans.push(part),
            }
        }
        Self { spans }
    }

    /// Returns the exclusive end of the interval that contains `key`, or `None` if that interval is unbounded. `key`
    /// must be in the set.
    pub(super) fn end_around(&self, key: &Bytes) -> Option<&Bytes> {
        self.last_starting_by(key)?.end.as_ref()
    }

    /// Returns the last span that starts at or before `key`. No other span can contain that key.
    fn last_starting_by(&self, key: &Bytes) -> Option<&Span> {
        let count = self.spans.partition_point(|span| span.start <= *key);
        self.spans[..count].last()
    }

    /// Returns whether every possible key of `range` is in the set. An empty range is checked as if it were its start
    /// key, so that a user without permission does not learn that the range is empty.
    pub fn cover(&self, range: &KeyRange) -> bool {
        let wanted =
            if range.is_empty() { Span::of(&KeyRange::single(range.start.clone())) } else { Span::of(range) };
        let Some(span) = self.last_starting_by(&wanted.start) else { return false };
        !span.ends_before(wanted.end.as_ref())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Generates keys of one to three bytes, each byte from 0 to 2.
    fn key() -> impl Strategy<Value = Bytes> {
        prop::collection::vec(0u8..3, 1..4).prop_map(Bytes::from)
    }

    fn range() -> impl Strategy<Value = KeyRange> {
        let end = prop_oneof![2 => Just(Bytes::new()), 1 => Just(Bytes::from_static(&[0])), 4 => key()];
        (key(), end).prop_map(|(key, end)| KeyRange::from_wire(key, end))
    }

    /// Returns all keys of up to four bytes, each byte from 0 to 3. Any two different ranges from the `range` strategy
    /// differ in at least one of these keys.
    fn keys() -> Vec<Vec<u8>> {
        let mut keys: Vec<Vec<u8>> = vec![vec![]];
        let mut from = 0;
        for _ in 0..4 {
            let to = keys.len();
            for at in from..to {
                for byte in 0..4 {
                    keys.push([keys[at].as_slice(), &[byte]].concat());
                }
            }
            from = to;
        }
        keys.retain(|key| !key.is_empty());
        keys
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(300))]
        #[test]
        fn cover_agrees_with_checking_each_key(
            granted in prop::collection::vec(range(), 0..6),
            wanted in prop::collection::vec(range(), 1..12),
        ) {
            let keys = keys();
            let spans = Spans::union(granted.clone());
            for wanted in wanted {
                let wanted = if wanted.is_empty() { KeyRange::single(wanted.start) } else { wanted };
                let mut held = keys.iter().filter(|key| wanted.contains(key));
                let all = held.all(|key| granted.iter().any(|range| range.contains(key)));
                // An unbounded range also contains keys greater than all of `keys`.
                let open = wanted.end != RangeEnd::Unbounded
                    || granted.iter().any(|range| range.end == RangeEnd::Unbounded);
                prop_assert_eq!(spans.cover(&wanted), all && open, "{:?} by {:?}", wanted, granted);
            }
        }
    }

    #[test]
    fn adjacent_ranges_are_merged() {
        let range = |start: &'static str, end: &'static str| {
            KeyRange::from_wire(Bytes::from_static(start.as_bytes()), Bytes::from_static(end.as_bytes()))
        };
        let spans = Spans::union([range("c", "e"), range("a", "c"), range("k", "")]);
        assert!(spans.cover(&range("a", "e")));
        assert!(spans.cover(&range("b", "")));
        assert!(spans.cover(&range("k", "k\0")));
        assert!(!spans.cover(&range("a", "f")));
        assert!(!spans.cover(&range("a", "\0")));
        assert!(!spans.cover(&range("k", "l")));
        assert!(!spans.cover(&range("z", "a")));
        assert!(spans.cover(&range("b", "a")));
        let open = Spans::union([range("k", "\0")]);
        assert!(open.cover(&range("z", "\0")));
        assert!(!open.cover(&range("\0", "\0")));
        assert!(!Spans::default().cover(&range("a", "")));
    }
}
