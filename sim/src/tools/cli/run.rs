//! The commands `sim run`, `replay`, `check` and the internal `one`. It also has the functions with which the other
//! commands execute a plan in a fresh thread or process.
#![allow(clippy::disallowed_types, reason = "a person waits: a run itself never looks at this clock")]

use std::{
    collections::BTreeMap,
    process::{Command, ExitCode, Stdio},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
        mpsc,
    },
    time::{Duration, Instant},
};

use anyhow::Context;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};

use super::{
    judged::RuleTotals,
    mix::RunKind,
    own_thread::on_own_thread,
    source::{Driver, Source, SwarmArguments},
    text,
};
use crate::{
    base::{
        lock::{lock, unlock},
        rng::mix,
    },
    check::{Exemption, rules},
    drivers::reach,
    plan::Scenario,
    run::{
        Verdict,
        coverage::{self, Coverage},
    },
};

/// The maximum number of fault kinds that the progress line shows.
const FAULTS_SHOWN_MAX: usize = 4;

/// The number of inconclusive oracle searches that `sim run` always tolerates. With many runs, it tolerates one per
/// `UNDECIDED_EACH` runs.
const UNDECIDED_ALWAYS: u64 = 3;
const UNDECIDED_EACH: u64 = 50;

/// The environment variable that tells a run's child process to count the API requests that it sends, for `--reach`.
const COUNT_REQUESTS: &str = "SIM_COUNT_REQUESTS";

/// Runs seeds and checks each history with the oracles.
#[derive(Debug, Args)]
pub struct Run {
    /// Run only this seed.
    #[arg(long, conflicts_with = "seeds")]
    seed: Option<u64>,
    /// The seeds A..B, excluding B; A.. runs until interrupted.
    #[arg(long, value_parser = parse_seeds, default_value = "0..100")]
    seeds: (u64, u64),
    /// Number of parallel runs.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Continue after a violation.
    #[arg(long)]
    keep_going: bool,
    /// Run each seed twice and compare the hashes, to check determinism.
    #[arg(long)]
    twice: bool,
    /// Print the result as JSON, and nothing else.
    #[arg(long)]
    json: bool,
    /// Print which combinations of calls, outcomes and faults were covered.
    #[arg(long)]
    coverage: bool,
    /// Print which methods, request fields and enum values of the API the clients sent.
    #[arg(long)]
    reach: bool,
    /// Print to standard error each seed whose run has all of these events, exemptions or judged rules, named as in the
    /// summary.
    #[arg(long, value_name = "EVENT")]
    reaching: Vec<String>,
    /// Stop after this many CPU seconds.
    #[arg(long)]
    cpu_seconds: Option<u64>,
    #[command(flatten)]
    swarm: SwarmArguments,
}

/// Runs one seed and prints its trace.
#[derive(Debug, Args)]
pub struct Replay {
    #[command(flatten)]
    source: Source,
    /// Show only the events of this member.
    #[arg(long)]
    member: Option<u32>,
    /// Omit messages between members.
    #[arg(long)]
    quiet: bool,
    /// Print the members' logs before the trace.
    #[arg(long)]
    log: bool,
}

fn parse_seeds(text: &str) -> Result<(u64, u64), String> {
    let syntax_error = || format!("{text:?} is not a seed range: expected A..B");
    let (from, to) = text.split_once("..").ok_or_else(syntax_error)?;
    let from = from.parse().map_err(|_| syntax_error())?;
    let to = if to.is_empty() { u64::MAX } else { to.parse().map_err(|_| syntax_error())? };
    if from < to { Ok((from, to)) } else { Err(format!("{text:?} is empty")) }
}

/// Runs a plan on a fresh thread of this process, so that no thread-local state of an earlier run affects it.
///
/// # Errors
/// If the thread can't be started.
pub fn alone(driver: Driver, scenario: &Scenario, keep_trace: bool) -> anyhow::Result<Verdict> {
    #[cfg(not(madsim))]
    anyhow::ensure!(
        driver == Driver::Storm,
        "this simulator was built without madsim: set RUSTFLAGS=\"--cfg madsim\" for --driver whole"
    );
    let scenario = scenario.clone();
    on_own_thread(scenario.plan.seed, move || match driver {
        Driver::Storm => crate::run::scenario_on_event_loop(&scenario, keep_trace),
        #[cfg(madsim)]
        Driver::Whole => crate::run::scenario_on_madsim(&scenario, keep_trace),
        #[cfg(not(madsim))]
        Driver::Whole => Verdict::default(),
    })
}

/// Runs a plan reproducibly, without a trace: on a fresh thread for the event-loop driver, and in a child process for
/// madsim.
///
/// # Errors
/// If the run's thread or process can't be started.
pub fn once(driver: Driver, scenario: &Scenario) -> anyhow::Result<Verdict> {
    match driver {
        Driver::Storm => alone(driver, scenario, false),
        Driver::Whole => run_in_child_process(scenario),
    }
}

/// Runs a plan on madsim in a child process, so that the result matches `replay`. A fresh thread is not enough: tokio
/// wakes the receivers of a `watch` channel in a random order, whose seed depends on the number of threads that the
/// process has started.
fn run_in_child_process(scenario: &Scenario) -> anyhow::Result<Verdict> {
    let executable = std::env::current_exe().context("find the simulator's executable")?;
    let mut command = Command::new(executable);
    command.arg("one").stdin(Stdio::piped()).stdout(Stdio::piped());
    if reach::is_enabled() {
        command.env(COUNT_REQUESTS, "1");
    }
    let mut child = command.spawn().context("start a process for the run")?;

    let input = child.stdin.take().context("the run's process has no stdin")?;
    serde_json::to_writer(input, scenario)?;
    let output = child.wait_with_output()?;
    let (verdict, reached): (Verdict, Option<reach::Report>) = serde_json::from_slice(&output.stdout)
        .with_context(|| format!("seed {}: the run's process gave no verdict", scenario.plan.seed))?;
    if let Some(reached) = reached {
        reach::Report::merge(reached);
    }
    Ok(verdict)
}

/// Reads a plan from standard input, runs it on madsim, and prints the verdict and the API coverage. Input and output
/// are JSON.
#[derive(Debug, Args)]
pub struct One {}

impl One {
    /// Runs the plan on standard input with the madsim driver, and prints the result as JSON.
    pub fn execute(&self) -> anyhow::Result<ExitCode> {
        let plan = serde_json::from_reader(std::io::stdin()).context("stdin is not a valid plan")?;
        if std::env::var_os(COUNT_REQUESTS).is_some() {
            reach::enable();
        }
        let verdict = alone(Driver::Whole, &plan, false)?;
        println!("{}", serde_json::to_string(&(verdict, reach::Report::now()))?);
        Ok(ExitCode::SUCCESS)
    }
}

/// Checks a recorded history with the oracles, for example one from a real cluster.
#[derive(Debug, Args)]
pub struct Check {
    /// The history file, in the JSON Lines format that `sim::history::jsonl` describes.
    file: std::path::PathBuf,
}

impl Check {
    /// Checks the history file, and prints its violations. The exit code is 1 unless the history is clean.
    pub fn execute(&self) -> anyhow::Result<ExitCode> {
        let report = crate::check::check_file(&self.file)?;
        for violation in &report.violations {
            println!("VIOLATION {violation}");
        }
        for open in &report.undecided {
            println!("undecided: {open}");
        }
        println!("{} calls, responses and facts: {} violations", report.looked_at, report.violations.len());
        Ok(if report.is_clean() { ExitCode::SUCCESS } else { ExitCode::from(1) })
    }
}

/// The statistics and failures that `sim run` accumulates over all its runs.
#[derive(Debug, Default)]
struct Totals {
    runs: u64,
    simulated_time: Duration,
    run_time: Duration,
    oracle_time: Duration,
    kinds: BTreeMap<RunKind, KindTotals>,
    counts: BTreeMap<String, u64>,
    exemptions: BTreeMap<Exemption, u64>,
    rules: RuleTotals,
    outcomes: BTreeMap<String, u64>,
    undecided_searches: u64,
    revisions: u64,
    /// The number of revisions whose contents the oracles could check with certainty.
    judged_revisions: u64,
    coverage: Coverage,
    /// A combined hash of all runs' hashes, which does not depend on the order in which they finished.
    hash: u64,
    failed: Vec<(u64, Verdict)>,
}

/// The number of seeds of one kind of simulation, and their total CPU time.
#[derive(Debug, Default)]
struct KindTotals {
    seeds: u64,
    cpu: Duration,
}

impl Totals {
    fn add(&mut self, seed: u64, kind: RunKind, mut verdict: Verdict) {
        let (run_time, oracle_time) = verdict.took;
        let (judged_revisions, revisions) = verdict.judged;
        let kind_totals = self.kinds.entry(kind).or_default();
        kind_totals.seeds += 1;
        kind_totals.cpu += run_time + oracle_time;

        self.runs += 1;
        self.simulated_time += verdict.simulated;
        self.run_time += run_time;
        self.oracle_time += oracle_time;
        self.undecided_searches += verdict.undecided.len() as u64;
        self.revisions += revisions;
        self.judged_revisions += judged_revisions;
        self.coverage.merge(&verdict.coverage);
        self.hash = self.hash.wrapping_add(mix(seed ^ verdict.hash));

        // Take the rules and exemptions out of the counts first, so that they are not listed as events.
        self.rules.take_from(&mut verdict);
        for exemption in Exemption::ALL {
            *self.exemptions.entry(*exemption).or_default() +=
                verdict.counts.remove(exemption.key()).unwrap_or(0);
        }
        for (what, count) in &verdict.counts {
            *self.counts.entry(what.clone()).or_default() += count;
        }
        for (what, count) in &verdict.outcomes {
            *self.outcomes.entry(what.clone()).or_default() += count;
        }
        if !verdict.is_clean() {
            self.failed.push((seed, verdict));
        }
    }

    /// Returns the fraction of all revisions that the oracles could check with certainty.
    fn judged_share(&self) -> f64 {
        self.judged_revisions as f64 / self.revisions.max(1) as f64
    }

    /// Returns whether the oracles gave up so many searches that the absence of violations is inconclusive.
    fn is_inconclusive(&self) -> bool {
        self.undecided_searches > UNDECIDED_ALWAYS.max(self.runs / UNDECIDED_EACH)
    }

    fn cpu_time(&self) -> Duration {
        self.run_time + self.oracle_time
    }

    /// Prints each kind of simulation with its seeds per CPU second and its share of the CPU time.
    fn print_kinds(&self) {
        let mut rows = Vec::new();
        for (kind, KindTotals { seeds, cpu }) in &self.kinds {
            let share = 100.0 * cpu.div_duration_f64(self.cpu_time());
            let speed = *seeds as f64 / cpu.as_secs_f64();
            let label =
                format!("{}: {share:.0} % of the CPU time, {speed:.1} seeds per CPU second", kind.name());
            rows.push((label, *seeds));
        }
        text::table("kinds of runs", rows.into_iter());
    }

    /// Prints the exemptions that the runs used: first the relaxed checks, then the withheld faults.
    fn print_exemptions(&self) {
        for (title, withholds_fault) in
            [("exemptions: relaxed checks", false), ("exemptions: withheld faults", true)]
        {
            let used = self
                .exemptions
                .iter()
                .filter(|(exemption, n)| **n > 0 && exemption.withholds_fault() == withholds_fault);
            text::table(
                title,
                used.map(|(exemption, n)| (format!("{exemption:?}: {}", exemption.reason()), *n)),
            );
        }
    }

    /// Returns the simulated seconds per CPU second, not counting the oracles' time.
    fn speed(&self) -> f64 {
        self.simulated_time.as_secs_f64() / self.run_time.as_secs_f64().max(1e-9)
    }

    /// Formats the progress line: the simulation speed, the number of failed runs, and the most frequent faults.
    fn progress_line(&self) -> String {
        let mut faults: Vec<(&String, &u64)> =
            self.counts.iter().filter(|(name, _)| coverage::is_fault(name)).collect();
        faults.sort_by(|a, b| b.1.cmp(a.1));
        let faults: Vec<String> =
            faults.iter().take(FAULTS_SHOWN_MAX).map(|(name, count)| format!("{count} {name}")).collect();
        let failed = self.failed.len();
        format!("{:.0} × real time, {failed} failed; {}", self.speed(), faults.join(", "))
    }
}

/// Creates the progress bar for the seeds `from..to`, or a spinner with a count if the range is unbounded.
fn bar(from: u64, to: u64) -> anyhow::Result<ProgressBar> {
    let template = "{pos} seeds, {per_sec}, {elapsed}: {msg}";
    if to == u64::MAX {
        let style =
            ProgressStyle::with_template(&format!("{{spinner}} {template}")).context("the template")?;
        return Ok(ProgressBar::new_spinner().with_style(style));
    }
    let template = format!("{{bar:20}} {}", template.replacen("{pos}", "{pos}/{len}", 1));
    Ok(ProgressBar::new(to - from)
        .with_style(ProgressStyle::with_template(&template).context("the template")?))
}

impl Run {
    /// Runs the seeds on `jobs` threads, and prints a summary. The exit code is 1 if a run failed or the oracles gave
    /// up too many searches.
    #[allow(clippy::disallowed_methods)]
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        let (from, to) = match self.seed {
            Some(seed) => (seed, seed + 1),
            None => self.seeds,
        };
        let bar = bar(from, to)?;
        if self.reach {
            reach::enable();
        }
        let stop = Arc::new(AtomicBool::new(false));
        // The first Ctrl-C lets the runs in progress finish. A second one exits at once.
        signal_hook::flag::register_conditional_default(signal_hook::consts::SIGINT, stop.clone())?;
        signal_hook::flag::register(signal_hook::consts::SIGINT, stop.clone())?;

        let began = Instant::now();
        let next = AtomicU64::new(from);
        let totals = Mutex::new(Totals::default());
        let (errors, failures) = mpsc::channel();
        std::thread::scope(|scope| {
            for _ in 0..self.jobs.max(1) {
                let errors = errors.clone();
                let next = &next;
                let stop = &stop;
                let totals = &totals;
                let bar = &bar;
                let run = &self;
                scope.spawn(move || {
                    loop {
                        let seed = next.fetch_add(1, Relaxed);
                        if seed >= to || stop.load(Relaxed) {
                            return;
                        }
                        match run.run_one(seed) {
                            Ok(verdict) => run.record(seed, verdict, totals, bar, stop),
                            Err(error) => {
                                stop.store(true, Relaxed);
                                let _ = errors.send(error);
                            }
                        }
                    }
                });
            }
        });
        drop(errors);
        bar.finish_and_clear();
        if let Ok(error) = failures.try_recv() {
            return Err(error);
        }

        let totals = unlock(totals);
        if self.json {
            self.print_json(&totals, began.elapsed())?;
        } else {
            self.print_text(&totals, began.elapsed());
        }
        if totals.is_inconclusive() {
            eprintln!(
                "sim: the oracles gave up {} searches, so the result is inconclusive",
                totals.undecided_searches
            );
        }
        let has_passed = totals.failed.is_empty() && !totals.is_inconclusive();
        Ok(if has_passed { ExitCode::SUCCESS } else { ExitCode::from(1) })
    }

    /// Reports the verdict of `seed`, and adds it to `totals`. Sets `stop` if no more seeds are to be run.
    fn record(
        &self,
        seed: u64,
        verdict: Verdict,
        totals: &Mutex<Totals>,
        bar: &ProgressBar,
        stop: &AtomicBool,
    ) {
        bar.inc(1);
        if !verdict.is_clean() {
            if !self.json {
                bar.suspend(|| text::failure(seed, &self.swarm.again(), &verdict));
            }
            stop.fetch_or(!self.keep_going, Relaxed);
        }

        let mut totals = lock(totals);
        let (kind, _) = self.swarm.kind(seed);
        totals.add(seed, kind, verdict);
        bar.set_message(totals.progress_line());
        let is_budget_spent = self.cpu_seconds.is_some_and(|budget| totals.cpu_time().as_secs() >= budget);
        stop.fetch_or(is_budget_spent, Relaxed);
    }

    fn run_one(&self, seed: u64) -> anyhow::Result<Verdict> {
        let (scenario, explored) = self.swarm.explored_scenario(seed)?;
        let mut verdict = once(self.swarm.driver(), &scenario)?;
        verdict.took.0 += explored;
        if !self.reaching.is_empty() && self.reaching.iter().all(|event| verdict.reaches(event)) {
            eprintln!("seed {seed} reaches {:?}", self.reaching);
        }
        if self.twice {
            let second = once(self.swarm.driver(), &scenario)?;
            verdict.violations.extend(determinism_violation(verdict.hash, second.hash));
        }
        Ok(verdict)
    }

    fn print_json(&self, totals: &Totals, took: Duration) -> anyhow::Result<()> {
        let kinds = totals.kinds.iter().map(|(kind, KindTotals { seeds, cpu })| {
            (kind.name(), serde_json::json!({"seeds": seeds, "cpu_seconds": cpu.as_secs_f64()}))
        });
        let failed: Vec<_> = totals
            .failed
            .iter()
            .map(|(seed, verdict)| {
                let rules: Vec<String> = verdict.violations.iter().map(|text| rules::of(text)).collect();
                serde_json::json!({"seed": seed, "rules": rules, "violations": verdict.violations})
            })
            .collect();
        let missing: Vec<String> = totals
            .coverage
            .missing()
            .iter()
            .map(|(table, row, column)| format!("{table}: {row}: {column}"))
            .collect();
        let exemptions: BTreeMap<_, _> =
            totals.exemptions.iter().map(|(exemption, n)| (format!("{exemption:?}"), n)).collect();
        let result = serde_json::json!({
            "runs": totals.runs,
            "seconds": took.as_secs_f64(),
            "cpu_seconds": {"runs": totals.run_time.as_secs_f64(), "oracles": totals.oracle_time.as_secs_f64()},
            "worlds": kinds.collect::<BTreeMap<_, _>>(),
            "simulated_seconds": totals.simulated_time.as_secs_f64(),
            "simulated_per_real": totals.speed(),
            "undecided": totals.undecided_searches,
            "revisions_judged": totals.judged_share(),
            "hash": format!("{:016x}", totals.hash),
            "happened": totals.counts,
            "excuses": exemptions,
            "rules": totals.rules,
            "outcomes": totals.outcomes,
            "never_reached": if self.coverage { missing } else { Vec::new() },
            "reach": reach::Report::now().map(|report| report.json()),
            "failed": failed,
        });
        println!("{}", serde_json::to_string_pretty(&result)?);
        Ok(())
    }

    fn print_text(&self, totals: &Totals, took: Duration) {
        let per_second = totals.speed();
        println!(
            "{} runs, {} failed, in {:.1} s ({:.1} runs/s): {:.0} s simulated, {per_second:.0} per CPU second; \
             oracles took {:.1} s",
            totals.runs,
            totals.failed.len(),
            took.as_secs_f64(),
            totals.runs as f64 / took.as_secs_f64(),
            totals.simulated_time.as_secs_f64(),
            totals.oracle_time.as_secs_f64(),
        );
        println!(
            "{:.2} % of {} revisions checked; undecided searches: {}",
            totals.judged_share() * 100.0,
            totals.revisions,
            totals.undecided_searches
        );
        if totals.runs > 1 {
            totals.print_kinds();
            text::table("events", totals.counts.iter().map(|(what, n)| (what.clone(), *n)));
            text::table("calls", totals.outcomes.iter().map(|(what, n)| (what.clone(), *n)));
            totals.rules.print();
        }
        totals.print_exemptions();
        if self.coverage {
            totals.coverage.print();
        }
        if let Some(report) = reach::Report::now() {
            print!("{report}");
        }
    }
}

/// Returns a determinism violation if the hashes of two runs of the same seed differ.
fn determinism_violation(one: u64, other: u64) -> Option<String> {
    if one == other {
        return None;
    }
    Some(format!("determinism: two runs differ: {one:016x} and {other:016x}"))
}

impl Replay {
    /// Runs the seed or plan, and prints its trace and violations. The exit code is 1 if the run failed.
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        let scenario = self.source.scenario()?;
        if self.log {
            tracing_subscriber::fmt().without_time().with_ansi(false).init();
        }
        let verdict = alone(self.source.driver(), &scenario, true)?;
        println!("settings {}", serde_json::to_string(&scenario.plan.knobs)?);
        println!("scenario options {}", serde_json::to_string(&scenario.extras)?);
        for traced in &verdict.trace {
            if text::is_shown(traced, self.member, self.quiet) {
                println!("{}", text::line(traced));
            }
        }
        println!("hash {:016x}", verdict.hash);
        for violation in &verdict.violations {
            println!("VIOLATION {violation}");
        }
        if !verdict.is_clean() {
            text::what_next(&self.source.again());
        }
        Ok(if verdict.is_clean() { ExitCode::SUCCESS } else { ExitCode::from(1) })
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn different_hashes_are_a_determinism_violation() {
        assert_eq!(super::determinism_violation(7, 7), None);
        let wrong = super::determinism_violation(7, 8).expect("they differ");
        assert_eq!(wrong, "determinism: two runs differ: 0000000000000007 and 0000000000000008");
    }
}
