//! The commands that keep up existing folders: `cert renew` and `cert rotate-ca`.

use std::{fmt::Write as _, path::Path};

use time::Duration;

use super::{
    authority::Side,
    certificate,
    directory::{Directory, Holder},
    files, lifetime,
};
use crate::cli::{
    emit,
    fail::{Failure, Outcome},
    gnu_flags::Flags,
};

/// A CA that expires within this time gets a warning.
const CA_WARNING: Duration = Duration::days(365);

const NO_RESTART: &str = "Kontiki loads them without a restart.";

/// Runs `cert renew`.
pub fn renew(flags: &Flags, path: &Path) -> Outcome {
    let lifetime = if flags.is_given("days") { Some(lifetime(flags)?) } else { None };
    let directory = Directory::open(path)?;
    let mut holders = directory.holders()?;
    for name in &flags.args {
        if !holders.iter().any(|holder| holder.name == *name) {
            return Err(Failure::args(format!("{} has no member or client {name:?}", path.display())));
        }
    }
    if !flags.args.is_empty() {
        holders.retain(|holder| flags.args.contains(&holder.name));
    }

    let mut text = String::new();
    for holder in &holders {
        // After an interrupted `rotate-ca issue`, the new CA must not certify a key that it was to replace.
        if !directory.is_current(holder)? {
            directory.replace_key(holder)?;
            let _ = writeln!(text, "{}", holder.key_path().display());
        }
        directory.renew(holder, lifetime)?;
        text += &describe(holder)?;
    }
    directory.write_variables()?;
    warn_of_expiring_cas(&directory)?;
    emit(format!("{text}Each machine needs its renewed files. {NO_RESTART}\n").into())
}

/// Runs `cert rotate-ca`. Each step first records itself in the folder `ca`, and then updates all folders, so a second
/// run completes an interrupted one.
pub fn rotate_ca(flags: &Flags, path: &Path) -> Outcome {
    let side = match flags.args[0].as_str() {
        "peer" => Side::Peer,
        "client" => Side::Client,
        other => return Err(Failure::args(format!("the CAs are peer and client, not {other:?}"))),
    };
    let directory = Directory::open(path)?;
    let authority = directory.authority(side);
    let mut holders = directory.holders()?;
    holders.retain(|holder| holder.side() == side);

    let mut text = String::new();
    let next_step = match flags.args[1].as_str() {
        "trust" => {
            authority.add_next()?;
            text += &write_ca_files(&directory, &holders)?;
            Some("issue")
        }
        "issue" => {
            authority.promote_next()?;
            // The first step may have been interrupted.
            write_ca_files(&directory, &holders)?;
            for holder in &holders {
                // Whoever has got the old CA's key has probably got the keys beside it, too.
                if !directory.is_current(holder)? {
                    directory.replace_key(holder)?;
                }
                let _ = writeln!(text, "{}", holder.key_path().display());
                text += &describe(holder)?;
            }
            Some("retire")
        }
        "retire" => {
            let mut is_unused = true;
            for holder in &holders {
                is_unused &= directory.is_current(holder)?;
            }
            authority.retire_previous(is_unused)?;
            text += &write_ca_files(&directory, &holders)?;
            None
        }
        other => return Err(Failure::args(format!("the steps are trust, issue and retire, not {other:?}"))),
    };

    let _ = writeln!(text, "Each machine needs its files from this list. {NO_RESTART}");
    if side == Side::Client {
        text += "Most clients load theirs only when they start.\n";
    }
    let _ = match next_step {
        Some(step) => {
            writeln!(text, "Once all use them, the next step is: kontiki cert rotate-ca {side} {step}")
        }
        None => writeln!(text, "That completes the rotation."),
    };
    emit(text.into())
}

/// Writes the CA file of each of `holders`, and returns a line for each.
fn write_ca_files(directory: &Directory, holders: &[Holder]) -> Result<String, Failure> {
    let mut lines = String::new();
    for holder in holders {
        let path = directory.write_ca_file(holder)?;
        let _ = writeln!(lines, "{}", path.display());
    }
    Ok(lines)
}

fn describe(holder: &Holder) -> Result<String, Failure> {
    let path = holder.certificate_path();
    let last_day = files::read_certificate(&path)?.not_after.date();
    Ok(format!("{}, valid until {last_day}\n", path.display()))
}

pub fn warn_of_expiring_cas(directory: &Directory) -> Outcome {
    for side in [Side::Peer, Side::Client] {
        let not_after = directory.authority(side).issuer()?.not_after;
        if not_after - certificate::now() < CA_WARNING {
            diag!(
                "Warning: the {side} CA expires on {}, and no certificate outlives it. Replace it with kontiki cert \
                 rotate-ca.",
                not_after.date()
            );
        }
    }
    Ok(())
}
