//! Runs of the simulator. `archive`, `embed`, `reach`, `storm` and `whole` need `--cfg madsim`, which `make sim` sets.

mod archive;
mod embed;
mod pinned;
mod proxy;
mod reach;
mod recoveries;
mod released_paths;
mod report;
mod rot;
mod storm;
mod transport;
mod whole;
