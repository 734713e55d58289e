//! The arguments that select the plan to run, which the `sim` subcommands share. A plan is either generated from a seed
//! and some options, or read from a JSON file.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;

use super::{mix::RunKind, trial::Trial};
use crate::{
    base::rng::Rng,
    plan::{
        Scenario, ScenarioOption,
        swarm::{Swarm, mutate},
    },
    tools::explore::Corpus,
};

/// The executor that runs the simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Driver {
    /// The event-loop driver, the simulator's own. It is fast, because requests go straight to the gRPC router,
    /// without HTTP/2 or TCP.
    Storm,
    /// The madsim driver. It is slower, but also runs the production HTTP/2 and gRPC stack over simulated TCP.
    Whole,
}

/// The maximum number of runs in the short coverage-guided search of one `RunKind::Explored` seed.
const EXPLORED_RUNS: usize = 12;

/// The options that determine which plan a seed generates, and which driver runs it.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct SwarmArguments {
    /// The executor that runs the server.
    #[arg(long, value_enum, default_value_t = Driver::Storm)]
    driver: Driver,
    /// The kind of run to generate from each seed.
    #[arg(long, value_enum, default_value_t = RunKind::Mixed, value_name = "KIND")]
    worlds: RunKind,
    /// Maximum length of the fault phase, in virtual seconds.
    #[arg(long, default_value_t = 40, value_name = "SECONDS")]
    stormy: u64,
    /// Maximum number of client steps, over all clients.
    #[arg(long, default_value_t = 1_000)]
    steps: u64,
    /// Cluster size; 0 lets the seed choose.
    #[arg(long, default_value_t = 0)]
    members: u32,
    /// Inject no faults.
    #[arg(long)]
    fair_weather: bool,
    /// Enable these scenario options in every run, in addition to those that its seed selects.
    #[arg(long, value_delimiter = ',', value_parser = parse_scenario_option, value_name = "OPTION")]
    with: Vec<ScenarioOption>,
}

/// Parses a value of `--with`: the name of a scenario option, as it is written in a plan file.
fn parse_scenario_option(name: &str) -> serde_json::Result<ScenarioOption> {
    serde_json::from_value(name.into())
}

impl Default for SwarmArguments {
    fn default() -> Self {
        Self {
            driver: Driver::Storm,
            worlds: RunKind::Mixed,
            stormy: 40,
            steps: 1_000,
            members: 0,
            fair_weather: false,
            with: Vec::new(),
        }
    }
}

impl SwarmArguments {
    /// Returns the driver that `--driver` selects.
    pub const fn driver(&self) -> Driver {
        self.driver
    }

    /// Checks that simulations of `kind` are compatible with the other options. The error explains the conflict.
    fn is_possible(&self, kind: RunKind) -> Result<(), &'static str> {
        let is_fixed = self.fair_weather || self.members > 0;
        match kind {
            RunKind::Disasters | RunKind::Managed | RunKind::Explored | RunKind::PowerLosses if is_fixed => {
                Err("this kind of run draws its members and faults: omit --members and --fair-weather")
            }
            RunKind::FillingDisks if self.fair_weather => {
                Err("this kind of run draws its faults: omit --fair-weather")
            }
            RunKind::Lives if is_fixed && self.worlds == RunKind::Mixed => {
                Err("backup scenarios draw their own faults")
            }
            RunKind::Lives | RunKind::Managed | RunKind::Explored | RunKind::PowerLosses
                if self.driver != Driver::Storm =>
            {
                Err("this kind of run needs the event-loop driver: use --driver storm")
            }
            _ => Ok(()),
        }
    }

    /// Returns the kind of simulation that `seed` generates, and the seed's index among the seeds of that kind.
    pub(super) fn kind(&self, seed: u64) -> (RunKind, u64) {
        match self.worlds {
            RunKind::Mixed => {
                RunKind::of_mixed(seed, self.driver == Driver::Whole, |kind| self.is_possible(kind).is_ok())
            }
            kind => (kind, seed),
        }
    }

    /// Returns the scenario to run for `seed`, and the CPU time spent on finding it. For a `RunKind::Explored` seed,
    /// this runs a short search, and returns the first plan that fails, or else the last mutation. Other seeds need no
    /// search.
    pub(super) fn explored_scenario(&self, seed: u64) -> anyhow::Result<(Scenario, Duration)> {
        self.is_possible(self.worlds).map_err(anyhow::Error::msg)?;
        let mut scenario = self.scenario(seed);
        let mut cpu = Duration::ZERO;
        let mut corpus = Corpus::default();
        let rng = Rng::of(seed, "explore");
        let (kind, _) = self.kind(seed);
        if kind == RunKind::Explored {
            for _ in 0..EXPLORED_RUNS {
                let trial = Trial::of(&scenario)?;
                cpu += trial.cpu();
                if !trial.verdict.is_clean() {
                    break;
                }
                trial.add_to(&mut corpus);
                scenario = mutate(&rng, corpus.pick(&rng).unwrap_or(scenario));
            }
        }
        Ok((scenario, cpu))
    }

    /// Generates the scenario of `seed` under these options.
    pub fn scenario(&self, seed: u64) -> Scenario {
        let swarm = self.swarm();
        let mut scenario = match self.kind(seed) {
            (RunKind::Mixed | RunKind::Dense, _) => swarm.enrich(swarm.dense(seed)),
            (RunKind::Consensus, _) => swarm.enrich(swarm.consensus(seed)),
            (RunKind::Tiny | RunKind::Explored, _) => swarm.enrich(swarm.tiny(seed)),
            (RunKind::Large, _) => swarm.enrich(Scenario::drawn(swarm.plan(seed))),
            (RunKind::Disasters, _) => swarm.disaster(seed),
            (RunKind::FillingDisks, _) => swarm.filling_disks(seed),
            (RunKind::Managed, _) => Scenario::new(swarm.empty(seed), [ScenarioOption::Managed]),
            (RunKind::PowerLosses, index) => swarm.power_losses(seed, index),
            (RunKind::Lives, _) => {
                let mut backup = swarm.backup_scenario(seed);
                backup.extras.extend([
                    ScenarioOption::Audits,
                    ScenarioOption::WholeApi,
                    ScenarioOption::VariedFaults,
                ]);
                backup.extras.extend(ScenarioOption::drawn(seed).take(&ScenarioOption::Knobs));
                backup
            }
        };
        if self.fair_weather {
            scenario.extras.remove(&ScenarioOption::Holds);
        }
        scenario.extras.extend(&self.with);
        scenario
    }

    /// Returns the plan generator that these options configure.
    fn swarm(&self) -> Swarm {
        Swarm {
            stormy: self.stormy * 1_000_000,
            steps_max: self.steps,
            members: self.members,
            fair_weather: self.fair_weather,
        }
    }

    /// Formats the options that differ from their defaults, each with a leading space, for a printed command that
    /// reproduces the same plans.
    pub fn again(&self) -> String {
        let usual = Self::default();
        let mut arguments = String::new();
        if self.driver == Driver::Whole {
            arguments.push_str(" --driver whole");
        }
        if self.worlds != usual.worlds {
            arguments.push_str(&format!(" --worlds {}", self.worlds.name()));
        }
        for (name, value, usual) in [
            ("stormy", self.stormy, usual.stormy),
            ("steps", self.steps, usual.steps),
            ("members", u64::from(self.members), u64::from(usual.members)),
        ] {
            if value != usual {
                arguments.push_str(&format!(" --{name} {value}"));
            }
        }
        if self.fair_weather {
            arguments.push_str(" --fair-weather");
        }
        for option in &self.with {
            arguments
                .push_str(&format!(" --with {}", serde_json::json!(option).as_str().unwrap_or_default()));
        }
        arguments
    }
}

/// The arguments that select one plan: a seed with its options, or a plan file.
#[derive(Clone, Debug, clap::Args)]
pub struct Source {
    /// The seed from which to generate the plan.
    #[arg(required_unless_present = "plan", conflicts_with = "plan")]
    pub(super) seed: Option<u64>,
    /// Read the plan from a JSON file instead of generating it from a seed.
    #[arg(long)]
    plan: Option<PathBuf>,
    #[command(flatten)]
    swarm: SwarmArguments,
}

impl Source {
    /// Returns the selected plan with its scenario options, read from the file or generated from the seed.
    ///
    /// # Errors
    /// If the file can't be read or holds no plan.
    pub fn scenario(&self) -> anyhow::Result<Scenario> {
        match &self.plan {
            Some(path) => read_plan(path),
            None => {
                let (scenario, _) = self.swarm.explored_scenario(self.seed.unwrap_or_default())?;
                Ok(scenario)
            }
        }
    }

    /// Returns the driver that `--driver` selects.
    pub const fn driver(&self) -> Driver {
        self.swarm.driver()
    }

    /// Formats the command-line arguments that select this plan again, for a printed command.
    pub fn again(&self) -> String {
        match &self.plan {
            Some(path) => self.with_plan(path),
            None => format!("{}{}", self.seed.unwrap_or_default(), self.swarm.again()),
        }
    }

    /// Formats the command-line arguments that run the plan file `path` on the same driver. The other options are
    /// omitted, because they only affect plans generated from seeds.
    pub fn with_plan(&self, path: &Path) -> String {
        let swarm = SwarmArguments { driver: self.driver(), ..SwarmArguments::default() };
        format!("--plan {}{}", path.display(), swarm.again())
    }
}

/// Returns the name by which this program was invoked, for printing commands that the user can copy.
pub fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "sim".into())
}

/// Reads a plan and its scenario options from a JSON file.
///
/// # Errors
/// If the file can't be read or holds no plan.
pub fn read_plan(path: &Path) -> anyhow::Result<Scenario> {
    serde_json::from_str(&read(path)?).with_context(|| format!("{} is not a valid plan", path.display()))
}

/// Reads a file into a string.
///
/// # Errors
/// If the file can't be read. The error names the path.
#[allow(clippy::disallowed_methods)]
pub fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Writes `text` to a file, replacing its contents.
///
/// # Errors
/// If the file can't be written. The error names the path.
#[allow(clippy::disallowed_methods)]
pub fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replay_arguments_keep_the_driver() {
        let swarm = SwarmArguments { driver: Driver::Whole, steps: 20, ..SwarmArguments::default() };
        let source = Source { seed: Some(7), plan: None, swarm };
        assert_eq!(source.again(), "7 --driver whole --steps 20");
        assert_eq!(source.with_plan(Path::new("small.json")), "--plan small.json --driver whole");
    }

    #[test]
    fn replay_arguments_omit_default_options() {
        assert_eq!(SwarmArguments::default().again(), "");
        let other = SwarmArguments { steps: 20, members: 3, fair_weather: true, ..SwarmArguments::default() };
        assert_eq!(other.again(), " --steps 20 --members 3 --fair-weather");
    }
}
