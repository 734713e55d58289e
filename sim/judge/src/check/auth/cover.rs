//! Decides whether a set of key ranges covers another range. The authorization oracles use it to check whether a user's
//! permissions add up to the range of a request.

use bytes::Bytes;

use crate::check::kv::types::Span;

/// A key range as (inclusive start, exclusive end). The end is `None` if the range is unbounded.
pub(crate) type Bounds = (Bytes, Option<Bytes>);

/// Converts a `Span`, which uses etcd's `key` and `range_end` convention, to an inclusive start and an exclusive end.
pub(crate) fn bounds(span: &Span) -> Bounds {
    let end = match span.end.as_ref() {
        [] => Some([&span.key[..], &[0]].concat().into()),
        [0] => None,
        _ => Some(span.end.clone()),
    };
    (span.key.clone(), end)
}

/// Returns true if the union of `ranges` contains the whole range from `key` to `end`. An empty range always counts as
/// covered.
pub(crate) fn is_covered(mut ranges: Vec<Bounds>, (key, end): Bounds) -> bool {
    if end.as_ref().is_some_and(|end| *end <= key) {
        return true;
    }
    ranges.sort();
    let mut reached = key;
    for (from, to) in ranges {
        if from > reached {
            break;
        }
        match to {
            None => return true,
            Some(to) => reached = reached.max(to),
        }
        if end.as_ref().is_some_and(|end| *end <= reached) {
            return true;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static str) -> Bounds {
        bounds(&Span::new(&Bytes::from_static(key.as_bytes()), &Bytes::from_static(end.as_bytes())))
    }

    #[test]
    fn adjacent_ranges_together_cover_a_larger_range() {
        let held = || vec![range("a", "c"), range("c", "e"), range("k", "")];
        assert!(is_covered(held(), range("a", "e")));
        assert!(is_covered(held(), range("b", "d")));
        assert!(is_covered(held(), range("k", "")));
        assert!(!is_covered(held(), range("a", "f")));
        assert!(!is_covered(held(), range("k", "l")));
        assert!(!is_covered(held(), range("a", "\0")));
        assert!(is_covered(vec![range("m", "\0")], range("z", "\0")));
    }
}
