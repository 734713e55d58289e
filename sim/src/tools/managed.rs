//! The `sim managed` command. It runs seeds of the simulation in `crate::managed`, which tests managed membership on
//! Kubernetes pods, and prints violations and event counts.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context as _;
use clap::Args;

use super::cli::read;
use crate::managed::{self, Plan};

/// Simulates Kubernetes pods with managed membership, and prints the violations and event counts.
#[derive(Debug, Args)]
pub struct Managed {
    /// The first seed. The default is 0, or the seed in the file of `--plan`.
    #[arg(long)]
    seed: Option<u64>,
    /// The number of consecutive seeds to run.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Read the operator's actions from this JSON plan file. The seeds then decide only the timing and the faults.
    #[arg(long)]
    plan: Option<PathBuf>,
    /// Print each run's plan and event log.
    #[arg(long)]
    log: bool,
}

fn read_plan(path: &Path) -> anyhow::Result<Plan> {
    let text = read(path)?;
    serde_json::from_str(&text)
        .with_context(|| format!("{} is not a valid plan of managed membership", path.display()))
}

impl Managed {
    /// Runs the seeds and prints the results. The exit code is 1 if any seed has a violation, and 2 if the plan file
    /// can't be read.
    pub fn execute(self) -> ExitCode {
        self.run().unwrap_or_else(|error| {
            eprintln!("sim: {error:#}");
            ExitCode::from(2)
        })
    }

    fn run(&self) -> anyhow::Result<ExitCode> {
        let given = self.plan.as_deref().map(read_plan).transpose()?;
        let again = match &self.plan {
            Some(path) => format!(" --plan {}", path.display()),
            None => String::new(),
        };
        let default_seed = given.as_ref().map_or(0, |plan| plan.seed);
        let first = self.seed.unwrap_or(default_seed);

        let mut counts = BTreeMap::new();
        let mut failed = 0;
        for seed in first..first.saturating_add(self.count) {
            let mut plan = given.clone().unwrap_or_else(|| Plan::drawn(seed));
            plan.seed = seed;
            let outcome = managed::run_plan(&plan);
            if self.log {
                println!("{}\n{}", serde_json::to_string(&plan)?, outcome.log.join("\n"));
            }
            if let Some(violation) = outcome.violations.first() {
                println!("seed {seed} fails: {violation}\n  replay: sim managed{again} --seed {seed} --log");
                failed += 1;
            }
            for (what, count) in outcome.counts {
                *counts.entry(what).or_insert(0) += count;
            }
        }
        for (what, count) in counts {
            println!("{count:>10}  {}", what.replace("excuse: ", "exemption: "));
        }
        println!("{failed} of {} seeds failed", self.count);
        Ok(ExitCode::from(u8::from(failed > 0)))
    }
}
