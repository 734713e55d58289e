//! The `sim explore` command, a coverage-guided search for failing plans. It runs fresh seeds and mutations of the
//! plans in a `Corpus` on several threads, and writes failing plans to files.
#![allow(clippy::disallowed_methods, reason = "threads and files of the command, not of a run")]

use std::{
    fs,
    path::{Path, PathBuf},
    process::ExitCode,
    sync::Mutex,
    time::Duration,
};

use anyhow::Context;
use clap::Args;
use xxhash_rust::xxh3::xxh3_64;

use super::{
    source::{self, Driver, SwarmArguments},
    text,
    trial::Trial,
};
use crate::{
    base::{
        lock::{lock, unlock},
        rng::Rng,
    },
    plan::{Scenario, swarm::mutate},
    run::Verdict,
    tools::explore::Corpus,
};

/// Searches for bugs by coverage: runs seeds, keeps the plans that reach new behaviour, and runs mutations of those
/// plans.
#[derive(Debug, Args)]
pub struct Explore {
    /// Stop after this many CPU seconds.
    #[arg(long, default_value_t = 600)]
    cpu_seconds: u64,
    /// The first seed to run.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// The percentage of runs that are mutations of kept plans; the others are fresh seeds.
    #[arg(long, default_value_t = 70, value_parser = clap::value_parser!(u32).range(..=100))]
    mutants: u32,
    /// Run the plans in this folder first, and save the plans that reach new behaviour there.
    #[arg(long)]
    corpus: Option<PathBuf>,
    /// The folder to which failing plans are written.
    #[arg(long, default_value = ".")]
    out: PathBuf,
    /// Number of parallel runs.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// Continue after a violation.
    #[arg(long)]
    keep_going: bool,
    #[command(flatten)]
    swarm: SwarmArguments,
}

#[derive(Default)]
struct Search {
    corpus: Corpus,
    /// The plans from the `--corpus` folder that have not been run yet.
    stored: Vec<Scenario>,
    runs: u64,
    fresh: u64,
    failed: u64,
    cpu: Duration,
    stopped: bool,
}

impl Explore {
    /// Runs the exploration and prints a summary. The exit code is 1 if any plan failed.
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        anyhow::ensure!(
            self.swarm.driver() == Driver::Storm,
            "explore needs the event-loop driver: use --driver storm"
        );
        let stored = match &self.corpus {
            Some(folder) => read_plans(folder)?,
            None => Vec::new(),
        };
        fs::create_dir_all(&self.out).with_context(|| format!("create {}", self.out.display()))?;
        let search = Mutex::new(Search { stored, ..Search::default() });
        let rng = Rng::of(self.from, "explore");
        std::thread::scope(|scope| {
            let work = || {
                let result = self.work(&search, &rng);
                // A job that ends with an error stops the others too.
                lock(&search).stopped = true;
                result
            };
            let jobs: Vec<_> = (0..self.jobs.max(1)).map(|_| scope.spawn(work)).collect();
            jobs.into_iter().try_for_each(|job| job.join().map_err(|_| anyhow::anyhow!("a job panicked"))?)
        })?;
        let Search { corpus, runs, fresh, failed, cpu, .. } = unlock(search);
        let (kept, reached) = corpus.size();
        println!(
            "{runs} runs, {fresh} of them fresh seeds, {failed} failed, in {:.0} CPU seconds: {reached} features, {kept} plans kept",
            cpu.as_secs_f64()
        );
        Ok(ExitCode::from(u8::from(failed > 0)))
    }

    fn work(&self, search: &Mutex<Search>, rng: &Rng) -> anyhow::Result<()> {
        while let Some(scenario) = self.next_scenario(search, rng) {
            let trial = Trial::of(&scenario)?;
            let search = &mut *lock(search);
            search.runs += 1;
            search.cpu += trial.cpu();
            if !trial.verdict.is_clean() {
                search.failed += 1;
                search.stopped |= !self.keep_going;
                self.report_failure(&scenario, &trial.verdict)?;
            } else if trial.add_to(&mut search.corpus)
                && let Some(folder) = &self.corpus
            {
                save_plan(folder, "plan", &scenario)?;
            }
        }
        Ok(())
    }

    /// Returns the next scenario to run: a stored one, a mutation, or a fresh seed's. Returns `None` when the search is
    /// over.
    fn next_scenario(&self, search: &Mutex<Search>, rng: &Rng) -> Option<Scenario> {
        let search = &mut *lock(search);
        if search.stopped || search.cpu.as_secs() >= self.cpu_seconds {
            return None;
        }
        if let Some(stored) = search.stored.pop() {
            return Some(stored);
        }
        if rng.chance(self.mutants * 10_000)
            && let Some(parent) = search.corpus.pick(rng)
        {
            return Some(mutate(rng, parent));
        }

        let seed = self.from.wrapping_add(search.fresh);
        search.fresh += 1;
        Some(self.swarm.scenario(seed))
    }

    fn report_failure(&self, scenario: &Scenario, verdict: &Verdict) -> anyhow::Result<()> {
        let file = save_plan(&self.out, "failed", scenario)?;
        text::failed(&file.display().to_string(), &format!("--plan {}", file.display()), verdict);
        Ok(())
    }
}

/// Writes a plan as JSON to a file in `folder` that is named by `prefix` and a hash of the contents. Returns the file's
/// path.
fn save_plan(folder: &Path, prefix: &str, scenario: &Scenario) -> anyhow::Result<PathBuf> {
    let json = serde_json::to_string(scenario)?;
    let file = folder.join(format!("{prefix}-{:016x}.json", xxh3_64(json.as_bytes())));
    source::write(&file, &json)?;
    Ok(file)
}

/// Returns the paths of the entries of `folder`, which is created if it is missing.
fn list(folder: &Path) -> std::io::Result<Vec<PathBuf>> {
    fs::create_dir_all(folder)?;
    fs::read_dir(folder)?.map(|entry| Ok(entry?.path())).collect()
}

fn read_plans(folder: &Path) -> anyhow::Result<Vec<Scenario>> {
    let mut files = list(folder).with_context(|| format!("list {}", folder.display()))?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "json"));
    files.sort();
    files.iter().map(|file| source::read_plan(file)).collect()
}
