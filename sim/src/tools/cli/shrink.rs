//! The `sim shrink` command. It minimizes a plan with `tools::shrink` within a time limit, and writes the result to a
//! file that `replay` and `report` can read.
#![allow(clippy::disallowed_types, reason = "a person waits: a run itself never looks at this clock")]

use std::{
    path::PathBuf,
    process::ExitCode,
    time::{Duration, Instant},
};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use super::{
    run::once,
    source::{self, Source},
};
use crate::{
    check::rules,
    plan::{Plan, Scenario},
    run::Verdict,
    tools::shrink,
};

/// Minimizes the plan of a failing run, or of a passing run that reaches certain events.
#[derive(Debug, Args)]
pub struct Shrink {
    #[command(flatten)]
    source: Source,
    /// Output file for the minimized plan.
    #[arg(long)]
    out: Option<PathBuf>,
    /// Time limit in seconds.
    #[arg(long, default_value_t = 300)]
    budget: u64,
    /// Shrink only as long as the run still has this event, exemption or judged rule, named as in the summary of `run`.
    /// This also works for a passing run. The output file lists the event, as a pinned plan must.
    #[arg(long, value_name = "EVENT")]
    reaching: Vec<String>,
}

impl Shrink {
    /// Minimizes the plan and writes it to a file. The exit code is 2 if there is neither a violation nor an event to
    /// preserve.
    #[allow(clippy::disallowed_methods, reason = "a person waits")]
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        let scenario = self.source.scenario()?;
        let first = once(self.source.driver(), &scenario)?;
        let rule = first.violations.first().map(|violation| rules::of(violation));
        anyhow::ensure!(
            self.reproduces(rule.as_deref(), &first),
            "the run does not reach all of {:?}",
            self.reaching
        );
        if let Some(rule) = &rule {
            println!("{} events break {rule}: {}", shrink::events(&scenario.plan), first.violations[0]);
        } else if self.reaching.is_empty() {
            println!("nothing is wrong: there is nothing to shrink");
            return Ok(ExitCode::from(2));
        }

        let began = Instant::now();
        let budget = Duration::from_secs(self.budget);
        let bar =
            ProgressBar::new_spinner().with_style(ProgressStyle::with_template("{spinner} {elapsed} {msg}")?);
        let mut runs = 0;
        let mut broken = None;
        let mut fails = |scenario: &Scenario| {
            if began.elapsed() >= budget {
                return None;
            }
            match once(self.source.driver(), scenario) {
                Ok(verdict) => Some(self.reproduces(rule.as_deref(), &verdict)),
                Err(error) => {
                    broken = Some(error);
                    None
                }
            }
        };
        let mut on_progress = |progress: shrink::Progress<'_>| {
            runs = progress.runs;
            bar.set_message(format!(
                "{} faults, {} steps; run {}: {}",
                progress.faults, progress.steps, progress.runs, progress.pass
            ));
            bar.tick();
        };
        let small = shrink::shrink_scenario(scenario.clone(), &mut fails, &mut on_progress);
        bar.finish_and_clear();
        if let Some(error) = broken {
            return Err(error);
        }
        self.finish(&scenario.plan, &small, runs, began.elapsed())
    }

    /// Returns whether a run breaks `rule`, or passes if there is none, and reaches all events of `--reaching`.
    fn reproduces(&self, rule: Option<&str>, verdict: &Verdict) -> bool {
        let has_same_result = match rule {
            Some(rule) => rules::is_broken(rule, &verdict.violations),
            None => verdict.is_clean(),
        };
        has_same_result && self.reaching.iter().all(|event| verdict.reaches(event))
    }

    fn finish(
        &self,
        plan: &Plan,
        scenario: &Scenario,
        runs: u64,
        took: Duration,
    ) -> anyhow::Result<ExitCode> {
        let small = &scenario.plan;
        let out = self.out.clone().unwrap_or_else(|| format!("seed-{}.small.json", plan.seed).into());
        let mut file = serde_json::to_value(scenario)?;
        if !self.reaching.is_empty() {
            file["reaches"] = self.reaching.clone().into();
        }
        source::write(&out, &serde_json::to_string_pretty(&file)?)?;
        println!(
            "{} of {} events are left after {runs} runs in {:.0} s: {} faults, {} steps of {} clients, {} members, {} tasks, {} steps of the prologue, scenario options {}",
            shrink::events(small),
            shrink::events(plan),
            took.as_secs_f64(),
            small.faults.len(),
            shrink::events(small) - small.faults.len(),
            small.clients.iter().filter(|steps| !steps.is_empty()).count(),
            small.knobs.members,
            scenario.tasks.len(),
            scenario.prologue.steps.len(),
            serde_json::to_string(&scenario.extras)?,
        );

        let verdict = once(self.source.driver(), scenario)?;
        if let Some(violation) = verdict.violations.first() {
            println!("  {violation}");
        }
        let program = source::program();
        let plan = self.source.with_plan(&out);
        println!("replay: {program} replay {plan}");
        println!("report: {program} report {plan}");
        Ok(ExitCode::SUCCESS)
    }
}
