//! Integration tests that run the simulator, through its library and the `sim` binary. Most assert that the runs have
//! no violation, and that they reach the situations they are meant to test.
//!
//! `make sim` builds these tests with optimizations and `--cfg madsim`. Without that flag, this binary is empty.
#![cfg(madsim)]

mod archive;
mod embed;
mod endpoint;
mod judged;
mod names;
mod pinned;
mod power_losses;
mod proxy;
mod reach;
mod recoveries;
mod released_paths;
mod report;
mod rot;
mod storm;
mod transport;
mod tutorial;
mod whole;
