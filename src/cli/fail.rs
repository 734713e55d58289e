//! How a command ends: etcdctl's exit codes, and the sentence that goes with them.

use std::io;

use crate::{error::Advice, go};

/// etcdctl's exit codes that these commands use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// All went well.
    Success = 0,
    /// The server refused, or an endpoint is unhealthy.
    Error = 1,
    /// No connection, or authentication failed.
    BadConnection = 2,
    /// What came on standard input makes no sense.
    BadInput = 3,
    /// The feature or output format does not exist here.
    BadFeature = 4,
    /// The server ended a stream that should have gone on.
    Interrupted = 5,
    /// A local file or pipe failed.
    Io = 6,
    /// Arguments or flags are wrong.
    BadArgs = 128,
    /// Standard output was closed by its reader; what a shell shows for SIGPIPE.
    BrokenPipe = 141,
}

/// Why a command failed. Without a text, what there was to say has been printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The process's exit code.
    pub exit: Exit,
    /// Printed on standard error after `Error: `.
    pub text: Option<String>,
    /// The exit code of a program that was run, which takes the place of `exit`.
    pub program: Option<i32>,
    /// Whether the cause is corrupt data. The text has no advice then.
    pub is_corrupt: bool,
}

impl Failure {
    /// A failure with its sentence.
    pub fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: Some(text.into()), program: None, is_corrupt: false }
    }

    /// A failure with exit code 1.
    pub fn error(text: impl Into<String>) -> Self {
        Self::new(Exit::Error, text)
    }

    /// Wrong arguments: exit code 128.
    pub fn args(text: impl Into<String>) -> Self {
        Self::new(Exit::BadArgs, text)
    }

    /// A failure whose sentence is already on standard error.
    pub fn silent(exit: Exit) -> Self {
        Self { exit, text: None, program: None, is_corrupt: false }
    }

    /// Adds `advice` if the cause is corrupt data.
    pub fn advised(self, advice: Advice) -> Self {
        Self { text: self.text.map(|text| if self.is_corrupt { advice.after(&text) } else { text }), ..self }
    }

    /// A program that was run ended with `code`.
    pub fn of_program(code: i32, text: String) -> Self {
        Self { program: Some(code), ..Self::new(Exit::Error, text) }
    }
}

/// What commands return.
pub type Outcome = Result<(), Failure>;

/// Why a program could not be started, as Go writes it.
pub fn exec_text(program: &str, error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound && !program.contains('/') {
        return format!("exec: {}: executable file not found in $PATH", go::quote(program.as_bytes()));
    }
    format!("fork/exec {program}: {}", go::io_text(error))
}

/// Runs a command on a runtime of its own.
pub fn block_on<T>(command: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .map_err(|error| Failure::new(Exit::Io, error.to_string()))?;
    let outcome = runtime.block_on(command);
    // A read of standard input can't be cancelled, so do not wait for it.
    runtime.shutdown_background();
    outcome
}

/// What the process ends with; says why, if that has not been said.
pub fn code(outcome: Outcome) -> i32 {
    match outcome {
        Ok(()) => Exit::Success as i32,
        Err(failure) => {
            if let Some(text) = failure.text {
                tell!("Error: {text}");
            }
            failure.program.unwrap_or(failure.exit as i32)
        }
    }
}
