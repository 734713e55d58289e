//! Runs of the simulator. `storm` and `whole` need `--cfg madsim`, which `make sim` sets.

mod pinned;
mod report;
mod rot;
mod storm;
mod whole;
