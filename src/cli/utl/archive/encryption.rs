//! Describes which keys an archive needs, and which of its objects are not encrypted, for `utl archive verify`. The
//! names of the objects say all of that.

use std::collections::BTreeMap;

use crate::archive::{Catalog, KeyId, Point, Timeline};

/// The snapshots and deltas of one timeline that have the same key, or none.
pub struct KeyUse {
    pub key: Option<KeyId>,
    objects: usize,
    last: Point,
}

impl KeyUse {
    /// Returns the uses of keys in `timeline`, the oldest first.
    pub fn of(timeline: &Timeline) -> Vec<Self> {
        let snapshots = timeline.snapshots.iter().map(|name| (name.key, name.at));
        let deltas = timeline.deltas.iter().map(|name| (name.key, name.end));
        let mut uses = BTreeMap::new();
        for (key, end) in snapshots.chain(deltas) {
            let key_use = uses.entry(key).or_insert(Self { key, objects: 0, last: end });
            key_use.objects += 1;
            if end.index > key_use.last.index {
                key_use.last = end;
            }
        }
        let mut uses: Vec<Self> = uses.into_values().collect();
        uses.sort_by_key(|key_use| key_use.last.index);
        uses
    }

    /// Returns a phrase such as "3 objects up to revision 7 at …".
    pub fn objects(&self) -> String {
        format!("{} object{} up to {}", self.objects, if self.objects == 1 { "" } else { "s" }, self.last)
    }
}

/// Returns whether the archive has ever been encrypted.
pub fn is_encrypted(catalog: &Catalog) -> bool {
    let mut uses = catalog.all().flat_map(KeyUse::of);
    catalog.current_key.is_some() || uses.any(|key_use| key_use.key.is_some())
}
