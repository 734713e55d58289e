//! The drivers, which run the tasks of a simulated cluster on virtual time. The rest of the simulator uses the trait
//! [`host::Host`], which the event-loop driver (`storm`) and the madsim driver (`whole`) implement.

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
