//! What everything else in the simulator uses.

pub mod effort;
pub(crate) mod fiber;
pub mod lock;
pub mod panics;
pub mod rng;
pub mod units;
