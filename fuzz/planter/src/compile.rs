//! The compiler's verdict: test binaries, or which mutants it refuses.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use anyhow::{Context as _, bail};
use serde_json::Value;

/// The mutants of each file, with the bytes of the planted source that they take.
pub type Places = BTreeMap<String, Vec<(usize, Range<usize>)>>;

/// The folder of the crate `kontiki-core` in the workspace.
pub const CORE: &str = "src/core/";

/// A test binary: its name, where it is, and the folder that it runs in.
pub struct Binary {
    pub name: String,
    pub path: PathBuf,
    pub folder: PathBuf,
}

pub enum Outcome {
    Built(Vec<Binary>),
    /// Those that do not compile; true for one that stands where all must be constant.
    Refused(BTreeSet<(usize, bool)>),
}

/// The code of an error about what is not constant.
const NOT_CONSTANT: &str = "E0015";

/// Builds the tests that `cargo test ARGUMENTS` runs.
pub fn tests(folder: &Path, arguments: &[String], places: &Places) -> anyhow::Result<Outcome> {
    // To check is cheaper than to build, and finds all.
    let package = if places.keys().all(|file| file.starts_with(CORE)) { "kontiki-core" } else { "kontiki" };
    if !places.is_empty()
        && let refused @ Outcome::Refused(_) =
            run(cargo(folder).args(["check", "--lib", "-p", package]), places)?
    {
        return Ok(refused);
    }
    run(cargo(folder).args(["test", "--no-run"]).args(arguments), places)
}

/// Builds the simulator, apart from the tests: with madsim nearly every crate is another.
pub fn simulator(folder: &Path, places: &Places) -> anyhow::Result<Outcome> {
    let target = PathBuf::from(std::env::var("CARGO_TARGET_DIR")? + "-sim");
    let mut build = cargo(folder);
    build.args(["build", "--profile", "sim", "-p", "sim"]);
    build.args(
        ["kontiki", "kontiki-core", "judge", "sim"]
            .map(|own| format!("--config=profile.sim.package.{own}.debug=false")),
    );
    Ok(match run(build.env("CARGO_TARGET_DIR", &target).env("RUSTFLAGS", "--cfg madsim"), places)? {
        Outcome::Built(_) => Outcome::Built(vec![Binary {
            name: "sim".into(),
            path: target.join("sim/sim"),
            folder: folder.to_owned(),
        }]),
        refused @ Outcome::Refused(_) => refused,
    })
}

fn cargo(folder: &Path) -> Command {
    let mut cargo = Command::new("cargo");
    cargo.current_dir(folder).env("PLANTER_FOLDER", folder).stderr(Stdio::null());
    cargo
}

/// Runs a command of cargo, and finds the test binaries or the refused mutants in its messages.
fn run(cargo: &mut Command, places: &Places) -> anyhow::Result<Outcome> {
    let output = cargo.arg("--message-format=json").output().context("cargo can't be run")?;
    let (mut binaries, mut refused, mut strange) = (Vec::new(), BTreeSet::new(), Vec::new());
    for line in output.stdout.split(|byte| *byte == b'\n').filter(|line| line.starts_with(b"{")) {
        let line: Value = serde_json::from_slice(line)?;
        if let (Some(path), Some(true)) = (line["executable"].as_str(), line["profile"]["test"].as_bool()) {
            let name = line["target"]["name"].as_str().unwrap_or_default().to_owned();
            let manifest = Path::new(line["manifest_path"].as_str().unwrap_or_default());
            binaries.push(Binary { name, path: path.into(), folder: manifest.with_file_name("") });
        }
        let message = &line["message"];
        if line["reason"] != "compiler-message" || message["level"] != "error" {
            continue;
        }
        let constant = message["code"]["code"] == NOT_CONSTANT;
        match culprit(message, places) {
            Some(n) => drop(refused.insert((n, constant))),
            None => strange.push(message["rendered"].as_str().unwrap_or_default().to_owned()),
        }
    }
    if !refused.is_empty() {
        return Ok(Outcome::Refused(refused));
    }
    if !output.status.success() {
        bail!("the crate does not compile:\n{}", strange.join("\n"));
    }
    Ok(Outcome::Built(binaries))
}

/// The mutant that an error is about: the smallest that holds one of the places it names, the first ones before others.
fn culprit(message: &Value, places: &Places) -> Option<usize> {
    let mut spans = Vec::new();
    let notes = message["children"].as_array().into_iter().flatten();
    for message in std::iter::once(message).chain(notes) {
        let own = message["spans"].as_array().into_iter().flatten();
        let (primary, others): (Vec<_>, Vec<_>) = own.partition(|span| span["is_primary"] == true);
        spans.extend(primary);
        spans.extend(others);
    }
    spans.into_iter().find_map(|span| {
        let of_file = places.get(span["file_name"].as_str()?)?;
        let begin = usize::try_from(span["byte_start"].as_u64()?).ok()?;
        let end = usize::try_from(span["byte_end"].as_u64()?).ok()?;
        let holds = |place: &&(usize, Range<usize>)| place.1.start <= begin && end <= place.1.end;
        of_file.iter().filter(holds).min_by_key(|place| place.1.len()).map(|place| place.0)
    })
}
