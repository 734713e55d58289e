//! Runs external programs for tests. [`Program`] builds a command line and runs it to completion or in the background.
//! [`Process`] is a background process whose output a test can read and wait for.

use std::{
    env,
    ffi::{OsStr, OsString},
    fs::{self, File},
    io::{Seek as _, Write as _},
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::{Mutex, MutexGuard, PoisonError},
};

pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use tempfile::TempDir;

use crate::wait::{block_on, poll, within};

/// Returns the path of the `kontiki` binary under test: `KONTIKI_BIN` if it is set, otherwise the binary of this build.
pub fn kontiki() -> PathBuf {
    let named = env::var_os("KONTIKI_BIN").or_else(|| env::var_os("CARGO_BIN_EXE_kontiki"));
    named.map(PathBuf::from).unwrap_or_else(|| {
        let test = env::current_exe().expect("find the test executable");
        let mut beside = test.ancestors().skip(1).map(|folder| folder.join("kontiki"));
        beside.find(|path| path.is_file()).expect("kontiki is not built, and KONTIKI_BIN is not set")
    })
}

/// Returns the path of the etcd program `name` (`etcd`, `etcdctl`, `etcdutl` or `etcd-3.5.1`), in the same directory as
/// `ETCD_BIN`. Panics if it is missing.
pub fn etcd(name: &str) -> PathBuf {
    let path = PathBuf::from(env::var_os("ETCD_BIN").expect("ETCD_BIN is not set")).with_file_name(name);
    assert!(path.exists(), "{} is missing", path.display());
    path
}

/// Returns a `kontiki ctl` command line with `--endpoints` set to `endpoints`.
pub fn ctl(endpoints: &str) -> Program {
    Program::kontiki().arg("ctl").arg(format!("--endpoints={endpoints}"))
}

/// Returns a `kontiki utl` command line with the given arguments.
pub fn utl(args: impl IntoIterator<Item: AsRef<OsStr>>) -> Program {
    Program::kontiki().arg("utl").args(args)
}

/// Sends `signal` to the process `pid`, a child or grandchild of the test. Errors are ignored, because it may already
/// have exited.
pub fn send_signal(pid: u32, signal: Signal) {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).expect("invalid process id");
    let _ = kill_process(pid, signal);
}

/// A builder for a command line that a test runs. The program inherits only `PATH` from the test's environment.
#[derive(Clone, Debug)]
#[must_use]
pub struct Program {
    prefix: Vec<OsString>,
    pub(crate) binary: PathBuf,
    pub(crate) args: Vec<OsString>,
    env: Vec<(OsString, OsString)>,
    current_dir: Option<PathBuf>,
    stdin: Option<Vec<u8>>,
}

impl Program {
    /// Creates a command line that runs `binary` without arguments.
    pub fn new(binary: impl AsRef<Path>) -> Self {
        let env = env::var_os("PATH").map(|path| ("PATH".into(), path)).into_iter().collect();
        let binary = binary.as_ref().into();
        Self { prefix: Vec::new(), binary, args: Vec::new(), env, current_dir: None, stdin: None }
    }

    /// Creates a command line that runs the `kontiki` binary under test.
    pub fn kontiki() -> Self {
        Self::new(kontiki())
    }

    /// Appends an argument.
    pub fn arg(self, arg: impl AsRef<OsStr>) -> Self {
        self.args([arg])
    }

    /// Appends arguments.
    pub fn args(mut self, args: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.args.extend(args.into_iter().map(|arg| arg.as_ref().into()));
        self
    }

    /// Splits `line` at white space, and appends the words as arguments.
    pub fn line(self, line: &str) -> Self {
        self.args(line.split_whitespace())
    }

    /// Sets an environment variable.
    pub fn env(mut self, name: impl AsRef<OsStr>, value: impl AsRef<OsStr>) -> Self {
        self.env.push((name.as_ref().into(), value.as_ref().into()));
        self
    }

    /// Runs the program through a wrapper command, such as `ip netns exec NAME`.
    pub fn prefix(mut self, words: impl IntoIterator<Item: AsRef<OsStr>>) -> Self {
        self.prefix.extend(words.into_iter().map(|word| word.as_ref().into()));
        self
    }

    /// Sets the working directory.
    pub fn current_dir(mut self, dir: impl AsRef<Path>) -> Self {
        self.current_dir = Some(dir.as_ref().into());
        self
    }

    /// Sets the program's standard input, which is empty by default.
    pub fn stdin(mut self, bytes: impl Into<Vec<u8>>) -> Self {
        self.stdin = Some(bytes.into());
        self
    }

    /// Converts this command line to a [`Command`], for a test that needs pipes.
    pub fn command(&self) -> Command {
        let mut words = self.prefix.iter().map(OsString::as_os_str).chain([self.binary.as_os_str()]);
        let mut command = Command::new(words.next().expect("the binary is a word"));
        command.args(words).args(&self.args).env_clear().envs(self.env.iter().cloned()).stdin(Stdio::null());
        if let Some(dir) = &self.current_dir {
            command.current_dir(dir);
        }
        if let Some(bytes) = &self.stdin {
            let mut file = tempfile::tempfile().expect("create a file");
            file.write_all(bytes).and_then(|()| file.rewind()).expect("write the standard input");
            command.stdin(file);
        }
        command
    }

    /// Starts the program in the background.
    pub fn spawn(&self) -> Process {
        Process::spawn(self.command())
    }

    /// Runs the program to completion, and returns its exit code and output. Panics if it can't be started, or if it
    /// times out.
    pub async fn run(&self) -> Output {
        let what = format!("{} {:?}", self.binary.display(), self.args);
        let mut command = tokio::process::Command::from(self.command());
        let output = within(&what, command.kill_on_drop(true).output()).await;
        output.unwrap_or_else(|error| panic!("{what}: {error}")).into()
    }

    /// Runs the program to completion, and returns its standard output. Panics unless it exits with code 0.
    pub async fn succeed(&self) -> String {
        let output = self.run().await;
        assert_eq!(output.code, Some(0), "{} {:?}: {output:?}", self.binary.display(), self.args);
        output.out
    }

    /// The blocking form of [`Self::run`], for synchronous tests: runs the program to completion, and returns its exit
    /// code and output.
    pub fn run_blocking(&self) -> Output {
        block_on(self.run())
    }

    /// The blocking form of [`Self::succeed`], for synchronous tests: returns the program's standard output, and panics
    /// if it fails.
    pub fn succeed_blocking(&self) -> String {
        block_on(self.succeed())
    }
}

/// The exit code and output of a program that has finished.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Output {
    /// The exit code, or `None` if a signal killed the program.
    pub code: Option<i32>,
    /// Standard output.
    pub out: String,
    /// Standard error.
    pub err: String,
}

impl Output {
    /// Returns `Ok` with the standard output if the program exited with code 0, and otherwise `Err` with the standard
    /// error.
    pub fn result(self) -> Result<String, String> {
        if self.code == Some(0) { Ok(self.out) } else { Err(self.err) }
    }

    /// Returns the standard output on success or the standard error on failure, trimmed and with line breaks replaced
    /// by spaces.
    pub fn one_line(self) -> Result<String, String> {
        let join = |text: String| text.trim().replace('\n', " ");
        self.result().map(join).map_err(join)
    }
}

impl From<std::process::Output> for Output {
    fn from(output: std::process::Output) -> Self {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self { code: output.status.code(), out: text(&output.stdout), err: text(&output.stderr) }
    }
}

/// A background process whose standard output and error are captured in files. Dropping it kills the process.
#[derive(Debug)]
pub struct Process {
    child: Mutex<Child>,
    output: TempDir,
}

impl Process {
    /// Starts `command` in the background and captures its output. Most tests use [`Program::spawn`] instead.
    pub fn spawn(mut command: Command) -> Self {
        let output = tempfile::tempdir().expect("create a directory");
        let file = |name| File::create(output.path().join(name)).expect("create a file");
        let child = command.stdout(file("stdout")).stderr(file("stderr")).spawn();
        Self { child: Mutex::new(child.unwrap_or_else(|error| panic!("{command:?}: {error}"))), output }
    }

    fn child(&self) -> MutexGuard<'_, Child> {
        self.child.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the contents of the capture file `name` (`stdout` or `stderr`). While the process runs, an incomplete
    /// last line is left out.
    fn read(&self, name: &str) -> String {
        let running = self.status().is_none();
        let mut bytes = fs::read(self.output.path().join(name)).expect("read the output");
        if running {
            bytes.truncate(bytes.iter().rposition(|byte| *byte == b'\n').map_or(0, |at| at + 1));
        }
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Returns the process id.
    pub fn pid(&self) -> u32 {
        self.child().id()
    }

    /// Returns the lines that the process has written to standard error so far.
    pub fn log(&self) -> String {
        self.read("stderr")
    }

    /// Returns the lines that the process has written to standard output so far.
    pub fn stdout(&self) -> String {
        self.read("stdout")
    }

    /// Waits until the process has logged a line that contains `text`, and returns the first such line. Panics if the
    /// process exits without one.
    pub async fn logged(&self, text: &str) -> String {
        self.logged_all(&[text]).await
    }

    /// Waits until the process has logged a line that contains all of `parts`, and returns the first such line. Panics
    /// if the process exits without one.
    pub async fn logged_all(&self, parts: &[&str]) -> String {
        let found = self.try_logged(parts).await;
        found.unwrap_or_else(|log| panic!("exited ({:?}) without logging {parts:?}:\n{log}", self.status()))
    }

    /// Waits until the process has logged a line that contains all of `parts`, and returns that line. If the process
    /// exits without one, returns its whole log as the error.
    pub async fn try_logged(&self, parts: &[&str]) -> Result<String, String> {
        poll(&format!("no line has {parts:?}"), || {
            let exited = self.status().is_some();
            let log = self.log();
            match log.lines().find(|line| parts.iter().all(|part| line.contains(part))) {
                Some(line) => Ok(Ok(line.to_owned())),
                None if exited => Ok(Err(log)),
                None => Err(log),
            }
        })
        .await
    }

    /// Returns the process's exit status, or `None` while it is running.
    pub fn status(&self) -> Option<ExitStatus> {
        self.child().try_wait().expect("wait for a child")
    }

    /// Waits until the process exits, and returns its exit status.
    pub async fn exited(&self) -> ExitStatus {
        poll("the process does not exit", || self.status().ok_or_else(|| self.log())).await
    }

    /// Sends `signal` to the process, unless it has already exited.
    pub fn signal(&self, signal: Signal) {
        let mut child = self.child();
        if let Ok(None) = child.try_wait() {
            send_signal(child.id(), signal);
        }
    }

    /// Sends SIGTERM to the process, and waits until it exits.
    pub async fn stop(&self) -> ExitStatus {
        self.signal(Signal::TERM);
        self.exited().await
    }

    /// Kills the process with SIGKILL, and waits until it has exited and released its ports and files.
    pub fn kill(&self) {
        let mut child = self.child();
        let _ = child.kill();
        let _ = child.wait();
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
}
