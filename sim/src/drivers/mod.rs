//! What runs the tasks of a simulated cluster: one seam, [`host::Host`], and two drivers behind it.

mod any_host;
mod calls;
pub(crate) mod holds;
pub mod host;
pub mod leaks;
pub(crate) mod reach;
pub mod storm;
pub mod streams;
#[cfg(madsim)]
pub mod whole;

pub use any_host::AnyHost;
