//! `sim managed`: runs seeds of managed membership.

use std::{collections::BTreeMap, process::ExitCode};

use clap::Args;

use crate::managed;

/// Runs seeds of managed membership, and prints the violations and the counts.
#[derive(Debug, Args)]
pub struct Managed {
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    seed: u64,
    /// Number of seeds.
    #[arg(long, default_value_t = 1)]
    count: u64,
    /// Print each run's event log.
    #[arg(long)]
    log: bool,
}

impl Managed {
    /// Runs them. Fails if any has a violation.
    pub fn execute(self) -> ExitCode {
        let (mut counts, mut failed) = (BTreeMap::new(), 0);
        for seed in self.seed..self.seed.saturating_add(self.count) {
            let outcome = managed::run(seed);
            if self.log {
                println!("{}", outcome.log.join("\n"));
            }
            if let Some(violation) = outcome.violations.first() {
                println!("seed {seed} fails: {violation}\n  replay: sim managed --seed {seed} --log");
                failed += 1;
            }
            for (what, count) in outcome.counts {
                *counts.entry(what).or_insert(0) += count;
            }
        }
        counts.iter().for_each(|(what, count)| println!("{count:>10}  {what}"));
        println!("{failed} of {} seeds failed", self.count);
        ExitCode::from(u8::from(failed > 0))
    }
}
