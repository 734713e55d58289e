//! Prints the errors of the v2 commands in etcdctl's two formats. The key commands prefix the message with `Error:` and
//! have several exit codes. The member, user and role commands print only the message and exit with 1.

use std::fmt::Display;

use super::client::{Error, format_numbered_errors};
use crate::cli::fail::{Exit, Failure};

/// The exit code of a v2 key command whose request failed.
pub const SERVER_ERROR: Exit = Exit::BadFeature;
/// The exit code of `cluster-health` if a member is not healthy.
pub const NOT_HEALTHY: Exit = Exit::Interrupted;

/// Prints `text` to standard error without a prefix, and returns a failure with the exit code 1.
pub fn report_bare(text: impl Display) -> Failure {
    diag!("{text}");
    Failure::silent(Exit::Error)
}

/// Prints `text` to standard error after `Error:`, and returns a failure with the exit code `exit`.
pub fn report_labelled(exit: Exit, text: impl Display) -> Failure {
    diag!("Error:  {text}");
    Failure::silent(exit)
}

/// Prints a request's error after `Error:`, and returns a failure with the exit code `exit`. If all endpoints failed,
/// it repeats the error of each endpoint on its own line.
pub fn report_detailed(exit: Exit, error: &Error) -> Failure {
    let failure = report_labelled(exit, error);
    if let Error::Cluster(errors) = error {
        diag!("{}", format_numbered_errors("", errors));
    }
    failure
}

/// Prints the error of a v2 keys request, and returns a failure with the exit code [`SERVER_ERROR`].
pub fn report_keys_error(error: Error) -> Failure {
    report_detailed(SERVER_ERROR, &error)
}
