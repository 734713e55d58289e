//! The event-loop driver, which is the fast one: it runs the production server on the simulator's own executor, in one
//! thread, on virtual time.
//!
//! `server::start` boots unchanged. The server's main loop, workers and handlers are tasks of the [`Executor`], and its
//! I/O goes through [`crate::cluster::seams`]. There is no gRPC transport between a client and a handler, and no HTTP
//! between members; all other code that decides or stores anything is production code.

mod executor;
mod priorities;

pub use super::calls::forward;
pub(crate) use super::calls::run_in;
pub use executor::{Executor, Order};
