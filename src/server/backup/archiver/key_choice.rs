//! Decides with which key a member encrypts its uploads. This module does no I/O.
//!
//! The members' key files differ during a rolling restart, so the archive decides: all members use its *current* key. A
//! member switches the archive to the first key of its file only if it has the current key too, and the archive has
//! never had that first key. So a wrong key file locks nobody out, and the archive never switches back.

use crate::archive::{DeltaName, KeyId, KeySwitch};

/// What a member must do before it uploads an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyChoice {
    /// Encrypt with this key, or not at all.
    Use(Option<KeyId>),
    /// Record this switch, and then encrypt with its key.
    Switch(KeySwitch),
    /// Upload nothing, because the member lacks this key.
    Missing(KeyId),
}

fn is_recorded(switches: &[KeySwitch], key: KeyId) -> bool {
    switches.iter().any(|switch| switch.key == key)
}

/// Returns the key of the archive's new objects, given its listed `switches` and its `recent` deltas, oldest first.
pub(super) fn current_key(switches: &[KeySwitch], recent: &[DeltaName]) -> Option<KeyId> {
    // Deltas are listed more often than switches, so a delta may be the first sign of one.
    let unrecorded = recent.iter().filter_map(|name| name.key).rfind(|key| !is_recorded(switches, *key));
    unrecorded.or(switches.iter().max().map(|switch| switch.key))
}

/// Returns the choice of a member whose key file has the keys `own`, in their order.
pub(super) fn choose(own: &[KeyId], switches: &[KeySwitch], current: Option<KeyId>) -> KeyChoice {
    if let Some(key) = current
        && !own.contains(&key)
    {
        return KeyChoice::Missing(key);
    }
    match own.first() {
        Some(&key) if !is_recorded(switches, key) => {
            let last = switches.iter().map(|switch| switch.number).max().unwrap_or(0);
            KeyChoice::Switch(KeySwitch { number: last + 1, key })
        }
        Some(_) | None => KeyChoice::Use(current),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn archive_switches_only_forward_and_only_for_a_member_with_its_current_key() {
        let [old, new] = ["age1oooooooooooooooo", "age1nnnnnnnnnnnnnnnn"].map(|id| KeyId::of(id).unwrap());
        let first = KeySwitch { number: 1, key: old };
        let second = KeySwitch { number: 2, key: new };
        let choice =
            |own: &[KeyId], switches: &[KeySwitch]| choose(own, switches, current_key(switches, &[]));

        assert_eq!(choice(&[], &[]), KeyChoice::Use(None));
        assert_eq!(choice(&[old], &[]), KeyChoice::Switch(first));
        assert_eq!(choice(&[], &[first]), KeyChoice::Missing(old));
        assert_eq!(choice(&[new], &[first]), KeyChoice::Missing(old));
        assert_eq!(choice(&[old, new], &[first]), KeyChoice::Use(Some(old)));
        assert_eq!(choice(&[new, old], &[first]), KeyChoice::Switch(second));
        assert_eq!(choice(&[old, new], &[first, second]), KeyChoice::Use(Some(new)));
        assert_eq!(choice(&[old], &[first, second]), KeyChoice::Missing(new));
    }
}
