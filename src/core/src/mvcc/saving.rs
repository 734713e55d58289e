//! Decides when a member saves its key index to disk.
//!
//! Saving takes time proportional to the number of keys, and startup takes time proportional to the changes since the
//! last save. So the index is saved when the changes reach a fraction of the keys.

/// An event at which a member considers saving its key index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// The member makes a checkpoint, flushing its backend.
    Checkpoint,
    /// The member has finished a compaction.
    Compaction,
    /// The member is shutting down. A restart is likely soon, so the index is saved after fewer changes than usual.
    Stop,
}

impl Occasion {
    /// Returns whether a key index with `keys` keys should be saved, given the number of `changes` since the last save.
    pub(crate) fn is_due(self, changes: u64, keys: u64) -> bool {
        let keys_per_change = if self == Self::Stop { 64 } else { 16 };
        changes > 0 && changes.saturating_mul(keys_per_change) >= keys
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use goldenscript::Command;

    use super::*;

    /// Runs the golden script's command `changed changes=N keys=N`, which prints the occasions on which the index would
    /// be saved.
    struct Runner;

    impl goldenscript::Runner for Runner {
        fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
            let mut args = command.consume_args();
            let changes = args.lookup_parse("changes")?.unwrap_or_default();
            let keys = args.lookup_parse("keys")?.unwrap_or_default();
            args.reject_rest()?;
            let occasions = [Occasion::Checkpoint, Occasion::Compaction, Occasion::Stop];
            let due = occasions.into_iter().filter(|occasion| occasion.is_due(changes, keys));
            let due: Vec<_> = due.map(|occasion| format!("{occasion:?}")).collect();
            Ok(if due.is_empty() { "not now".into() } else { due.join(" ") })
        }
    }

    #[test]
    fn scripts() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/mvcc/scripts/saving");
        goldenscript::run(&mut Runner, path).expect("the script runs");
    }
}
