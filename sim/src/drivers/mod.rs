//! The drivers, which run the tasks of a simulated cluster on virtual time. The rest of the simulator uses the trait
//! [`host::Host`], which the event-loop driver and the madsim driver implement.

mod any_host;
mod calls;
pub mod event_loop;
pub(crate) mod holds;
pub mod host;
pub mod leaks;
#[cfg(madsim)]
pub mod madsim_driver;
pub(crate) mod reach;
pub mod streams;

pub use any_host::AnyHost;

pub use crate::deprecated::renamed::drivers::*;
