//! Builds the text of `kontiki --help` from the list of commands and the tables of server flags. The completion scripts
//! use the same descriptions.

use std::fmt::Write as _;

use super::{GATES_FLAG, OWN_FLAGS};
use crate::{
    cli::{
        flags::Flag,
        server_flags::{SECTIONS, Settings, ignored::IGNORED},
    },
    server::settings::Gates,
};

/// The line width, in characters, at which `--help` wraps its list of flags that have no effect.
const COLUMNS: usize = 100;

const COMMANDS: [(&str, &str); 13] = [
    ("[flags]", "Run a server. The flags and the ETCD_ variables are etcd's."),
    (
        "managed [flags]",
        "Run a server that bootstraps, joins and leaves the cluster of --initial-cluster by itself.",
    ),
    (
        "--check-takeover [flags]",
        "List the problems that would block --take-over-etcd with these flags. Read-only; etcd may be running.",
    ),
    ("init NAME=HOST...", "Write the certificates and configuration files of a new cluster with TLS."),
    ("cert COMMAND", "Issue and renew the certificates of such a cluster, and rotate its CAs."),
    ("ctl COMMAND", "Send requests to a cluster, as etcdctl does."),
    ("utl COMMAND", "Work on a data directory or a snapshot, as etcdutl does."),
    ("bench COMMAND", "Benchmark a cluster."),
    ("gateway start [flags]", "Run a TCP proxy in front of a cluster."),
    (
        "grpc-proxy start [flags]",
        "Run a gRPC proxy in front of a cluster, which caches reads and merges watches.",
    ),
    ("completion SHELL", "Print the completion script for bash, zsh, fish or powershell."),
    ("version | --version", "Print the versions."),
    (
        "help [COMMAND] | -h | --help",
        "List the flags. Those for sizes in bytes also take a unit, as in 8GiB or 1.5GB.",
    ),
];

/// Returns the "Usage" section of `kontiki --help`, which lists the commands.
pub(super) fn usage() -> String {
    let commands = COMMANDS.map(|(form, about)| format!("\n  kontiki {form}\n    {about}\n"));
    format!("Usage:\n{}", commands.concat())
}

/// Returns the one-line description of `command` from the usage text, or an empty string if there is none.
#[cfg(not(fuzzing))]
pub(crate) fn about(command: &str) -> &'static str {
    COMMANDS.into_iter().find(|(form, _)| form.starts_with(command)).map_or("", |(_, about)| about)
}

/// Returns the sections of `--help`, each as its title and its flags. Flags without an effect are not included.
pub(in crate::cli) fn sections() -> impl Iterator<Item = (&'static str, &'static [Flag<Settings>])> {
    [("Configuration", OWN_FLAGS)].into_iter().chain(SECTIONS.iter().copied())
}

/// Returns the flags part of `--help`: the effective flags by section with their defaults, followed by the names of the
/// flags that have no effect.
pub(super) fn flags() -> String {
    let mut text = String::new();
    for (title, flags) in sections() {
        let _ = writeln!(text, "{title}:\n");
        for flag in flags {
            let _ = writeln!(text, "  --{} '{}'\n    {}", flag.name, flag.default_text(), flag.help);
            if flag.name == GATES_FLAG {
                text.extend(Gates::help().iter().map(|gate| format!("      {gate}\n")));
            }
        }
        text.push('\n');
    }
    text + "Accepted for compatibility with etcd, without an effect:\n\n" + &ignored_names()
}

fn ignored_names() -> String {
    let mut lines: Vec<String> = Vec::new();
    for name in IGNORED.iter().map(|flag| format!(" --{}", flag.name)) {
        match lines.last_mut() {
            Some(line) if line.len() + name.len() <= COLUMNS => line.push_str(&name),
            Some(_) | None => lines.push(format!(" {name}")),
        }
    }
    lines.join("\n") + "\n"
}
