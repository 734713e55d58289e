//! Builds the warnings and hints which tell the operator that a configuration file overrides all flags and environment
//! variables, as it does in etcd.
//!
//! Messages elsewhere name options as flags, because that code does not know whether a file is in use. So the log and
//! `--check-takeover` add a [`hint`] to each warning and error that names a flag.

use std::collections::BTreeMap;

use super::{SECTIONS, config_file, variable};
use crate::server::settings::Config;

/// The flags that Kontiki's systemd units set for every member, even one with a configuration file. Overriding them
/// causes no warning.
const SET_BY_UNITS: [&str; 2] = ["name", "data-dir"];

/// Returns the names of the server's flags that have an effect.
fn flag_names() -> impl Iterator<Item = &'static str> {
    SECTIONS.iter().flat_map(|(_, flags)| *flags).map(|flag| flag.name)
}

/// An option that is ignored because there is a configuration file.
pub(super) struct IgnoredOption {
    /// The name of the option's flag.
    #[cfg_attr(fuzzing, allow(dead_code, reason = "only --check-takeover reads it"))]
    pub name: &'static str,
    pub warning: String,
}

/// Returns the options given in `flags` or `env` that are ignored because there is a configuration file.
pub(super) fn options(flags: &Config, env: &BTreeMap<String, String>) -> Vec<IgnoredOption> {
    let mut ignored = Vec::new();
    for name in flag_names().filter(|name| !SET_BY_UNITS.contains(name)) {
        let variable = variable(name);
        let given = if flags.given.contains(name) {
            format!("--{name}")
        } else if env.get(&variable).is_some_and(|value| !value.is_empty()) {
            format!("{variable} (--{name})")
        } else {
            continue;
        };
        let warning = format!("{given} is ignored, because there is a configuration file");
        ignored.push(IgnoredOption { name, warning });
    }
    ignored
}

/// Returns a hint that names the keys to set in the configuration `file` in place of the server flags that `message`
/// mentions. Returns `None` if `message` mentions no server flag.
pub(in crate::cli) fn hint(file: &str, message: &str) -> Option<String> {
    // Skip text in backquotes: flags there belong to a quoted command.
    let message: String = message.split('`').step_by(2).collect();
    let words = message.split(|c: char| !c.is_ascii_alphanumeric() && c != '-');
    let named: Vec<&str> = words.filter_map(|word| word.strip_prefix("--")).collect();

    let mut keys = Vec::new();
    for name in flag_names().filter(|name| named.contains(name)) {
        keys.push(match name {
            "force-new-cluster" => format!("{name} (for one start only)"),
            _ => config_file::key_of(name),
        });
    }
    if keys.is_empty() {
        return None;
    }
    let keys = keys.join(", ");
    Some(format!("this server ignores flags: set its options in the configuration file {file}, as {keys}"))
}
