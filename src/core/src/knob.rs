//! Knobs: tuning constants that the simulator varies by seed, as in FoundationDB. They let a small simulated run reach
//! code that needs a million keys or half a minute in production. In builds without debug assertions, a knob is a plain
//! constant.

use std::{cell::Cell, ops::RangeInclusive};

/// A callback with which the simulator overrides a tuning constant (a knob). It receives the knob's name and allowed
/// range, and returns a value, or `None` to keep the production value. Within one run it must always return the same
/// result for a name.
pub type Draw = fn(&'static str, RangeInclusive<u64>) -> Option<u64>;

thread_local! {
    static DRAW: Cell<Option<Draw>> = const { Cell::new(None) };
}

/// Installs `draw` to choose the values of tuning constants (knobs) on the current thread. `None` restores the
/// production values.
#[cfg(any(test, feature = "internals"))]
pub fn draw_knobs(draw: Option<Draw>) {
    DRAW.set(draw);
}

#[doc(hidden)]
pub struct Knob<T> {
    name: &'static str,
    shipped: T,
    simulated: RangeInclusive<u64>,
}

impl<T: Copy + TryFrom<u64>> Knob<T> {
    /// Defines a tuning constant that is `shipped` in production, and that the simulator may set to any value in
    /// `simulated`. The code must be correct for all of those values. `name` seeds the simulator's choice, so changing
    /// it affects the pinned regression plans.
    pub const fn new(name: &'static str, shipped: T, simulated: RangeInclusive<u64>) -> Self {
        Self { name, shipped, simulated }
    }

    #[inline]
    pub fn get(self) -> T {
        if cfg!(debug_assertions)
            && let Some(draw) = DRAW.get()
            && let Some(drawn) = draw(self.name, self.simulated)
            && let Ok(value) = T::try_from(drawn)
        {
            return value;
        }
        self.shipped
    }
}
