//! Tests that the default mix of seeds is clean, and that this means something: each rule is really judged in it.
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "runs the command, and reads the source"
)]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
};

use sim::check::rule_list::{Need, RULES, Rule};

/// A value of `--worlds`, with the number of its seeds that are run at a time, counted from 0.
type Kind = (&'static str, u64);

const MIX: Kind = ("mixed", 1_024);

/// The maximum number of batches of one kind. One batch is too small a sample for a rule that is judged in 2 % of the
/// seeds, so batches are added while a rule is below the minimum.
const BATCHES_MAX: u64 = 4;

/// The minimum fraction of all revisions that the oracles must check with certainty. Finding no violation in the other
/// revisions proves little.
const CHECKED_MIN: f64 = 0.9;

/// The percentage of the seeds that could judge a rule in which it must be judged.
const JUDGED_PERCENT_MIN: u64 = 1;

/// The string literals in the source that look like the name of a rule, and are none.
const NOT_RULES: &[&str] = &[
    // An oracle's failure to do its check.
    "oracle/blind",
    // A prefix and a made-up name in `rules.rs`.
    "linear/new-rule",
    "watch/compact",
    // The rule of `raft::misnamed`, which only embedders call.
    "raft/checkpoint",
    // Keys that clients write.
    "bank/a",
    "bank/b",
    "bank/c",
    "endpoint/order",
    "endpoint/other",
    "endpoint/read",
    "endpoint/stop0",
    "endpoint/watched",
    "endpoint/written",
    "overload/compared0",
    "overload/heavy",
    "overload/large",
    "overload/light",
];

/// Runs the `seeds` of the kind `worlds`, checks that they are clean, and returns the summary.
fn run_clean(worlds: &str, seeds: Range<u64>) -> serde_json::Value {
    let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
    command.args(["run", "--keep-going", "--json", "--jobs", "2"]);
    command.args(["--worlds", worlds, "--seeds", &format!("{seeds:?}")]);
    let done = command.output().expect("the simulator runs");
    let summary: serde_json::Value = serde_json::from_slice(&done.stdout).expect("nothing but JSON");
    assert_eq!(done.status.code(), Some(0), "{:#}", summary["failed"]);

    if worlds == MIX.0 {
        let checked = summary["revisions_judged"].as_f64().expect("a share");
        assert!(checked >= CHECKED_MIN, "{checked} of all revisions were judged");
    }
    summary
}

/// Returns the kind of run that gives the best sample for `rule`. The mix has too few seeds of the special kinds.
fn kind_for(rule: &Rule) -> Kind {
    for need in rule.needs {
        match need {
            Need::Disaster => return ("disasters", 48),
            Need::Archive | Need::BackupScenario => return ("lives", 32),
            Need::EncryptedArchive => return ("large", 8),
            Need::FillingDisks => return ("filling-disks", 32),
            Need::Managed => return ("managed", 16),
            Need::EveryPowerLoss => return ("power-losses", 4),
            _ => {}
        }
    }
    MIX
}

#[derive(Clone, Copy, Default)]
struct Seeds {
    judged: u64,
    could: u64,
}

#[test]
fn seeds_are_clean_and_judge_each_rule() {
    // These seeds use the event loop. `endpoint.rs` has the rule that only madsim can judge.
    let rules: Vec<&Rule> = RULES.iter().filter(|rule| !rule.needs.contains(&Need::Madsim)).collect();
    let mut totals = vec![Seeds::default(); rules.len()];
    let mut batches: BTreeMap<Kind, u64> = BTreeMap::new();
    let mut kind = MIX;
    loop {
        let (worlds, size) = kind;
        let batch = batches.entry(kind).or_default();
        let summary = run_clean(worlds, *batch * size..(*batch + 1) * size);
        *batch += 1;

        let mut seldom = Vec::new();
        for (rule, total) in rules.iter().zip(&mut totals) {
            let row = &summary["rules"][rule.name];
            total.judged += row["seeds"].as_u64().expect("each rule has a row");
            total.could += row["could"].as_u64().expect("each rule has a row");
            if total.judged == 0 || 100 * total.judged < JUDGED_PERCENT_MIN * total.could {
                let text = format!(
                    "{}: judged in {} of the {} seeds that could",
                    rule.name, total.judged, total.could
                );
                seldom.push((kind_for(rule), text));
            }
        }
        if seldom.is_empty() {
            return;
        }
        let next = seldom.iter().find(|(kind, _)| batches.get(kind) < Some(&BATCHES_MAX));
        kind = next.unwrap_or_else(|| panic!("these rules are judged too seldom: {seldom:#?}")).0;
    }
}

#[test]
fn rules_are_sorted_and_distinct() {
    for pair in RULES.windows(2) {
        assert!(pair[0].name < pair[1].name, "{} must come after {}", pair[0].name, pair[1].name);
    }
}

#[test]
fn each_rule_in_the_source_is_listed() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = source_files(&root.join("src"));
    files.extend(source_files(&root.join("judge/src")));

    let mut unlisted = BTreeSet::new();
    for file in files {
        let source = fs::read_to_string(&file).expect("the source can be read");
        for name in source.split('"').filter_map(leading_rule) {
            if !NOT_RULES.contains(&name) && RULES.iter().all(|rule| rule.name != name) {
                unlisted.insert(format!("{name} in {}", file.display()));
            }
        }
    }
    assert!(unlisted.is_empty(), "add these to RULES, or to NOT_RULES if they are keys: {unlisted:#?}");
}

/// Returns the name of the form `oracle/rule` with which the string literal `text` begins.
fn leading_rule(text: &str) -> Option<&str> {
    let is_in_name = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || "-_/".contains(c);
    let end = text.find(|c| !is_in_name(c)).unwrap_or(text.len());
    let (name, rest) = text.split_at(end);
    let (oracle, rule) = name.split_once('/')?;
    if oracle.is_empty() || rule.is_empty() || rule.contains('/') {
        return None;
    }
    let is_violation = rest.starts_with(": ") || rest.starts_with(" at ");
    // A name alone may also be a path or a key, so it counts only if its oracle is known.
    let is_bare_name =
        rest.is_empty() && RULES.iter().any(|rule| rule.name.starts_with(&format!("{oracle}/")));
    if is_violation || is_bare_name { Some(name) } else { None }
}

fn source_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).expect("the folder can be listed") {
        let path = entry.expect("the folder can be listed").path();
        if path.is_dir() {
            files.extend(source_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}
