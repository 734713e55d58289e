//! Judges mutants with the simulator alone, as a user would run it: seeds from 0, until one fails or the CPU time is spent.

use std::{
    collections::BTreeSet,
    fs,
    os::unix::process::ExitStatusExt as _,
    path::Path,
    process::{Command, Output, Stdio},
    sync::{Mutex, mpsc},
    thread,
    time::Duration,
};

use anyhow::{Context as _, ensure};
use serde_json::Value;

use crate::{Fate, compile::Binary};

/// The signal that ends a process at its limit of CPU time.
const SIGXCPU: i32 = 24;

/// Gives each of the `mutants` to a run of so much CPU time, as many at once as there are cores, and passes its fate to `record`.
pub fn judge(
    folder: &Path,
    simulator: &Binary,
    mutants: &[usize],
    budget: Duration,
    mut record: impl FnMut(usize, Fate) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let seen = folder.join("seen");
    fs::write(&seen, "")?;
    // This run goes a little further than the others, so none of them meets a seed that fails without a mutant.
    let control = run(simulator, "record", budget + budget / 4)?;
    ensure!(control.status.success(), "the simulator fails without a mutant: {}", describe(&control));
    let reached: BTreeSet<usize> =
        fs::read_to_string(&seen)?.lines().map(str::parse).collect::<Result<_, _>>()?;
    let fate = |mutant: usize| {
        if !reached.contains(&mutant) {
            return Ok(Fate::Survives { passed: 0, of: 0 });
        }
        let output = run(simulator, &mutant.to_string(), budget)?;
        anyhow::Ok(match output.status.code() {
            Some(0) => Fate::Survives { passed: 1, of: 1 },
            None if output.status.signal() == Some(SIGXCPU) => Fate::TimedOut("the simulator".into()),
            _ => Fate::Caught(describe(&output)),
        })
    };
    let (waiting, (results, judged)) = (Mutex::new(mutants.iter().copied()), mpsc::channel());
    let next = || waiting.lock().ok()?.next();
    thread::scope(|scope| {
        for results in vec![results; thread::available_parallelism()?.get()] {
            scope.spawn(move || std::iter::from_fn(next).try_for_each(|n| results.send((n, fate(n))).ok()));
        }
        judged.into_iter().try_for_each(|(mutant, fate)| record(mutant, fate?))
    })
}

/// Runs seeds with the mutant that is `alive`. A seed that never ends gets three times the `budget`, in CPU time, so
/// that a busy machine does not raise the score. The simulator itself ends a run whose time stands still.
fn run(simulator: &Binary, alive: &str, budget: Duration) -> anyhow::Result<Output> {
    let mut command = Command::new("prlimit");
    command.arg("--core=0").arg(format!("--cpu={}:", 3 * budget.as_secs())).arg(&simulator.path);
    command.args(["run", "--seeds", "0..", "--json", "--cpu-seconds", &budget.as_secs().to_string()]);
    command.env("MUTANT", alive).stderr(Stdio::null()).output().context("run the simulator")
}

/// The seed and the rule that ended a run, and the CPU time up to then.
fn describe(output: &Output) -> String {
    let Ok(result) = serde_json::from_slice::<Value>(&output.stdout) else {
        return format!("the simulator's {}", output.status);
    };
    let seconds: f64 =
        ["runs", "oracles"].iter().filter_map(|part| result["cpu_seconds"][part].as_f64()).sum();
    let failed = &result["failed"][0];
    format!("seed {} after {seconds:.1} s, {}", failed["seed"], failed["rules"][0])
}
