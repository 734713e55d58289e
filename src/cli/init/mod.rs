//! `kontiki init`, which writes the certificates and configuration files of a new cluster, and `kontiki cert`, which
//! issues, renews and rotates them later. Both work on one directory, and contact no member.
//!
//! Invariants:
//! - peers and clients have separate CAs, so no client's certificate opens a peer port;
//! - the CAs' keys are only in the folder `ca`;
//! - no key is ever overwritten or deleted;
//! - the files are plain PEM and etcd's YAML.

mod address;
mod authority;
mod certificate;
mod create;
mod directory;
mod files;
mod maintain;
mod texts;
pub(super) mod tree;

use std::path::Path;

use time::Duration;

use self::tree::{Action, PROGRAM};
use super::{
    emit,
    fail::{self, Failure, Outcome},
    gnu_flags::{Flags, Refused},
    tree::{report_usage_error, usage},
    words,
};

/// Runs a command line that begins with `init` or `cert`, and returns the exit code.
pub fn main(line: &[String]) -> i32 {
    fail::exit_code(run(line))
}

fn run(line: &[String]) -> Outcome {
    for word in line {
        words::utf8(word).map_err(Failure::args)?;
    }
    let found = PROGRAM.find(line).map_err(Failure::error)?;
    let flags = match Flags::parse(found.flags(), &found.line) {
        Ok(flags) => flags,
        Err(Refused::Help) => return emit(usage(&found).into()),
        Err(Refused::Text(text)) => return Err(report_usage_error(&found, text)),
    };
    let Some(action) = found.command().action else {
        return match flags.args.first() {
            None => emit(usage(&found).into()),
            Some(word) => Err(report_usage_error(&found, format!("unknown command {word:?}"))),
        };
    };
    if flags.text("dir").is_empty() {
        return Err(Failure::args("--dir is empty"));
    }
    let path = Path::new(flags.text("dir"));
    match (action, flags.args.len()) {
        (Action::Init, 1..) => create::init(&flags, path),
        (Action::Member, 1) => create::member(&flags, path),
        (Action::Client, 1) => create::client(&flags, path),
        (Action::Renew, _) => maintain::renew(&flags, path),
        (Action::RotateCa, 2) => maintain::rotate_ca(&flags, path),
        _ => Err(report_usage_error(&found, format!("{} takes {}", found.name(), found.command().form))),
    }
}

/// Returns the lifetime in `--days`.
fn lifetime(flags: &Flags) -> Result<Duration, Failure> {
    let days = flags.int("days");
    let days_max = certificate::CA_LIFETIME.whole_days();
    if !(1..=days_max).contains(&days) {
        return Err(Failure::args(format!("--days must be from 1 to {days_max}, the lifetime of a CA")));
    }
    Ok(Duration::days(days))
}
