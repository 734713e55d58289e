//! Counts how often each rule was really judged: how often a run was in a situation in which the rule could fail. A
//! rule that is seldom judged finds no bugs, however many seeds pass.
//!
//! The counts are thread-local, like those of the exemptions ([`Exemption`](super::Exemption)).

use std::cell::RefCell;

use super::rule_list::{RULES, Rule};

/// Counts that the rule with this name was judged once. A name that [`RULES`] lacks does not compile.
#[macro_export]
#[doc(hidden)]
macro_rules! judged {
    ($name:literal) => {
        $crate::check::judged::count(const { $crate::check::judged::position_of($name) })
    };
}

type Counts = [u64; RULES.len()];

thread_local! {
    static COUNTS: RefCell<Counts> = const { RefCell::new([0; RULES.len()]) };
}

/// Returns the position of the rule `name` in [`RULES`].
///
/// # Panics
/// If there is no such rule.
pub const fn position_of(name: &str) -> usize {
    let mut position = 0;
    while position < RULES.len() {
        if RULES[position].name.as_bytes().eq_ignore_ascii_case(name.as_bytes()) {
            return position;
        }
        position += 1;
    }
    panic!("add this rule to RULES in rule_list.rs");
}

/// Counts one judgement of the rule at `position` in [`RULES`], on this thread.
pub fn count(position: usize) {
    COUNTS.with_borrow_mut(|counts| counts[position] += 1);
}

/// Counts one judgement of the rule `name`, for a check that learns the name only at run time. It searches [`RULES`],
/// so frequent checks use [`judged!`](crate::judged!).
///
/// # Panics
/// If there is no such rule.
pub fn count_by_name(name: &str) {
    count(position_of(name));
}

/// Returns how often each rule was judged on this thread, and resets the counts.
pub fn take_counts() -> impl Iterator<Item = (&'static Rule, u64)> {
    RULES.iter().zip(COUNTS.replace([0; RULES.len()]))
}

/// Runs `check` without counting the rules that it judges.
pub(super) fn uncounted<T>(check: impl FnOnce() -> T) -> T {
    let counts = COUNTS.with_borrow(|counts| *counts);
    let result = check();
    COUNTS.set(counts);
    result
}
