//! [`Violation`], the type in which oracles report a broken rule, with the calls and watches involved.

use std::fmt;

use crate::history::{Micros, Op};

/// The maximum number of violations of one kind that are reported. Later ones tend to follow from the first.
pub(crate) const LISTED_MAX: usize = 10;

/// A violation of an oracle's rule that was found in a recorded history.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The name of the violated rule in the form `oracle/rule`, such as `linear/stale`.
    pub rule: &'static str,
    /// One sentence that says what was observed and what was expected.
    pub text: String,
    /// The ids (`Op::id`) of the calls involved in the violation.
    pub ops: Vec<u64>,
    /// The ids (`WatchLog::id`) of the watches involved in the violation.
    pub watches: Vec<u64>,
    /// The earliest time at which the violation was observable.
    pub at: Micros,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} at {}: {}", self.rule, self.at, self.text)?;

        if !self.ops.is_empty() {
            write!(f, " [calls {}]", list(&self.ops))?;
        }
        if !self.watches.is_empty() {
            write!(f, " [watches {}]", list(&self.watches))?;
        }
        Ok(())
    }
}

fn list(ids: &[u64]) -> String {
    ids.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}

/// Creates a violation of `rule` that involves the calls `ops`, dated at the end of the last of them.
pub(crate) fn violation(rule: &'static str, text: String, ops: &[&Op]) -> Violation {
    let at = ops.iter().map(|op| op.end.unwrap_or(op.start)).max().unwrap_or_default();
    Violation { rule, text, ops: ops.iter().map(|op| op.id).collect(), watches: Vec::new(), at }
}

/// Creates a violation of `rule` that involves no call and no watch, and was observable from `at`.
pub(crate) fn violation_at(rule: &'static str, at: Micros, text: String) -> Violation {
    Violation { rule, text, ops: Vec::new(), watches: Vec::new(), at }
}
