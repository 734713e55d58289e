//! Manages the scratch copy of the git checkout in which `sim zoo` applies bug patches. It builds the simulator from
//! that copy and runs seeds with it, so the checkout's own sources stay unchanged.
#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "files and programs of the checkout")]

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    io::Write,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::Instant,
};

use anyhow::{Context, bail, ensure};
use serde::Deserialize;

use super::{Patch, weave};
use crate::run::watchdog;

/// The maximum number of characters of a failed build's or run's standard error that an error message includes.
const STDERR_CHARS_MAX: usize = 1_500;

/// A scratch copy of the git checkout, in which bug patches are applied and built.
#[derive(Debug)]
pub struct Scratch {
    checkout: PathBuf,
    /// The directory that contains the copied sources in `tree`, and cargo's build output in `target`.
    root: PathBuf,
}

/// The result of running seeds on one build of the simulator: the effort spent, and the first failing seed, if any.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Catch {
    /// The number of seeds that were run.
    pub runs: u64,
    /// The CPU seconds that the runs and their oracles took.
    pub cpu_seconds: f64,
    /// The lowest seed that failed and the names of the rules that it violated, or `None` if all seeds passed.
    pub failed: Option<(u64, Vec<String>)>,
}

/// The fields of the output of `sim run --json` that the zoo needs.
#[derive(Deserialize)]
struct RunSummary {
    runs: u64,
    cpu_seconds: Cpu,
    failed: Vec<Failed>,
}

#[derive(Deserialize)]
struct Cpu {
    runs: f64,
    oracles: f64,
}

#[derive(Deserialize)]
struct Failed {
    seed: u64,
    rules: Vec<String>,
}

impl Scratch {
    /// Creates or updates a scratch copy under `root` of the git checkout that contains the current directory.
    ///
    /// # Errors
    /// If the current directory is not in a checkout, `root` is inside the checkout, or copying fails.
    pub fn new(root: PathBuf) -> anyhow::Result<Self> {
        let top = Command::new("git").args(["rev-parse", "--show-toplevel"]).output().context("run git")?;
        ensure!(top.status.success(), "not in a checkout: {}", String::from_utf8_lossy(&top.stderr).trim());
        let checkout = PathBuf::from(String::from_utf8(top.stdout)?.trim());
        ensure!(!root.starts_with(&checkout), "{} is inside of the checkout", root.display());
        let scratch = Self { checkout, root };
        fs::create_dir_all(scratch.tree())?;
        scratch.restore()?;
        Ok(scratch)
    }

    fn tree(&self) -> PathBuf {
        self.root.join("tree")
    }

    /// Reads the patches in the checkout's `sim/zoo`, sorted by name. Each name comes with the parsed patch, or with
    /// its parse error.
    ///
    /// # Errors
    /// If the directory or one of its patch files can't be read.
    pub fn patches(&self) -> anyhow::Result<Vec<(String, Result<Patch, String>)>> {
        let zoo = self.checkout.join("sim/zoo");
        let mut found = Vec::new();
        for entry in fs::read_dir(&zoo).with_context(|| format!("list {}", zoo.display()))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "patch") {
                let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
                found.push((name, Patch::parse(&fs::read_to_string(&path)?)));
            }
        }
        found.sort_by(|a, b| a.0.cmp(&b.0));
        Ok(found)
    }

    /// Returns the path of `sim/zoo/SCORE.md` in the checkout.
    pub fn score_file(&self) -> PathBuf {
        self.checkout.join("sim/zoo/SCORE.md")
    }

    /// Resets the scratch copy to the checkout's tracked files, which undoes any patch. Unchanged files are not
    /// rewritten, so that cargo rebuilds as little as possible.
    ///
    /// # Errors
    /// If a file can't be read or written.
    pub fn restore(&self) -> anyhow::Result<()> {
        let listed = Command::new("git").args(["ls-files", "-z"]).current_dir(&self.checkout).output()?;
        ensure!(listed.status.success(), "git ls-files failed");
        let names: BTreeSet<PathBuf> = String::from_utf8(listed.stdout)?
            .split('\0')
            .filter(|name| !name.is_empty())
            .map(PathBuf::from)
            .collect();
        for name in &names {
            let from = self.checkout.join(name);
            let to = self.tree().join(name);
            let Ok(wanted) = fs::read(&from) else { continue };
            if fs::read(&to).is_ok_and(|there| there == wanted) {
                continue;
            }
            fs::create_dir_all(to.parent().unwrap_or(&to))?;
            fs::write(&to, wanted).with_context(|| format!("write {}", to.display()))?;
        }
        self.remove_others(&self.tree(), &names)
    }

    /// Recursively deletes the files in `folder` of the scratch copy that are not among the tracked files `names`,
    /// since a patch may have created them.
    fn remove_others(&self, folder: &Path, names: &BTreeSet<PathBuf>) -> anyhow::Result<()> {
        for entry in fs::read_dir(folder)? {
            let path = entry?.path();
            if path.is_dir() {
                self.remove_others(&path, names)?;
            } else if !names.contains(path.strip_prefix(self.tree())?) {
                fs::remove_file(&path)?;
            }
        }
        Ok(())
    }

    /// Applies a bug patch to the scratch copy with `git apply`.
    ///
    /// # Errors
    /// If the patch does not apply.
    pub fn plant(&self, patch: &Patch) -> anyhow::Result<()> {
        let mut git = Command::new("git")
            .args(["apply", "-"])
            .current_dir(self.tree())
            // The copy is not a git repository, and git must not use one in a parent directory.
            .env("GIT_CEILING_DIRECTORIES", &self.root)
            .stdin(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .context("run git")?;
        git.stdin.take().context("git's input")?.write_all(patch.text.as_bytes())?;
        let done = git.wait_with_output()?;
        ensure!(
            done.status.success(),
            "the patch does not apply: {}",
            String::from_utf8_lossy(&done.stderr).trim()
        );
        Ok(())
    }

    /// Builds the simulator from the scratch copy in its current state, and returns the path of the executable.
    ///
    /// # Errors
    /// If cargo can't be run, or the build fails.
    pub fn build(&self) -> anyhow::Result<PathBuf> {
        let target = self.root.join("target");
        let built = Command::new("cargo")
            .args(["build", "--quiet", "--locked", "--profile", "sim", "-p", "sim"])
            .current_dir(self.tree())
            .env("CARGO_TARGET_DIR", &target)
            .env("RUSTFLAGS", "--cfg madsim")
            .args(
                ["kontiki", "kontiki-core", "judge", "sim"]
                    .map(|own| format!("--config=profile.sim.package.{own}.debug=false")),
            )
            .output()
            .context("run cargo")?;
        if !built.status.success() {
            let stderr = String::from_utf8_lossy(&built.stderr);
            let from = stderr.find("error").unwrap_or(0);
            let errors: String = stderr[from..].chars().take(STDERR_CHARS_MAX).collect();
            bail!("it does not compile: {errors}");
        }
        Ok(target.join("sim/sim"))
    }

    /// Builds the simulator from the scratch copy, which should have no active bug, for the control run. Returns the
    /// path of a copy of the executable that later builds don't overwrite.
    ///
    /// # Errors
    /// If the build fails, or the executable can't be copied.
    pub fn build_control(&self) -> anyhow::Result<PathBuf> {
        let control = self.root.join("control");
        fs::copy(self.build()?, &control).context("keep the program without a patch")?;
        Ok(control)
    }

    /// Builds one simulator that contains all `patches` that can share a build, each disabled by default. Returns the
    /// executable's path and, by patch id, the path of a script that runs it with that bug enabled.
    pub(crate) fn build_woven(
        &self,
        patches: &[&Patch],
    ) -> anyhow::Result<(PathBuf, BTreeMap<String, PathBuf>)> {
        let mut versions: BTreeMap<&str, BTreeMap<usize, String>> = BTreeMap::new();
        let mut scripts = BTreeMap::new();
        for (number, patch) in patches.iter().enumerate() {
            let patched = self.plant_and_read(patch);
            self.restore()?;
            // If a patch does not apply, the error is reported later, when it is built on its own.
            let Ok(patched) = patched else { continue };
            if patched.iter().all(|(file, text)| weave::fits(&self.original_text(file), text)) {
                for (file, text) in patched {
                    versions.entry(file).or_default().insert(number, text);
                }
                scripts.insert(patch.id.clone(), self.write_script(number)?);
            }
        }

        for (file, patched) in &versions {
            fs::write(self.tree().join(file), weave::weave(&self.original_text(file), patched))?;
        }
        for crate_root in ["src/lib.rs", "src/core/src/lib.rs"] {
            let file = self.tree().join(crate_root);
            fs::write(&file, fs::read_to_string(&file)? + &weave::switch())?;
        }
        let control = self.build_control();
        self.restore()?;
        Ok((control?, scripts))
    }

    /// Applies `patch`, and returns the name and the new text of each file that it changes.
    fn plant_and_read<'a>(&self, patch: &'a Patch) -> anyhow::Result<Vec<(&'a str, String)>> {
        self.plant(patch)?;
        let mut files = Vec::new();
        for file in patch.text.lines().filter_map(|line| line.strip_prefix("+++ b/")) {
            files.push((file, fs::read_to_string(self.tree().join(file))?));
        }
        Ok(files)
    }

    /// Returns the text of `file` in the checkout, which is empty for a file that only a patch creates.
    fn original_text(&self, file: &str) -> String {
        fs::read_to_string(self.checkout.join(file)).unwrap_or_default()
    }

    fn write_script(&self, number: usize) -> anyhow::Result<PathBuf> {
        let script = self.root.join(format!("planted-{number}"));
        fs::write(
            &script,
            format!("#!/bin/sh\n{}={number} exec \"${{0%/*}}/control\" \"$@\"\n", weave::SWITCH),
        )?;
        fs::set_permissions(&script, fs::Permissions::from_mode(0o755))?;
        Ok(script)
    }

    /// Runs one seed with the simulator executable `program`, and returns whether it fails.
    ///
    /// # Errors
    /// If the simulator can't be run, or gives no result.
    pub fn fails(&self, program: &Path, seed: u64) -> anyhow::Result<bool> {
        Ok(self.run_json(program, seed, &["--seed", &seed.to_string()])?.failed.is_some())
    }

    /// Runs consecutive seeds with the simulator executable `program`, starting at `from`, until one fails or
    /// `cpu_seconds` are spent.
    ///
    /// # Errors
    /// If the simulator can't be run, or gives no result.
    pub fn run(&self, program: &Path, from: u64, cpu_seconds: u64, jobs: usize) -> anyhow::Result<Catch> {
        let seeds = format!("{from}..");
        let budget = cpu_seconds.to_string();
        let jobs = jobs.to_string();
        self.run_json(program, from, &["--seeds", &seeds, "--cpu-seconds", &budget, "--jobs", &jobs])
    }

    /// Executes `program run --json` with the further arguments `which`, and parses the result. `from` must be the
    /// first seed that those arguments select.
    fn run_json(&self, program: &Path, from: u64, which: &[&str]) -> anyhow::Result<Catch> {
        let began = Instant::now();
        let run = Command::new(program)
            .args(["run", "--json"])
            .args(which)
            .current_dir(&self.root)
            .output()
            .context("run the simulator")?;
        let stdout = String::from_utf8_lossy(&run.stdout);
        let stderr = String::from_utf8_lossy(&run.stderr);
        // If a task never yields, the process exits without printing a result.
        if let Some(seed) = watchdog::seed_in(&stderr) {
            let failed = Some((seed, vec!["a task never yields".into()]));
            return Ok(Catch { runs: seed - from + 1, cpu_seconds: began.elapsed().as_secs_f64(), failed });
        }

        let result: RunSummary = serde_json::from_str(&stdout).with_context(|| {
            format!(
                "it ended with {} and said: {}",
                run.status,
                stderr.chars().take(STDERR_CHARS_MAX).collect::<String>()
            )
        })?;
        let first_failed = result.failed.into_iter().min_by_key(|failed| failed.seed);
        Ok(Catch {
            runs: result.runs,
            cpu_seconds: result.cpu_seconds.runs + result.cpu_seconds.oracles,
            failed: first_failed.map(|failed| (failed.seed, failed.rules)),
        })
    }
}
