//! The memory budget for client requests and responses. Memory is reserved from a pool before it is filled, and
//! released once the bytes have been written to the socket.
//!
//! ```text
//!   a request's body ─▶ Uploads     the keys of a range ─▶ Plans     values on their way out ─▶ Buffers
//! ```
//!
//! A request waits for the pools in this order, and never waits for a pool in which it holds memory that only it can
//! release. So a pool stays full only if clients stop sending or reading. That takes several connections, and `stall`
//! disconnects them. Each connection also has a small private allowance in each pool, which lets a response of any size
//! proceed one chunk at a time.

mod deferred;
mod interned;
mod pace;
mod pool;
mod queue;
mod reservation;
mod shares;

pub(crate) use deferred::{DeferredValues, Source};
pub(crate) use pace::{Pace, StallTimer};
pub(crate) use pool::{Permit, Pool};
pub use reservation::Reservation;
pub(crate) use reservation::Reserved;
pub(crate) use shares::{Budget, LARGE_VALUE_BYTES, Scheduler, UNCOUNTED_BYTES_MAX};
