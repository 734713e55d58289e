//! Tries mutants without building the crate once for each: all are planted into its source at once, each behind a
//! switch that a test is run with, as in `(if !on(7) { a < b } else { a <= b })`. So a mutant costs as much as the
//! tests that come by it, and they run optimized.
//!
//! ```text
//! cargo mutants --list --json ─► plant ─► compile ─► judge ─► survivors
//!                                  ▲         │ what does not compile
//!                                  └─────────┘
//! ```
//!
//! Usage: `planter [--again] [--simulator] [--seeds N] [--seconds N] WORKSPACE REPORT [ARGUMENTS OF cargo test]...`, with the list of mutants on
//! standard input. It changes the workspace's source, so that must be a copy. A line of the report is a mutant's name and what became of
//! it. With `--again`, what is planted stays, and those that survived by the report are shown to the tests as they are now.
//! `--seeds` of the simulator judge before the tests do. With `--simulator`, it judges alone, and runs seeds until its time is spent.
//! Seeds and tests get so many `--seconds` each for a mutant.
//!
//! Left out: mutants of constants and of constant functions, where nothing can be switched at run time, and of functions
//! that return an `impl Trait`. They are reported as `left`; cargo-mutants itself can try them.

mod compile;
mod judge;
mod plant;
mod simulate;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    fs::{self, OpenOptions},
    io::Write as _,
    path::Path,
    time::Duration,
};

use anyhow::{Context as _, bail};
use judge::Jury;
use plant::Mutant;

/// What becomes of a mutant.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fate {
    /// A test failed: which.
    Caught(String),
    /// So many tests passed, of those that come by it. For the others there was no time.
    Survives { passed: usize, of: usize },
    /// A test did not end.
    TimedOut(String),
    /// It does not compile.
    Unviable,
    /// It can't be planted.
    Left,
}

impl fmt::Display for Fate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Caught(test) => write!(f, "caught by {test}"),
            Self::Survives { of: 0, .. } => write!(f, "SURVIVES, no test comes by"),
            Self::Survives { passed, of } => write!(f, "SURVIVES {passed} of {of} tests that come by"),
            Self::TimedOut(test) => write!(f, "timed out in {test}"),
            Self::Unviable => write!(f, "unviable"),
            Self::Left => write!(f, "left"),
        }
    }
}

/// Writes the source with all mutants that have no fate yet; gives where each of them stands in which file.
fn write_planted(
    folder: &Path,
    sources: &BTreeMap<String, String>,
    mutants: &[Mutant],
    fates: &mut BTreeMap<usize, Fate>,
) -> anyhow::Result<compile::Places> {
    let mut places = compile::Places::default();
    for (file, source) in sources {
        let here = |(_, mutant): &(usize, &Mutant)| mutant.file == *file;
        let of_file: Vec<_> = mutants.iter().enumerate().filter(here).collect();
        let alive: BTreeSet<usize> =
            of_file.iter().map(|(n, _)| *n).filter(|n| !fates.contains_key(n)).collect();
        let planted = plant::plant(source, &of_file, &alive).with_context(|| file.clone())?;
        fates.extend(planted.refused.into_iter().map(|n| (n, Fate::Unviable)));
        fates.extend(planted.homeless.into_iter().map(|n| (n, Fate::Left)));
        fs::write(folder.join(file), planted.text)?;
        places.insert(file.clone(), planted.places);
    }
    Ok(places)
}

/// What is known of mutants that need no other look: those that are not planted, and those that did not survive by the
/// last report, if there is one.
fn known(folder: &Path, report: &str, mutants: &[Mutant]) -> anyhow::Result<BTreeMap<usize, Fate>> {
    let mut fates = BTreeMap::new();
    let mut texts: BTreeMap<&str, String> = BTreeMap::new();
    for (n, mutant) in mutants.iter().enumerate() {
        if !texts.contains_key(mutant.file.as_str()) {
            texts.insert(&mutant.file, fs::read_to_string(folder.join(&mutant.file))?);
        }
        if !texts[mutant.file.as_str()].contains(&plant::on(n)) {
            fates.insert(n, if mutant.is_hidden() { Fate::Left } else { Fate::Unviable });
        }
    }
    let numbers: BTreeMap<&str, usize> =
        mutants.iter().enumerate().map(|(n, m)| (m.name.as_str(), n)).collect();
    for line in report.lines() {
        let by = |how: &str| line.split_once(how).map(|(name, by)| (name, by.to_owned()));
        let caught = by(": caught by ").map(|(name, test)| (name, Fate::Caught(test)));
        let known = caught.or_else(|| by(": timed out in ").map(|(name, test)| (name, Fate::TimedOut(test))));
        if let Some((name, fate)) = known {
            fates.insert(
                *numbers.get(name).with_context(|| format!("the report knows another mutant, {name}"))?,
                fate,
            );
        }
    }
    Ok(fates)
}

/// Plants, and takes out what does not compile, until the rest does. Gives the test binaries.
fn build(
    folder: &Path,
    compile: impl Fn(&compile::Places) -> anyhow::Result<compile::Outcome>,
    mutants: &[Mutant],
    fates: &mut BTreeMap<usize, Fate>,
) -> anyhow::Result<Vec<compile::Binary>> {
    let mut sources = BTreeMap::new();
    for mutant in mutants {
        if !sources.contains_key(&mutant.file) {
            sources.insert(mutant.file.clone(), fs::read_to_string(folder.join(&mutant.file))?);
        }
    }
    for source_folder in [folder.join("src"), folder.join(compile::CORE).join("src")] {
        let root = source_folder.join("lib.rs");
        fs::write(source_folder.join("mutants.rs"), include_str!("switch.rs"))?;
        let with_switch = fs::read_to_string(&root)? + "pub mod mutants;\n";
        fs::write(root, with_switch)?;
    }
    loop {
        let places = write_planted(folder, &sources, mutants, fates)?;
        match compile(&places)? {
            compile::Outcome::Built(binaries) => return Ok(binaries),
            compile::Outcome::Refused(refused) => {
                eprintln!("{} mutants do not compile", refused.len());
                for (n, constant) in refused {
                    fates.insert(n, if constant { Fate::Left } else { Fate::Unviable });
                }
            }
        }
    }
}

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1).peekable();
    let again = arguments.next_if_eq("--again").is_some();
    let simulates = arguments.next_if_eq("--simulator").is_some();
    let mut number =
        |flag| arguments.next_if_eq(flag).and_then(|_| arguments.next()).map(|n| n.parse::<u64>());
    let seeds = number("--seeds").transpose()?;
    let patience = number("--seconds").transpose()?.map_or(Duration::MAX, Duration::from_secs);
    let (Some(folder), Some(report)) = (arguments.next(), arguments.next()) else {
        bail!(
            "usage: planter [--again] [--simulator] [--seeds N] [--seconds N] WORKSPACE REPORT [ARGUMENTS OF cargo test]... <MUTANTS"
        );
    };
    let arguments: Vec<String> = arguments.collect();
    let folder = Path::new(&folder);
    let mutants: Vec<Mutant> = serde_json::from_reader(std::io::stdin().lock())?;
    let compile = |places: &compile::Places| match simulates {
        true => compile::simulator(folder, places),
        false => compile::tests(folder, &arguments, places),
    };
    let (mut fates, binaries);
    if again {
        fates = known(folder, &fs::read_to_string(&report).unwrap_or_default(), &mutants)?;
        binaries = match compile(&BTreeMap::new())? {
            compile::Outcome::Built(binaries) => binaries,
            compile::Outcome::Refused(_) => bail!("no mutant is planted"),
        };
    } else {
        let _ = fs::remove_file(&report);
        fates = BTreeMap::new();
        binaries = build(folder, compile, &mutants, &mut fates)?;
    }
    let open: Vec<usize> = (0..mutants.len()).filter(|n| !fates.contains_key(n)).collect();
    let mut out = OpenOptions::new().create(true).append(true).open(&report)?;
    let mut record = |n: usize, fate: Fate| {
        writeln!(out, "{}: {fate}", mutants[n].name)?;
        if !matches!(fate, Fate::Caught(_)) {
            eprintln!("{n} of {}: {}: {fate}", mutants.len(), mutants[n].name);
        }
        fates.insert(n, fate);
        anyhow::Ok(())
    };
    if simulates {
        anyhow::ensure!(patience < Duration::MAX, "--simulator needs --seconds");
        simulate::judge(folder, &binaries[0], &open, patience, record)?;
    } else {
        let mut juries = Vec::new();
        if let Some(seeds) = seeds {
            let compile::Outcome::Built(simulator) = compile::simulator(folder, &BTreeMap::new())? else {
                bail!("the simulator does not compile");
            };
            juries.push(Jury::of_seeds(folder, &simulator[0], seeds)?);
        }
        juries.push(Jury::of_tests(folder, &binaries)?);
        open.into_iter().try_for_each(|n| record(n, judge(&mut juries, n, &mutants[n], patience)?))?;
    }
    conclude(&report, &mutants, &fates)
}

fn judge(juries: &mut [Jury], n: usize, mutant: &Mutant, patience: Duration) -> anyhow::Result<Fate> {
    let (mut all_passed, mut all) = (0, 0);
    for jury in juries {
        match jury.judge(n, &mutant.file, patience)? {
            Fate::Survives { passed, of } => (all_passed, all) = (all_passed + passed, all + of),
            fate => return Ok(fate),
        }
    }
    Ok(Fate::Survives { passed: all_passed, of: all })
}

/// Writes the whole report, and prints the survivors and the figures of each file.
fn conclude(report: &str, mutants: &[Mutant], fates: &BTreeMap<usize, Fate>) -> anyhow::Result<()> {
    let mut out = fs::File::create(report)?;
    let mut table: BTreeMap<&str, [usize; 5]> = BTreeMap::new();
    for (n, mutant) in mutants.iter().enumerate() {
        let fate = &fates[&n];
        writeln!(out, "{}: {fate}", mutant.name)?;
        let column = match fate {
            Fate::Caught(_) => 0,
            Fate::Survives { .. } => 1,
            Fate::TimedOut(_) => 2,
            Fate::Unviable => 3,
            Fate::Left => 4,
        };
        table.entry(&mutant.file).or_default()[column] += 1;
        if matches!(fate, Fate::Survives { .. } | Fate::Left) {
            println!("{}: {fate}", mutant.name);
        }
    }
    for (file, [caught, survive, timed_out, unviable, left]) in &table {
        let all = caught + survive + timed_out + unviable + left;
        println!(
            "{file}: {all} mutants, {caught} caught, {survive} survive, {timed_out} timed out, {unviable} unviable, \
             {left} left"
        );
    }
    let total = |column: usize| table.values().map(|row| row[column]).sum::<usize>();
    let (detected, survivors) = (total(0) + total(2), total(1));
    println!("{detected} of {} mutants are detected", detected + survivors);
    if survivors > 0 {
        std::process::exit(1);
    }
    Ok(())
}
