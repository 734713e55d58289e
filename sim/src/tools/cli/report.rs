//! The `sim report` command. It runs one seed or plan with tracing, and writes the HTML page that `tools::report`
//! renders from the trace.

use std::{path::PathBuf, process::ExitCode};

use clap::Args;

use super::{
    run::alone,
    source::{self, Source},
};
use crate::tools::report;

/// Writes a self-contained HTML page that shows a run.
#[derive(Debug, Args)]
pub struct Report {
    #[command(flatten)]
    source: Source,
    /// Output file for the HTML page.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Maximum number of messages, batches and watch responses on the page.
    #[arg(long, default_value_t = report::EVENTS_MAX)]
    events_max: usize,
}

impl Report {
    /// Runs the plan, writes its HTML report, and prints the file's path and the first violation.
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        let scenario = self.source.scenario()?;
        let verdict = alone(self.source.driver(), &scenario, true)?;
        let plan = scenario.plan;
        let page = report::page(&plan, &verdict, &self.source.again(), self.events_max)?;
        let seed = self.source.seed.unwrap_or(plan.seed);
        let out = self.out.unwrap_or_else(|| format!("seed-{seed}.html").into());
        source::write(&out, &page)?;
        println!("{} ({} kB): open it in a browser", out.display(), page.len() / 1024);
        match verdict.violations.first() {
            Some(violation) => println!("violation: {violation}"),
            None => println!("nothing is wrong in this run"),
        }
        Ok(ExitCode::SUCCESS)
    }
}
