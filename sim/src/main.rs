//! The simulator's command: `run`, `replay`, and the tools for a failing seed.

use std::{process::ExitCode, sync::Arc};

use clap::{Parser, Subcommand};
use sim::tools::{cli, managed::Managed};

/// Kontiki's simulator: the shipped server under seeded faults.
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
    /// Runs seeds, keeps the plans that reach something new, and runs mutants of them.
    Explore(cli::Explore),
    /// Runs seeds of managed membership: pods that scale, restart and lose volumes.
    Managed(Managed),
}

fn main() -> ExitCode {
    // Ends quietly when the reader of the output has left, as `head` does. Rust would ignore the signal, and panic.
    let _ =
        signal_hook::flag::register_conditional_default(signal_hook::consts::SIGPIPE, Arc::new(true.into()));
    let done = match Arguments::parse().command {
        Command::Plans(command) => command.execute(),
        Command::Explore(explore) => explore.execute(),
        Command::Managed(managed) => Ok(managed.execute()),
    };
    match done {
        Ok(code) => code,
        Err(error) => {
            eprintln!("sim: {error:#}");
            ExitCode::from(2)
        }
    }
}
