//! A bounded table of request counts per caller, which each load window keeps for its users and for its clients. When
//! the table is full, the less busy half is merged into a single total.

use std::{collections::BTreeMap, sync::Arc};

use super::{caller::Caller, counts::Counts};

const CALLERS_MAX: usize = 256;

#[derive(Debug, Default)]
pub(super) struct Busiest {
    by_id: BTreeMap<u64, (Arc<Caller>, Counts)>,
    /// The summed counts of the callers that were evicted from the table when it was full.
    rest: Counts,
}

impl Busiest {
    pub fn add(&mut self, id: u64, caller: &Arc<Caller>, counts: Counts) {
        if let Some((_, sum)) = self.by_id.get_mut(&id) {
            *sum += counts;
            return;
        }
        if self.by_id.len() == CALLERS_MAX {
            let median_weight = median(self.by_id.values().map(|(_, sum)| sum.weight()).collect());
            for (_, (_, sum)) in self.by_id.extract_if(.., |_, (_, sum)| sum.weight() <= median_weight) {
                self.rest += sum;
            }
        }
        self.by_id.insert(id, (Arc::clone(caller), counts));
    }

    pub fn report(&self) -> Vec<(Option<Arc<Caller>>, Counts)> {
        let known = self.by_id.values().map(|(caller, counts)| (Some(Arc::clone(caller)), *counts));
        let evicted = if self.rest == Counts::default() { None } else { Some((None, self.rest)) };
        known.chain(evicted).collect()
    }
}

/// Returns the median of `values`, which must not be empty. A full statistics table evicts the entries at or below it.
pub(super) fn median<T: Ord + Copy>(mut values: Vec<T>) -> T {
    let middle = values.len() / 2;
    let (_, median, _) = values.select_nth_unstable(middle);
    *median
}
