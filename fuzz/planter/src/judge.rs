//! The tests' verdict. Each test is first run alone, to hear which mutants it comes by; then each mutant is shown to
//! the tests that come by it, until one fails. A seed of the simulator counts as a test.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    os::unix::process::CommandExt as _,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

use anyhow::ensure;

use crate::{Fate, compile::Binary};

/// How long a test may take without a mutant.
const TAKES_MAX: Duration = Duration::from_secs(60);

/// Tests of one kind.
pub struct Jury {
    folder: PathBuf,
    tests: Vec<Test>,
}

#[derive(Default)]
struct Test {
    name: String,
    program: PathBuf,
    working_folder: PathBuf,
    arguments: Vec<String>,
    takes: Duration,
    comes_by: BTreeSet<usize>,
    /// How many mutants it has caught in each file.
    caught: BTreeMap<String, usize>,
}

impl Test {
    fn new(binary: &Binary, name: &str, arguments: &[&str]) -> Self {
        let arguments = arguments.iter().chain([&name]).map(|word| (*word).to_owned()).collect();
        Self {
            name: format!("{} {name}", binary.name),
            program: binary.path.clone(),
            working_folder: binary.folder.clone(),
            arguments,
            ..Self::default()
        }
    }

    /// Returns None if it passes.
    fn run(&self, folder: &Path, alive: &str, limit: Duration) -> anyhow::Result<Option<Fate>> {
        fs::write(folder.join("alive"), alive)?;
        let temporary = std::env::temp_dir().join(format!("planter-{}", std::process::id()));
        fs::create_dir_all(&temporary)?;
        let mut child = Command::new(&self.program)
            .args(&self.arguments)
            .current_dir(&self.working_folder)
            .process_group(0)
            .env("TMPDIR", &temporary)
            // A failing input is not looked for any further, and not kept.
            .env("PROPTEST_MAX_SHRINK_ITERS", "0")
            .env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1")
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn()?;
        let begin = Instant::now();
        let fate = loop {
            match child.try_wait()? {
                Some(status) if status.success() => return Ok(None),
                Some(_) => break Fate::Caught(self.name.clone()),
                None if begin.elapsed() > limit => break Fate::TimedOut(self.name.clone()),
                None => std::thread::sleep(Duration::from_millis(2)),
            }
        };
        // The servers that it has started go with it, and so do their files.
        Command::new("bash").args(["-c", &format!("kill -KILL -- -{}", child.id())]).output()?;
        child.wait()?;
        let _ = fs::remove_dir_all(temporary);
        Ok(Some(fate))
    }
}

impl Jury {
    /// All tests in `binaries`.
    pub fn of_tests(folder: &Path, binaries: &[Binary]) -> anyhow::Result<Self> {
        let mut tests = Vec::new();
        for binary in binaries {
            let output = Command::new(&binary.path).args(["--list", "--format", "terse"]).output()?;
            ensure!(output.status.success(), "{} lists no tests", binary.path.display());
            let text = String::from_utf8(output.stdout)?;
            let names = text.lines().filter_map(|line| line.strip_suffix(": test"));
            tests.extend(names.map(|name| Test::new(binary, name, &["--test-threads=1", "--exact"])));
        }
        Self::hear(folder, tests)
    }

    /// The first `count` seeds of the simulator.
    pub fn of_seeds(folder: &Path, simulator: &Binary, count: u64) -> anyhow::Result<Self> {
        let seeds = (0..count).map(|seed| Test::new(simulator, &seed.to_string(), &["run", "--seed"]));
        Self::hear(folder, seeds.collect())
    }

    fn hear(folder: &Path, all: Vec<Test>) -> anyhow::Result<Self> {
        let seen = folder.join("seen");
        let mut tests = Vec::new();
        for mut test in all {
            let begin = Instant::now();
            fs::write(&seen, "")?;
            if test.run(folder, "record", TAKES_MAX)?.is_some() {
                eprintln!("{} judges nothing: it fails without a mutant, or is too slow", test.name);
                continue;
            }
            test.takes = begin.elapsed();
            test.comes_by = fs::read_to_string(&seen)?.lines().map(str::parse).collect::<Result<_, _>>()?;
            tests.push(test);
        }
        let takes: Duration = tests.iter().map(|test| test.takes).sum();
        eprintln!("{} tests, {:.1} s", tests.len(), takes.as_secs_f64());
        Ok(Self { folder: folder.to_owned(), tests })
    }

    /// Shows mutant `n` of `file` to the tests that come by it, and begins no other after `patience`. Those come first that
    /// have caught most in that file for the time they take.
    pub fn judge(&mut self, n: usize, file: &str, patience: Duration) -> anyhow::Result<Fate> {
        let mut tests: Vec<&mut Test> =
            self.tests.iter_mut().filter(|test| test.comes_by.contains(&n)).collect();
        tests.sort_by_key(|test| test.takes / (1 + 4 * test.caught.get(file).copied().unwrap_or(0)) as u32);
        let (begin, of, mut passed) = (Instant::now(), tests.len(), 0);
        for test in tests.into_iter().take_while(|_| begin.elapsed() < patience) {
            let limit = Duration::from_secs(5) + test.takes * 5;
            if let Some(fate) = test.run(&self.folder, &n.to_string(), limit)? {
                *test.caught.entry(file.to_owned()).or_default() += 1;
                return Ok(fate);
            }
            passed += 1;
        }
        Ok(Fate::Survives { passed, of })
    }
}
