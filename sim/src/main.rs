//! The entry point of the `sim` binary, which runs and replays seeds and helps to debug a failing one. The subcommands
//! are implemented in `sim::tools`.

use std::{process::ExitCode, sync::Arc};

use clap::{Parser, Subcommand};
use sim::tools::{cli, managed::Managed};

/// Kontiki's deterministic simulator: runs a cluster under faults that are generated from a seed.
#[derive(Debug, Parser)]
#[command(name = "sim", version, about)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(flatten)]
    Plans(Box<cli::Command>),
    /// Searches for bugs by coverage: runs seeds, keeps the plans that reach new behaviour, and runs mutations of those
    /// plans.
    Explore(cli::Explore),
    /// Simulates Kubernetes pods with managed membership, while they scale, restart and lose volumes.
    Managed(Managed),
}

fn main() -> ExitCode {
    // Exit quietly if the output pipe is closed, as by `head`. By default Rust ignores SIGPIPE, and printing panics.
    let _ =
        signal_hook::flag::register_conditional_default(signal_hook::consts::SIGPIPE, Arc::new(true.into()));

    let result = match Arguments::parse().command {
        Command::Plans(command) => command.execute(),
        Command::Explore(explore) => explore.execute(),
        Command::Managed(managed) => Ok(managed.execute()),
    };
    match result {
        Ok(code) => code,
        Err(error) => {
            eprintln!("sim: {error:#}");
            ExitCode::from(2)
        }
    }
}
