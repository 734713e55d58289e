//! When the key index is saved.
//!
//! To save it takes time for each key. To start takes time for each change since it was saved. So it is saved when a share of
//! the keys has changed.

/// When a member may save its key index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// It makes a checkpoint.
    Checkpoint,
    /// It has finished a compaction.
    Compaction,
    /// It stops. The next start is near, so it saves the index after fewer changes.
    Stop,
}

impl Occasion {
    /// Whether an index of so many `keys` is to be saved after so many `changes`.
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

    /// `changed changes=N keys=N` prints on which occasions the index is saved.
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
