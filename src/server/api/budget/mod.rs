//! The memory of requests and responses: it is reserved before it is filled, and released when the socket has the bytes.
//!
//! ```text
//!   a request's body ─▶ Uploads     the keys of a range ─▶ Plans     values on their way out ─▶ Buffers
//! ```
//!
//! A request waits for these pools in this order, and never for one in which it holds something that only it can release.
//! So only clients can keep a pool full, by neither sending nor reading. That takes several connections, and `stall` ends it.
//! Each connection also has a small allowance of its own in each pool, with which a response of any size goes on, piece by piece.

mod charge;
mod interned;
mod pace;
mod pool;
mod queue;
mod remainder;
mod shares;

pub use charge::Charge;
pub(crate) use charge::Charged;
pub(crate) use pace::{Pace, StallTimer};
pub(crate) use pool::{Permit, Pool};
pub(crate) use remainder::{Remainder, Source};
pub(crate) use shares::{Budget, LARGE_VALUE_BYTES, Scheduler, UNCOUNTED_BYTES_MAX};
