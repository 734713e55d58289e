//! Finds the largest key prefixes and keys, with exact sizes, in a single scan of the sorted key index. The `Sizes` RPC
//! of the `Usage` service and the prefix metrics use the result.

use std::{cmp::Reverse, collections::BTreeMap};

use super::survey::Survey;
use crate::{
    mvcc::{DEPTH_MAX, KEY_BYTES_MAX, KeyFacts, Sizes, prefix_ends},
    types::common_prefix_len,
    wire::kontikipb::PrefixSize,
};

const LISTED_MAX: usize = 500;

/// The sizes of the largest prefixes and keys. The map is ordered by total bytes, and then in reverse by (name, whether
/// the name is a key rather than a prefix).
type Listed = BTreeMap<(u64, Reverse<(Vec<u8>, bool)>), Sizes>;

pub(super) struct Largest {
    /// The longest prefix of the most recently visited key.
    path: Vec<u8>,
    /// A stack of the prefixes of the most recently visited key, each as (length in bytes, sizes so far). The sizes
    /// exclude those of the next prefix on the stack. The bottom entry is the prefix that the scan was requested for.
    open: Vec<(usize, Sizes)>,
    /// The largest prefixes and keys found so far, smallest first. Among equal sizes the longer name is evicted first,
    /// so all prefixes of a listed key are listed too.
    listed: Listed,
}

impl Largest {
    /// Lists a prefix or key if it is among the largest so far, and evicts the smallest if the list is full.
    fn insert_if_large(listed: &mut Listed, name: &[u8], is_key: bool, sizes: Sizes) {
        if listed.len() == LISTED_MAX {
            let Some(smallest) = listed.first_entry() else { return };
            let (bytes, Reverse((other, other_is_key))) = smallest.key();
            let rank = (sizes.all_bytes(), Reverse((name, is_key)));
            let smallest_rank = (*bytes, Reverse((&other[..], *other_is_key)));
            if rank < smallest_rank {
                return;
            }
            smallest.remove();
        }
        listed.insert((sizes.all_bytes(), Reverse((name.to_vec(), is_key))), sizes);
    }

    /// Finishes the open prefixes that are longer than `length` bytes: adds the sizes of each to its parent prefix, and
    /// lists it if it is among the largest.
    fn close(&mut self, length: usize) {
        while let [.., (_, parent), (end, sizes)] = &mut self.open[..]
            && *end > length
        {
            *parent += *sizes;
            Self::insert_if_large(&mut self.listed, &self.path[..*end], false, *sizes);
            self.open.pop();
        }
    }
}

impl Survey for Largest {
    type Result = Vec<PrefixSize>;

    fn begin(prefix: &[u8]) -> Self {
        Self { path: prefix.to_vec(), open: vec![(prefix.len(), Sizes::default())], listed: BTreeMap::new() }
    }

    fn visit(&mut self, KeyFacts { key, sizes, .. }: KeyFacts<'_>) {
        if !key.starts_with(&self.path) {
            self.close(common_prefix_len(key, &self.path));
        }
        let depth = self.open.len() - 1;
        let (length, _) = self.open[self.open.len() - 1];
        self.path.truncate(length);
        for end in prefix_ends(key, length).take(DEPTH_MAX - depth) {
            self.path.extend_from_slice(&key[self.path.len()..end]);
            self.open.push((end, Sizes::default()));
        }
        if let Some((_, innermost)) = self.open.last_mut() {
            *innermost += sizes;
        }
        if key.len() <= KEY_BYTES_MAX {
            Self::insert_if_large(&mut self.listed, key, true, sizes);
        }
    }

    fn finish(mut self) -> Vec<PrefixSize> {
        self.close(0);
        let (length, total) = self.open[0];
        let mut by_name: BTreeMap<_, _> =
            self.listed.into_iter().map(|((_, Reverse(name)), sizes)| (name, sizes)).collect();
        // The prefix that the scan was requested for is always listed.
        by_name.insert((self.path[..length].to_vec(), false), total);

        by_name
            .into_iter()
            .map(|((prefix, is_key), sizes)| {
                let Sizes { keys, bytes, history_revisions, history_bytes } = sizes;
                PrefixSize { prefix: prefix.into(), is_key, keys, bytes, history_revisions, history_bytes }
            })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::types::{LeaseId, Revision};

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(24))]

        #[test]
        fn listed_prefixes_are_exactly_the_largest(
            keys in prop::collection::btree_map("[ab/:]{1,14}", 1..30_u64, 0..900),
            prefix in "[a/]{0,2}",
        ) {
            let mut survey = Largest::begin(prefix.as_bytes());
            let mut all = BTreeMap::<_, u64>::new();
            all.insert((prefix.as_bytes(), false), 0);
            for (key, bytes) in keys.iter().filter(|(key, _)| key.starts_with(&prefix)) {
                let key = key.as_bytes();
                let sizes = Sizes { keys: 1, bytes: *bytes, ..Sizes::default() };
                survey.visit(KeyFacts { key, sizes, created: Revision(2), lease: LeaseId(0) });
                let prefixes = prefix_ends(key, prefix.len()).chain([prefix.len()]).map(|end| (&key[..end], false));
                prefixes.chain([(key, true)]).for_each(|name| *all.entry(name).or_default() += bytes);
            }
            let mut expected: Vec<_> = all.into_iter().collect();
            expected.sort_by_key(|(name, bytes)| (Reverse(*bytes), *name));
            expected.truncate(LISTED_MAX + 1);
            expected.sort();
            let listed = survey.finish();
            let listed: Vec<_> = listed.iter().map(|row| ((&row.prefix[..], row.is_key), row.bytes)).collect();
            prop_assert_eq!(listed, expected);
        }
    }
}
