//! Constants that a simulator varies by seed, as FoundationDB's does with its knobs, so that a small run reaches what takes a
//! million keys or half a minute in production. Without debug assertions a knob is a plain constant.

use std::{cell::Cell, ops::RangeInclusive};

/// Chooses the value of the knob with this name. None keeps the shipped value. Within a run it must always
/// choose the same.
pub type Draw = fn(&'static str, RangeInclusive<u64>) -> Option<u64>;

thread_local! {
    static DRAW: Cell<Option<Draw>> = const { Cell::new(None) };
}

/// Has `draw` choose the knobs of this thread from now on.
#[cfg(any(test, feature = "internals"))]
pub fn draw_knobs(draw: Option<Draw>) {
    DRAW.set(draw);
}

pub(crate) struct Knob<T> {
    name: &'static str,
    shipped: T,
    simulated: RangeInclusive<u64>,
}

impl<T: Copy + TryFrom<u64>> Knob<T> {
    /// The code must be correct with each `simulated` value. The `name` seeds the draw, so pinned plans depend on it.
    pub const fn new(name: &'static str, shipped: T, simulated: RangeInclusive<u64>) -> Self {
        Self { name, shipped, simulated }
    }

    #[inline]
    pub fn get(self) -> T {
        let draw = if cfg!(debug_assertions) { DRAW.get() } else { None };
        draw.and_then(|draw| draw(self.name, self.simulated)?.try_into().ok()).unwrap_or(self.shipped)
    }
}
