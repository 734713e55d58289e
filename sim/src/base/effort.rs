//! Accounts for the virtual time that work costs a simulated thread. Code that does the work, such as the simulated
//! backend, reports its cost with [`spend`]. The code that schedules the thread collects the total with [`take`] and
//! lets that much time pass.

use std::cell::Cell;

use super::units::Micros;

thread_local! {
    static SPENT: Cell<Micros> = const { Cell::new(0) };
}

/// Charges `span` microseconds of virtual time to the simulated thread that is running.
pub fn spend(span: Micros) {
    SPENT.set(SPENT.get().saturating_add(span));
}

/// Returns the virtual time charged with [`spend`] since the previous call, and resets the total to zero.
pub fn take() -> Micros {
    SPENT.take()
}
