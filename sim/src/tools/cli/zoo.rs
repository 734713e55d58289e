//! The `sim zoo` command, which measures how well the simulator finds bugs. It builds the simulator with each known bug
//! of `sim/zoo` applied, runs seeds until one fails, and prints a table of the results.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    process::ExitCode,
};

use anyhow::Context;
use clap::Args;

use super::source;
use crate::tools::zoo::{Catch, End, Patch, Row, Scratch, score};

/// Applies known bugs as patches, one at a time, and counts how many the simulator catches with its default settings.
#[derive(Debug, Args)]
pub struct Zoo {
    /// Run only these patches, by id.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// CPU seconds to spend on each patch.
    #[arg(long, default_value_t = 600)]
    budget: u64,
    /// CPU seconds for the control run without a patch; 0 skips it.
    #[arg(long, default_value_t = 600)]
    control: u64,
    /// Number of parallel runs.
    #[arg(long, default_value_t = 1)]
    jobs: usize,
    /// The first seed to run for each patch.
    #[arg(long, default_value_t = 0)]
    seeds: u64,
    /// Also write the results to sim/zoo/SCORE.md. The rows of patches that are not run are kept.
    #[arg(long)]
    write: bool,
    /// The directory for the scratch copy of the sources and its builds. The default is $KONTIKI_CACHE/zoo, or
    /// ~/.cache/kontiki/zoo.
    #[arg(long)]
    scratch: Option<PathBuf>,
}

/// The id of the score table's row for the control run, which has no patch applied.
const CONTROL: &str = "control";

impl Zoo {
    /// Tests each selected patch, and prints the score table. The exit code is 1 if a bug was not caught, a patch is
    /// broken, or the control run failed.
    pub fn execute(self) -> anyhow::Result<ExitCode> {
        let root = match &self.scratch {
            Some(root) => root.clone(),
            None => cache()?,
        };
        let scratch = Scratch::new(root)?;
        let patches = scratch.patches()?;
        let selected: Vec<_> =
            patches.iter().filter(|(name, _)| self.only.is_empty() || self.only.contains(name)).collect();
        let valid: Vec<&Patch> = selected.iter().filter_map(|(_, patch)| patch.as_ref().ok()).collect();
        let (control, woven) = match scratch.build_woven(&valid) {
            Ok(built) => built,
            Err(why) => {
                eprintln!("sim: each patch gets its own build, since one build of all has failed: {why:#}");
                (scratch.build_control()?, BTreeMap::new())
            }
        };

        let names: Vec<&str> = patches.iter().map(|(name, _)| name.as_str()).collect();
        let mut table = if self.write { Some(Table::read(scratch.score_file(), &names)) } else { None };
        let mut rows = Vec::new();
        for (name, patch) in selected.into_iter().cloned() {
            let row = match patch {
                Ok(patch) => self.score_bug(&scratch, &patch, woven.get(&patch.id), &control)?,
                Err(why) => {
                    Row { id: name, tier: String::new(), oracle: String::new(), end: End::Broken(why) }
                }
            };
            println!("{}", row.line());
            if let End::Broken(why) = &row.end {
                eprintln!("{}: {why}", row.id);
            }
            if let Some(table) = &mut table {
                table.put(row.clone())?;
            }
            rows.push(row);
        }

        let control = if self.control > 0 { Some(self.run_control(&scratch, &control)?) } else { None };
        println!("\n{}", score(&rows, control.as_ref()));
        if let Some(table) = &mut table
            && let Some(control) = &control
        {
            table.put(control.clone())?;
        }

        let are_all_caught =
            rows.iter().all(|row| matches!(&row.end, End::Ran(catch) if catch.failed.is_some()));
        let is_control_clean =
            control.is_none_or(|row| matches!(&row.end, End::Ran(catch) if catch.failed.is_none()));
        Ok(if is_control_clean && are_all_caught { ExitCode::SUCCESS } else { ExitCode::from(1) })
    }

    /// Tests one bug, and returns its row of the score table. It uses the prebuilt program `woven` if there is one, and
    /// otherwise patches and builds the scratch copy, which it restores afterwards.
    fn score_bug(
        &self,
        scratch: &Scratch,
        patch: &Patch,
        woven: Option<&PathBuf>,
        control: &Path,
    ) -> anyhow::Result<Row> {
        let program = match woven {
            Some(program) => Ok(program.clone()),
            None => scratch.plant(patch).and_then(|()| scratch.build()),
        };
        let result = program.and_then(|program| self.find_failing_seed(scratch, &program, control));
        scratch.restore()?;

        let end = match result {
            Ok(catch) => End::Ran(catch),
            Err(why) => End::Broken(format!("{why:#}")),
        };
        let Patch { id, tier, oracle, .. } = patch.clone();
        Ok(Row { id, tier, oracle, end })
    }

    /// Runs seeds on the buggy `program` until one fails that passes on the unpatched `control`, or the CPU budget is
    /// spent. A seed that fails on both does not count as catching the bug.
    fn find_failing_seed(&self, scratch: &Scratch, program: &Path, control: &Path) -> anyhow::Result<Catch> {
        let mut all = Catch::default();
        let mut from = self.seeds;
        loop {
            let remaining_seconds = self.budget.saturating_sub(all.cpu_seconds as u64);
            let catch = scratch.run(program, from, remaining_seconds, self.jobs)?;
            all.runs += catch.runs;
            all.cpu_seconds += catch.cpu_seconds;
            match catch.failed {
                Some((seed, _)) if scratch.fails(control, seed)? => from = seed + 1,
                failed => return Ok(Catch { failed, ..all }),
            }
        }
    }

    fn run_control(&self, scratch: &Scratch, program: &Path) -> anyhow::Result<Row> {
        let catch = scratch.run(program, self.seeds, self.control, self.jobs)?;
        Ok(Row { id: CONTROL.into(), tier: "–".into(), oracle: "none".into(), end: End::Ran(catch) })
    }
}

fn cache() -> anyhow::Result<PathBuf> {
    if let Some(cache) = std::env::var_os("KONTIKI_CACHE") {
        return Ok(PathBuf::from(cache).join("zoo"));
    }
    let home = std::env::var_os("HOME")
        .context("no cache directory: set KONTIKI_CACHE or HOME, or pass --scratch")?;
    Ok(PathBuf::from(home).join(".cache/kontiki/zoo"))
}

/// The score table in `sim/zoo/SCORE.md`. The file is rewritten after each row, because a full run takes a long time.
struct Table {
    rows: BTreeMap<String, Row>,
    file: PathBuf,
}

impl Table {
    /// Reads the existing score table from `file`, keeping the rows of the patches in `names` and of the control run. A
    /// missing file gives an empty table.
    fn read(file: PathBuf, names: &[&str]) -> Self {
        let text = source::read(&file).unwrap_or_default();
        let mut rows = BTreeMap::new();
        for row in text.lines().filter_map(Row::parse) {
            if row.id == CONTROL || names.contains(&row.id.as_str()) {
                rows.insert(row.id.clone(), row);
            }
        }
        Self { rows, file }
    }

    fn put(&mut self, row: Row) -> anyhow::Result<()> {
        self.rows.insert(row.id.clone(), row);
        let rows: Vec<Row> = self.rows.values().filter(|row| row.id != CONTROL).cloned().collect();
        let about = "# The zoo's score\n\nWritten by `sim zoo`: standard settings. A row that survived was given about as \
                     many CPU seconds as it has.\n\n";
        source::write(&self.file, &(about.to_owned() + &score(&rows, self.rows.get(CONTROL))))
    }
}
