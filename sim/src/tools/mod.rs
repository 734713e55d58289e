//! What people use the simulator with.

pub mod cli;
mod explore;
pub mod managed;
pub mod report;
pub mod shrink;
pub mod zoo;
