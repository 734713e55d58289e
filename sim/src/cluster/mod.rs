//! The simulated cluster: members with their disks, backends and clocks, and the network between them.
//!
//! [`seams`] implements the I/O traits through which the production server uses the simulated machines. [`simulated`]
//! is the interface through which the rest of the simulator starts, crashes and inspects members.

pub mod backend;
pub(crate) mod bucket;
pub mod clock;
pub(crate) mod contents;
mod durable_wal;
pub(crate) mod flaw;
pub(crate) mod knobs;
mod limits;
pub mod moments;
pub mod net;
pub(crate) mod observer;
pub mod pace;
pub mod probe;
pub mod seams;
pub mod simulated;
mod table_files;
pub mod threads;
pub(crate) mod truth;
pub(crate) mod volume;

pub use crate::deprecated::renamed::cluster::*;
