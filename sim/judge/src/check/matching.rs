//! Bipartite matching: each effect needs a cause of its own, since a call is done once at most.

use std::collections::{BTreeMap, BTreeSet};

/// For each cause that is used up, all causes that would do for the same effect.
#[derive(Default)]
pub(crate) struct Matching(BTreeMap<u64, Vec<u64>>);

impl Matching {
    /// Uses up one of `causes`; false if other effects need all of them.
    pub fn take(&mut self, causes: Vec<u64>) -> bool {
        self.augment(causes, &mut BTreeSet::new())
    }

    fn augment(&mut self, causes: Vec<u64>, tried: &mut BTreeSet<u64>) -> bool {
        let unused = causes.iter().copied().find(|cause| !self.0.contains_key(cause));
        let free = unused.or_else(|| {
            let mut moves = |cause: &u64| tried.insert(*cause) && self.augment(self.0[cause].clone(), tried);
            causes.iter().copied().find(&mut moves)
        });
        self.0.extend(free.map(|cause| (cause, causes)));
        free.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_effect_makes_room() {
        let mut matching = Matching::default();
        assert!(matching.take(vec![1, 2]) && matching.take(vec![1]));
        assert!(!matching.take(vec![1, 2]) && !matching.take(Vec::new()));
        assert!(matching.take(vec![2, 3]));
    }
}
