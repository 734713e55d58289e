//! What people use the simulator with.

pub mod cli;
pub mod managed;
pub mod report;
pub mod shrink;
pub mod zoo;
