//! Where a command's plan comes from: a seed of the swarm, or a file.

use std::{
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::Context;

use super::explore::Trial;
use crate::{
    base::rng::Rng,
    plan::{
        Extra, Scenario,
        swarm::{Swarm, mutate},
    },
    tools::explore::Corpus,
};

/// What runs the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Driver {
    /// The simulator's own event loop, without gRPC: fast.
    Storm,
    /// madsim, with gRPC: thorough.
    Whole,
}

/// Which worlds seeds stand for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Worlds {
    /// A large one for every eighth seed, a disaster for every 32nd, a life, managed membership and a short exploration for every 64th
    /// each, and tiny ones for the others.
    Mixed,
    /// Long runs with many keys and features.
    Large,
    /// Short runs in which all clients are at the same few things.
    Tiny,
    /// Faults that hit any number of members: the cluster may stop, but destroys no copy.
    Disasters,
    /// Lives of a backup's archive, with several clusters.
    Lives,
}

/// Of mixed worlds, one in so many is large.
const LARGE_EACH: u64 = 8;

/// Of mixed worlds, one in so many is a disaster.
const DISASTER_EACH: u64 = 32;

/// Of so many mixed worlds, one is the life of an archive, one has managed membership, and one is explored.
const RARE_EACH: u64 = 64;
const LIFE: u64 = 61;
const MANAGED: u64 = 29;
const EXPLORED: u64 = 45;

/// How many runs the exploration of a seed has.
const EXPLORED_RUNS: usize = 12;

/// What kind of runs.
#[derive(Clone, Debug, PartialEq, Eq, clap::Args)]
pub struct SwarmArguments {
    /// The executor that runs the server.
    #[arg(long, value_enum, default_value_t = Driver::Storm)]
    driver: Driver,
    /// The size of the worlds.
    #[arg(long, value_enum, default_value_t = Worlds::Mixed)]
    worlds: Worlds,
    /// Maximum length of the fault phase, in virtual seconds.
    #[arg(long, default_value_t = 40)]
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
}

impl Default for SwarmArguments {
    fn default() -> Self {
        Self {
            driver: Driver::Storm,
            worlds: Worlds::Mixed,
            stormy: 40,
            steps: 1_000,
            members: 0,
            fair_weather: false,
        }
    }
}

impl SwarmArguments {
    /// What runs the server.
    pub const fn driver(&self) -> Driver {
        self.driver
    }

    fn is_standard(&self) -> bool {
        self.worlds == Worlds::Mixed && !self.fair_weather && self.members == 0
    }

    fn is_rare(&self, seed: u64, kind: u64) -> bool {
        self.is_standard() && self.driver == Driver::Storm && seed % RARE_EACH == kind
    }

    /// What a seed means under them, and the CPU time that it took to find out. An explored seed means the first mutant of its
    /// plan that fails, or else the last.
    pub(super) fn explored(&self, seed: u64) -> anyhow::Result<(Scenario, Duration)> {
        let is_fixed = self.fair_weather || self.members > 0;
        anyhow::ensure!(
            !is_fixed || self.worlds != Worlds::Disasters,
            "a disaster draws its members and faults: omit --members and --fair-weather"
        );
        anyhow::ensure!(
            self.driver == Driver::Storm || self.worlds != Worlds::Lives,
            "lives run only on --driver storm"
        );
        let (mut scenario, mut cpu) = (self.scenario(seed), Duration::ZERO);
        let (mut corpus, rng) = (Corpus::default(), Rng::of(seed, "explore"));
        for _ in (0..EXPLORED_RUNS).filter(|_| self.is_rare(seed, EXPLORED)) {
            let trial = Trial::of(&scenario)?;
            cpu += trial.cpu();
            if !trial.verdict.is_clean() {
                break;
            }
            trial.add_to(&mut corpus);
            scenario = mutate(&rng, corpus.pick(&rng).unwrap_or(scenario));
        }
        Ok((scenario, cpu))
    }

    /// The plan that a seed draws under them.
    pub fn scenario(&self, seed: u64) -> Scenario {
        if self.worlds == Worlds::Disasters || self.is_standard() && seed % DISASTER_EACH == DISASTER_EACH - 1
        {
            return self.swarm().disaster(seed);
        }
        if self.worlds == Worlds::Lives || self.is_rare(seed, LIFE) {
            let mut life = self.swarm().archive_life(seed);
            life.extras.insert(Extra::Audits);
            life.extras.extend(Extra::drawn(seed).take(&Extra::Knobs));
            return life;
        }
        if self.is_rare(seed, MANAGED) {
            return Scenario::new(self.swarm().empty(seed), [Extra::Managed]);
        }
        let large = match self.worlds {
            Worlds::Mixed => seed.is_multiple_of(LARGE_EACH),
            worlds => worlds == Worlds::Large,
        };
        let mut scenario =
            if large { Scenario::drawn(self.swarm().plan(seed)) } else { self.swarm().tiny(seed) };
        if self.fair_weather {
            scenario.extras.remove(&Extra::Holds);
        }
        scenario
    }

    /// The swarm that they ask for.
    fn swarm(&self) -> Swarm {
        Swarm {
            stormy: self.stormy * 1_000_000,
            steps_max: self.steps,
            members: self.members,
            fair_weather: self.fair_weather,
        }
    }

    /// What of them must be said again for the same plans, with a blank before each.
    pub fn again(&self) -> String {
        let usual = Self::default();
        let mut said = String::new();
        if self.driver == Driver::Whole {
            said.push_str(" --driver whole");
        }
        said.push_str(match self.worlds {
            Worlds::Mixed => "",
            Worlds::Large => " --worlds large",
            Worlds::Tiny => " --worlds tiny",
            Worlds::Disasters => " --worlds disasters",
            Worlds::Lives => " --worlds lives",
        });
        for (name, value, usual) in [
            ("stormy", self.stormy, usual.stormy),
            ("steps", self.steps, usual.steps),
            ("members", u64::from(self.members), u64::from(usual.members)),
        ] {
            if value != usual {
                said.push_str(&format!(" --{name} {value}"));
            }
        }
        if self.fair_weather {
            said.push_str(" --fair-weather");
        }
        said
    }
}

/// Which plan.
#[derive(Clone, Debug, clap::Args)]
pub struct Source {
    /// The seed.
    #[arg(required_unless_present = "plan", conflicts_with = "plan")]
    pub(super) seed: Option<u64>,
    /// Read the plan from a JSON file instead of generating it from a seed.
    #[arg(long)]
    plan: Option<PathBuf>,
    #[command(flatten)]
    swarm: SwarmArguments,
}

impl Source {
    /// The plan, with its extras.
    ///
    /// # Errors
    /// If the file can't be read or holds no plan.
    pub fn scenario(&self) -> anyhow::Result<Scenario> {
        match &self.plan {
            Some(path) => read_plan(path),
            None => Ok(self.swarm.explored(self.seed.unwrap_or_default())?.0),
        }
    }

    /// What runs the server.
    pub const fn driver(&self) -> Driver {
        self.swarm.driver()
    }

    /// The same source as arguments.
    pub fn again(&self) -> String {
        match &self.plan {
            Some(path) => self.with_plan(path),
            None => format!("{}{}", self.seed.unwrap_or_default(), self.swarm.again()),
        }
    }

    /// Another plan on the same driver, as arguments. What else swarms are told matters to seeds alone.
    pub fn with_plan(&self, path: &Path) -> String {
        let swarm = SwarmArguments { driver: self.driver(), ..SwarmArguments::default() };
        format!("--plan {}{}", path.display(), swarm.again())
    }
}

/// How this program was called, for commands that a reader can run again.
pub fn program() -> String {
    std::env::args().next().unwrap_or_else(|| "sim".into())
}

/// The plan in a file.
///
/// # Errors
/// If the file can't be read or holds no plan.
pub fn read_plan(path: &Path) -> anyhow::Result<Scenario> {
    serde_json::from_str(&read(path)?).with_context(|| format!("{} is not a valid plan", path.display()))
}

/// A file as text.
///
/// # Errors
/// If it can't be read.
#[allow(clippy::disallowed_methods)]
pub fn read(path: &Path) -> anyhow::Result<String> {
    std::fs::read_to_string(path).with_context(|| format!("read {}", path.display()))
}

/// Writes a file.
///
/// # Errors
/// If it can't be written.
#[allow(clippy::disallowed_methods)]
pub fn write(path: &Path, text: &str) -> anyhow::Result<()> {
    std::fs::write(path, text).with_context(|| format!("write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_plan_stays_with_its_driver() {
        let swarm = SwarmArguments { driver: Driver::Whole, steps: 20, ..SwarmArguments::default() };
        let source = Source { seed: Some(7), plan: None, swarm };
        assert_eq!(source.again(), "7 --driver whole --steps 20");
        assert_eq!(source.with_plan(Path::new("small.json")), "--plan small.json --driver whole");
    }

    #[test]
    fn only_what_is_unusual_is_said_again() {
        assert_eq!(SwarmArguments::default().again(), "");
        let other = SwarmArguments { steps: 20, members: 3, fair_weather: true, ..SwarmArguments::default() };
        assert_eq!(other.again(), " --steps 20 --members 3 --fair-weather");
    }
}
