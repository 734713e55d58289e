//! The simulated cluster: members with their disks, tables and clocks, and the network between them.
//!
//! [`seams`] is what the shipped server sees of it, [`world`] what the rest of the simulator does.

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
mod table_files;
pub mod threads;
pub(crate) mod truth;
pub mod world;
