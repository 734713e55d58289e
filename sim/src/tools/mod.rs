//! The developer tools on top of the simulator: the command line, coverage-guided exploration, HTML reports, shrinking
//! of failing plans, and the zoo of known bugs. The `sim` binary calls them.

pub mod cli;
mod explore;
pub mod managed;
pub mod report;
pub mod shrink;
pub mod zoo;
