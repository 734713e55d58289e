//! Delta debugging on a list: removes ever smaller chunks as long as the rest still fails. The shrinker applies it to a
//! plan's clients, faults and steps.

/// Removes as many of `items` as possible, in chunks of decreasing size, while `fails` stays true for the rest. `fails`
/// returns `None` when the time budget is spent. Unless that happens, no single item can be removed from the result.
pub fn ddmin<T: Clone>(mut items: Vec<T>, mut fails: impl FnMut(&[T]) -> Option<bool>) -> Vec<T> {
    let mut chunk = items.len();
    while chunk > 0 {
        let mut has_shrunk = false;
        // Start at the end, since late items rarely affect early ones.
        let mut end = items.len();
        while end > 0 {
            let begin = end.saturating_sub(chunk);
            let rest: Vec<T> = items[..begin].iter().chain(&items[end..]).cloned().collect();
            match fails(&rest) {
                Some(true) => {
                    items = rest;
                    has_shrunk = true;
                }
                Some(false) => {}
                None => return items,
            }
            end = begin;
        }

        // One removal may make another possible, so repeat the pass over single items until it removes none.
        if chunk == 1 && has_shrunk && !items.is_empty() {
            continue;
        }
        chunk = if chunk == 1 { 0 } else { chunk.div_ceil(2).min(items.len()) };
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_needed_items_remain() {
        let needed = [3, 41, 77];
        let mut tries = 0;
        let left = ddmin((0..100).collect(), |rest| {
            tries += 1;
            Some(needed.iter().all(|item| rest.contains(item)))
        });
        assert_eq!(left, needed);
        assert!(tries < 80, "{tries} tries");
    }

    #[test]
    fn all_items_are_removed_if_none_is_needed() {
        assert!(ddmin((0..100).collect(), |_| Some(true)).is_empty());
        assert!(ddmin(Vec::<u8>::new(), |_| Some(true)).is_empty());
    }

    #[test]
    fn timeout_returns_the_smallest_failing_list_so_far() {
        let mut tries = 3;
        let left = ddmin((0..64).collect(), |rest| {
            tries -= 1;
            (tries > 0).then(|| rest.contains(&5))
        });
        assert!(left.len() < 64 && left.contains(&5));
    }
}
