//! The subcommands of the `sim` binary, with their arguments and output.
//!
//! The exit code is 0 if no violation was found, 1 for a violation, and 2 if the command could not run.

mod explore;
mod judged;
mod mix;
mod own_thread;
mod report;
mod run;
mod shrink;
mod source;
mod text;
mod trial;
mod zoo;

use std::process::ExitCode;

use clap::Subcommand;

pub use self::explore::Explore;
pub(super) use self::source::read;

/// The subcommands of `sim` that run, debug and check simulations.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Runs seeds and checks each history with the oracles.
    Run(run::Run),
    /// Runs one seed and prints its trace.
    Replay(run::Replay),
    /// Minimizes a failing run.
    Shrink(shrink::Shrink),
    /// Writes a self-contained HTML page that shows a run.
    Report(report::Report),
    /// Checks a recorded history with the oracles.
    Check(run::Check),
    /// Runs one plan on madsim. `run --driver whole` starts this internal command for each seed.
    #[command(hide = true)]
    One(run::One),
    /// Applies known bugs as patches, and counts how many the simulator catches.
    Zoo(zoo::Zoo),
}

impl Command {
    /// Runs the subcommand, and returns the exit code of the process.
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        match self {
            Self::Run(run) => run.execute(),
            Self::Replay(replay) => replay.execute(),
            Self::Shrink(shrink) => shrink.execute(),
            Self::Report(report) => report.execute(),
            Self::Check(check) => check.execute(),
            Self::One(one) => one.execute(),
            Self::Zoo(zoo) => zoo.execute(),
        }
    }
}
