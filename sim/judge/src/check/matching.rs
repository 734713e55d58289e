//! Incremental bipartite matching of observed effects to the calls that may have caused them. A call takes effect at
//! most once, so the lease and ledger oracles use this to require a distinct cause for each effect.

use std::collections::{BTreeMap, BTreeSet};

/// An assignment of a distinct cause to each effect. It maps each assigned cause to all the causes that could explain
/// the same effect.
#[derive(Default)]
pub(crate) struct Matching(BTreeMap<u64, Vec<u64>>);

impl Matching {
    /// Adds an effect and assigns one of `causes` to it, reassigning earlier effects if necessary. Returns false if the
    /// earlier effects need all of these causes.
    pub fn take(&mut self, causes: Vec<u64>) -> bool {
        self.augment(causes, &mut BTreeSet::new())
    }

    fn augment(&mut self, causes: Vec<u64>, tried: &mut BTreeSet<u64>) -> bool {
        let mut free = causes.iter().copied().find(|cause| !self.0.contains_key(cause));
        if free.is_none() {
            // Free a cause by assigning another one to the effect that has it.
            free = causes
                .iter()
                .copied()
                .find(|cause| tried.insert(*cause) && self.augment(self.0[cause].clone(), tried));
        }
        let Some(cause) = free else { return false };
        self.0.insert(cause, causes);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn earlier_effect_is_reassigned_to_free_a_cause() {
        let mut matching = Matching::default();
        assert!(matching.take(vec![1, 2]) && matching.take(vec![1]));
        assert!(!matching.take(vec![1, 2]) && !matching.take(Vec::new()));
        assert!(matching.take(vec![2, 3]));
    }
}
