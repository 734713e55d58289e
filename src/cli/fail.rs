//! The error type of the command-line tools: a message for standard error, and one of etcdctl's exit codes. Commands
//! return an `Outcome`, and `exit_code` turns it into the exit code of the process.

use std::io;

use crate::{error::Advice, go};

/// The exit codes of the command-line tools, which match those of etcdctl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// The command succeeded.
    Success = 0,
    /// A general error: for example, the server rejected the request, or an endpoint is unhealthy.
    Error = 1,
    /// The command could not connect, or authentication failed.
    BadConnection = 2,
    /// The input is invalid, such as malformed data on standard input.
    BadInput = 3,
    /// The requested feature or output format is not supported.
    BadFeature = 4,
    /// The command was interrupted, or the server closed a stream that should have stayed open, such as a watch.
    Interrupted = 5,
    /// An I/O error on a local file or pipe.
    Io = 6,
    /// The command's arguments or flags are invalid.
    BadArgs = 128,
    /// The reader of standard output closed the pipe. 141 is the code that a shell reports for `SIGPIPE`.
    BrokenPipe = 141,
}

/// The error of a command-line tool: an exit code and a message. If there is no message, the error has already been
/// printed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The process's exit code.
    pub exit: Exit,
    /// The message to print on standard error after `Error: `. `None` if the error has already been printed.
    pub text: Option<String>,
    /// The exit code of a child process that the command ran. If set, the tool exits with this code instead of `exit`.
    pub program: Option<i32>,
    /// Whether the failure was caused by corrupt data. If so, `text` has no recovery advice yet, and `with_advice` can
    /// append it.
    pub is_corrupt: bool,
}

impl Failure {
    /// Creates a failure with the given exit code and error message.
    pub fn new(exit: Exit, text: impl Into<String>) -> Self {
        Self { exit, text: Some(text.into()), program: None, is_corrupt: false }
    }

    /// Creates a failure with the message `text` and exit code 1.
    pub fn error(text: impl Into<String>) -> Self {
        Self::new(Exit::Error, text)
    }

    /// Creates a failure for invalid arguments, with exit code 128.
    pub fn args(text: impl Into<String>) -> Self {
        Self::new(Exit::BadArgs, text)
    }

    /// Creates a failure without a message, for an error that has already been printed.
    pub fn silent(exit: Exit) -> Self {
        Self { exit, text: None, program: None, is_corrupt: false }
    }

    /// Appends the recovery `advice` to the message if the failure was caused by corrupt data.
    pub fn with_advice(self, advice: Advice) -> Self {
        if !self.is_corrupt {
            return self;
        }
        Self { text: self.text.map(|text| advice.after(&text)), ..self }
    }

    /// Creates a failure for a child process that exited with `code`. The tool then exits with the same code.
    pub fn of_program(code: i32, text: String) -> Self {
        Self { program: Some(code), ..Self::new(Exit::Error, text) }
    }
}

/// The result of running a command of the command-line tools.
pub type Outcome = Result<(), Failure>;

/// Formats the error from starting the child process `program`, with the wording of Go's `os/exec`.
pub fn exec_text(program: &str, error: &io::Error) -> String {
    if error.kind() == io::ErrorKind::NotFound && !program.contains('/') {
        return format!("exec: {}: executable file not found in $PATH", go::quote(program.as_bytes()));
    }
    format!("fork/exec {program}: {}", go::io_text(error))
}

/// Runs the future `command` to completion on a new single-threaded Tokio runtime.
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

/// Returns the process exit code for a command's outcome, after printing the failure's message, if any, to standard
/// error.
pub fn exit_code(outcome: Outcome) -> i32 {
    match outcome {
        Ok(()) => Exit::Success as i32,
        Err(failure) => {
            if let Some(text) = failure.text {
                diag!("Error: {text}");
            }
            failure.program.unwrap_or(failure.exit as i32)
        }
    }
}
