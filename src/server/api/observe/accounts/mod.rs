//! Accounts for the requests of this member's clients: by prefix, user and client, in bounded memory.
//!
//! ```text
//!   handler ─ usage ─▶ Tab (a request) ─▶ Account (a connection) ─▶ Accounts: two windows of load, slow requests,
//!                                                                             who holds leases and watch streams
//! ```
//!
//! Totals, users and clients are counted exactly. Under much load, prefixes are estimated from a sample of the requests.
//!
//! Left out: the v2 API, and the size of the store (`inspect` counts that in the key index).

mod book;
mod busiest;
mod caller;
mod counts;
mod holders;
mod prefixes;
mod slow;
mod tab;
mod window;

pub(crate) use book::{Accounts, SLOW_MAX};
pub(crate) use caller::Caller;
pub(crate) use counts::{Counts, REQUEST_BYTES};
pub(crate) use slow::Slow;
pub(in crate::server::api) use tab::{Account, Tab};
