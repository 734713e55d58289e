//! Runs of the simulator. `make sim` builds them optimized and with `--cfg madsim`; without it this binary is empty.
#![cfg(madsim)]

mod archive;
mod embed;
mod endpoint;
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
