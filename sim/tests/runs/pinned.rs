//! Plans that once broke a promise, cut down to what it took: they mean the same whatever the swarm draws since.
#![allow(clippy::disallowed_methods, reason = "reads the fixtures")]

use std::{ffi::OsStr, path::Path};

use serde::de::DeserializeOwned;
use sim::{managed, run};

/// Runs each plan of a folder. `run` returns the violations.
fn stay_clean<P: DeserializeOwned>(folder: &str, mut run: impl FnMut(&P) -> Vec<String>) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(folder);
    let mut count = 0;
    for file in std::fs::read_dir(&dir).expect("the fixtures") {
        let path = file.expect("a fixture").path();
        if path.extension() != Some(OsStr::new("json")) {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("a plan");
        let plan = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let violations = run(&plan);
        assert!(violations.is_empty(), "{}: {violations:?}", path.display());
        count += 1;
    }
    assert!(count > 0, "there are plans in {}", dir.display());
}

#[test]
fn what_was_mended_stays_so() {
    stay_clean("pinned", |plan| run::storm_scenario(plan, false).violations);
}

#[cfg(madsim)]
#[test]
fn what_was_mended_on_madsim_stays_so() {
    stay_clean("pinned/whole", |plan| run::whole_scenario(plan, false).violations);
}

#[test]
fn what_was_fixed_in_managed_membership_stays_so() {
    let mut reached = Vec::new();
    stay_clean("pinned/managed", |plan| {
        let outcome = managed::run_plan(plan);
        reached.extend(outcome.counts.into_keys());
        outcome.violations
    });
    for episode in ["all on a list lose their volumes", "shrink in two steps"] {
        assert!(reached.contains(&episode), "no plan has the episode: {episode}");
    }
}
