//! Decides whether an apply batch was slow enough for the warning "apply request took too long"
//! (`--warning-apply-duration`), and summarizes the batch for that message. The apply worker uses it.

use std::{collections::BTreeMap, time::Duration};

use crate::state::Applied;

/// The time per entry that an apply batch may take without being logged as slow. A member that is catching up applies
/// thousands of entries at once, so a long batch is normal then.
const ENTRY_MAX: Duration = Duration::from_millis(1);

/// Returns whether an apply batch of `entries` entries should be logged as slow: it took longer than `expected`, and
/// longer than `ENTRY_MAX` per entry.
pub(super) fn is_slow(took: Duration, entries: usize, expected: Duration) -> bool {
    took > expected && took > ENTRY_MAX * u32::try_from(entries).unwrap_or(u32::MAX)
}

/// Summarizes an apply batch for the log by counting its commands, without keys or values:
/// `3 Put, 1 Txn, up to index 7`.
pub(super) fn summary(applied: &Applied) -> String {
    let mut commands: BTreeMap<&str, usize> = BTreeMap::new();
    for replied in &applied.replies {
        let command = if replied.reply.is_ok() { replied.command } else { "refused" };
        *commands.entry(command).or_default() += 1;
    }
    let counts: String = commands.iter().map(|(command, count)| format!("{count} {command}, ")).collect();
    format!("{}up to index {}", counts, applied.index)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::{is_slow, summary};
    use crate::{
        error::Refusal,
        state::{Applied, Replied, Reply},
        types::{Index, Revision},
    };

    #[test]
    fn slow_threshold_grows_with_the_batch_size() {
        let expected = Duration::from_millis(100);
        for (millis, entries, slow) in [(100, 1, false), (101, 1, true), (150, 200, false), (250, 200, true)]
        {
            assert_eq!(is_slow(Duration::from_millis(millis), entries, expected), slow, "{millis} {entries}");
        }
    }

    #[test]
    fn requests_are_counted_by_command() {
        let replied = |command, reply| Replied { id: 1, command, revision: Revision(2), reply };
        let replies = vec![
            replied("LeaseRevoke", Ok(Reply::LeaseRevoke)),
            replied("Compaction", Ok(Reply::Compact)),
            replied("LeaseRevoke", Err(Refusal::LeaseNotFound)),
            replied("LeaseRevoke", Ok(Reply::LeaseRevoke)),
        ];
        let applied = Applied { index: Index(9), replies, ..Applied::default() };
        assert_eq!(summary(&applied), "1 Compaction, 2 LeaseRevoke, 1 refused, up to index 9");
    }
}
