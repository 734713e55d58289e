//! Building blocks that the rest of the simulator uses: units of time and addresses, seeded randomness, fibers, and
//! helpers for locks and panics.

pub mod effort;
pub(crate) mod fiber;
pub mod lock;
pub mod panics;
pub mod rng;
pub mod units;
