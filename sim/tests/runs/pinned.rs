//! Plans that once broke a promise, cut down to what it took: they mean the same whatever the swarm draws since.
#![allow(clippy::disallowed_methods, reason = "reads the fixtures")]

use std::{ffi::OsStr, path::Path};

use sim::{
    plan::Scenario,
    run::{self, Verdict},
};

/// Runs each plan of a folder.
fn stay_clean(folder: &str, run: fn(&Scenario, bool) -> Verdict) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures").join(folder);
    let mut count = 0;
    for file in std::fs::read_dir(&dir).expect("the fixtures") {
        let path = file.expect("a fixture").path();
        if path.extension() != Some(OsStr::new("json")) {
            continue;
        }
        let text = std::fs::read_to_string(&path).expect("a plan");
        let plan: Scenario =
            serde_json::from_str(&text).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        let verdict = run(&plan, false);
        assert!(verdict.is_clean(), "{}: {:?}", path.display(), verdict.violations);
        count += 1;
    }
    assert!(count > 0, "there are plans in {}", dir.display());
}

#[test]
fn what_was_mended_stays_so() {
    stay_clean("pinned", run::storm_scenario);
}

#[cfg(madsim)]
#[test]
fn what_was_mended_on_madsim_stays_so() {
    stay_clean("pinned/whole", run::whole_scenario);
}

#[test]
fn what_was_fixed_in_managed_membership_stays_so() {
    for text in [
        include_str!("../fixtures/pinned/managed/first-pod-loses-its-volume.json"),
        include_str!("../fixtures/pinned/managed/shrink-from-five-to-one.json"),
    ] {
        let plan: sim::managed::Plan = serde_json::from_str(text).expect("a plan");
        let outcome = sim::managed::run_plan(&plan);
        assert!(outcome.violations.is_empty(), "{}", outcome.log.join("\n"));
    }
}
