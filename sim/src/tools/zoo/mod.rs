//! The zoo: a collection of patches in `sim/zoo` that each introduce a known bug, used to score how many bugs the
//! simulator catches. `sim zoo` is its command.
//!
//! ```text
//!   sim/zoo/R01.patch ─▶ scratch copy of the checkout ─▶ cargo build ─▶ run --seeds … ─▶ a row of the score
//!                                  ▲                                                        │
//!                                  └───────────── restored for the next patch ◀─────────────┘
//! ```
//!
//! Most patches share one build, in which a switch selects the bug (`weave`). The scratch copy and its builds are kept
//! between patches and invocations, so each other patch recompiles only what it changes. The checkout's sources are
//! never modified. Failing seeds are not shrunk.

mod patch;
mod score;
mod scratch;
mod weave;

pub use self::{
    patch::Patch,
    score::{End, Row, score},
    scratch::{Catch, Scratch},
};
