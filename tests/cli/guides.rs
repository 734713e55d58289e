//! Tests the guides in `docs/guides`: their commands run verbatim against the shipped binary, under each of its names,
//! and must print what the guides say.
//!
//! `tests/cli/scenarios.md` has the same format. If `ETCD_BIN` is the path of an etcd binary with etcdctl and etcdutl
//! beside it, some guides also run with those programs in place of Kontiki.
//!
//! Each guide runs in its own Linux namespaces, with a loopback network, an empty `/usr/local` and an empty `/var/lib`.
//! Its processes are killed when it ends. That needs root or user namespaces, `unshare` and `ip`, so these tests are
//! ignored by default: `cargo test --test cli guides:: -- --ignored`. In a guide:
//!
//! - A block marked `sh` is run. A following block marked `text` is its expected output, in which `…` matches any text.
//! - `<!-- after run.md#three-members -->` runs the commands of another guide's section first.
//! - `<!-- first` begins hidden commands that set up what the guide assumes to exist.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use support::process::{self, kontiki};

const GUIDES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides");
/// The path of the error reference, whose commands are run like a guide's. It is relative to `GUIDES`, as is
/// `SCENARIOS`.
const ERRORS: &str = "../reference/errors.md";
const SCENARIOS: &str = "../../tests/cli/scenarios.md";
/// The only guide that is not run, because it shows Rust code and no shell commands.
const EMBEDDING: &str = "embedding.md";

/// The line that is printed after each block of commands, to separate the blocks' outputs.
const MARK: &str = "=== next block";

/// The shell commands that set up a guide's namespaces: the loopback interface, and an empty `/usr/local` and
/// `/var/lib`.
const NAMESPACE_SETUP: &str =
    "ip link set lo up && mount -t tmpfs none /usr/local && mount -t tmpfs none /var/lib";

/// The shell commands that run before each guide. `-m` turns on job control, as in an interactive shell.
const PRELUDE: &str = r#"
set -euo pipefail -m
cd "$GUIDE"
unset ETCD_BIN
export PATH="$GUIDE/bin:/usr/local/bin:$PATH" ETCDCTL_COMMAND_TIMEOUT=60s ETCDCTL_DIAL_TIMEOUT=60s
"#;

fn guide(name: &str) -> String {
    let path = Path::new(GUIDES).join(name);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// One block of shell commands from a guide, with its expected output if the guide shows any.
#[derive(Debug, Default)]
struct Block {
    commands: String,
    prints: Option<String>,
}

/// Parses the command blocks of a guide, or only those of `section`. Includes the setup commands that the guide's HTML
/// comments name.
fn blocks(text: &str, section: Option<&str>) -> Vec<Block> {
    let mut blocks = Vec::<Block>::new();
    let mut inside = section.is_none();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let mut until = |end: &str| -> String {
            lines.by_ref().take_while(|line| *line != end).map(|line| format!("{line}\n")).collect()
        };
        if let (Some(heading), Some(section)) = (line.strip_prefix("## "), section) {
            inside = heading.to_lowercase().replace(' ', "-") == section;
        } else if let Some(from) = line.strip_prefix("<!-- after ").and_then(|rest| rest.strip_suffix(" -->"))
        {
            let (name, section) = from.split_once('#').expect("it names a section");
            blocks.extend(self::blocks(&guide(name), Some(section)));
        } else if line == "<!-- first" {
            blocks.push(Block { commands: until("-->"), prints: None });
        } else if line == "```sh" {
            let commands = until("```");
            blocks.extend(inside.then_some(Block { commands, prints: None }));
        } else if line == "```text" {
            let text = until("```");
            if inside {
                blocks.last_mut().expect("commands come first").prints = Some(text);
            }
        }
    }
    blocks
}

/// Returns whether `text` matches `pattern`, in which `…` matches any text.
fn matches(pattern: &str, text: &str) -> bool {
    let mut parts = pattern.split('…');
    let Some(mut rest) = text.strip_prefix(parts.next().unwrap_or_default()) else { return false };
    let parts: Vec<_> = parts.collect();
    for (at, part) in parts.iter().enumerate() {
        let found =
            if at + 1 == parts.len() { rest.strip_suffix(part).map(str::len) } else { rest.find(part) };
        let Some(found) = found else { return false };
        rest = &rest[found + part.len()..];
    }
    rest.is_empty()
}

/// Returns a command that runs `commands` in bash, in new user, network, mount and PID namespaces.
fn isolated_shell(commands: &str) -> Command {
    let mut process = Command::new("unshare");
    process.args(["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    process.args(["bash", "-c", &format!("{NAMESPACE_SETUP} || exit\n{commands}")]).stdin(Stdio::null());
    process
}

/// Returns the directory that contains the real etcd, etcdctl and etcdutl.
fn real_etcd() -> PathBuf {
    process::etcd("etcd").parent().expect("it is the path of a file").to_owned()
}

fn run_guide(name: &str) {
    run_guide_with(name, None, None);
}

/// Runs the guide `name` and checks its output. If `server` is set, `etcd` and `etcdutl` come from that directory
/// instead of Kontiki; if `client` is set, `etcdctl` does.
fn run_guide_with(name: &str, server: Option<&Path>, client: Option<&Path>) {
    let tried = isolated_shell("").output();
    assert!(
        tried.as_ref().is_ok_and(|output| output.status.success()),
        "{name} takes root or user namespaces, `unshare` and `ip`: {tried:?}"
    );
    let dir = tempfile::tempdir().expect("a directory");
    let bin = dir.path().join("bin");
    fs::create_dir(&bin).expect("it is new");
    let script = |name: &str, lines: &str| {
        fs::write(bin.join(name), format!("#!/bin/sh\n{lines}\n")).expect("there is room");
        let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
        fs::set_permissions(bin.join(name), executable).expect("it is ours");
    };
    for (name, folder) in [("kontiki", None), ("etcd", server), ("etcdutl", server)] {
        let program = folder.map_or_else(kontiki, |folder| folder.join(name));
        symlink(program, bin.join(name)).expect("a link");
    }
    match client {
        None => symlink(kontiki(), bin.join("etcdctl")).expect("a link"),
        // The real etcdctl ignores the environment variables for these timeouts, so pass them as flags.
        Some(folder) => script(
            "etcdctl",
            &format!(
                "unset ETCDCTL_COMMAND_TIMEOUT ETCDCTL_DIAL_TIMEOUT\n\
                 exec {}/etcdctl --command-timeout 60s --dial-timeout 60s \"$@\"",
                folder.display()
            ),
        ),
    }
    // Stub out `make build`, which takes minutes: the binary is already built.
    script("make", &format!("echo {}", kontiki().display()));

    let blocks = blocks(&guide(name), None);
    let commands: String =
        blocks.iter().map(|block| format!("{}\necho '{MARK}'\n", block.commands)).collect();
    let log = fs::File::create(dir.path().join("log")).expect("a file");
    let mut process = isolated_shell(&format!("{PRELUDE}{commands}"));
    let output = process.env("GUIDE", dir.path()).stderr(log).output().expect("unshare runs");
    let printed = String::from_utf8_lossy(&output.stdout);
    // The guides redirect the members' logs to these files.
    let log = ["log", "one.log", "m1.log", "m2.log", "m3.log", "m4.log"]
        .map(|file| fs::read_to_string(dir.path().join(file)).unwrap_or_default())
        .concat();
    assert!(output.status.success(), "{name}: {}\n{printed}\n{log}", output.status);
    for (block, printed) in blocks.iter().zip(printed.split(&format!("{MARK}\n"))) {
        if let Some(prints) = &block.prints {
            assert!(matches(prints, printed), "{name}:\n{}\nprints\n{printed}", block.commands);
        }
    }
}

/// A guide installs the file `$(make build)`, so that command must print only the binary's path.
#[test]
fn make_build_prints_only_the_path_of_the_binary() {
    let dir = tempfile::tempdir().expect("a directory");
    symlink("/bin/true", dir.path().join("cargo")).expect("a link");
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("there is one"));
    let mut make = Command::new("make");
    make.args(["build", "SETUP=:"]).current_dir(env!("CARGO_MANIFEST_DIR")).env("PATH", path);
    // The test itself may have been started by `make`.
    make.env("CARGO_TARGET_DIR", dir.path()).env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    let output = make.output().expect("it is there");
    let binary = dir.path().join("release/kontiki");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{}\n", binary.display()));
}

/// Returns the file name of the guide that the test named `test` runs.
fn file(test: &str) -> String {
    format!("{}.md", test.replace('_', "-"))
}

macro_rules! guides {
    ($($name:ident)*) => {
        $(#[test]
        #[ignore = "needs root or user namespaces, unshare and ip"]
        fn $name() {
            run_guide(&file(stringify!($name)));
        })*

        #[test]
        fn every_guide_with_commands_has_a_test() {
            let mut names = vec![$(file(stringify!($name))),*];
            assert!(blocks(&guide(EMBEDDING), None).is_empty(), "{EMBEDDING} has commands: run it, too");
            names.push(EMBEDDING.into());
            names.sort();
            let entries = fs::read_dir(GUIDES).expect("the guides");
            let mut there: Vec<_> =
                entries.map(|entry| entry.expect("an entry").file_name().to_string_lossy().into_owned()).collect();
            there.sort();
            assert_eq!(names, there);
        }
    };
}

guides! {
    backup certificates console continuous_backup disaster doctor encrypted_backup etcd export install kubernetes members
    move_to_tls quotas repair root_password run tls top trial tuning undo upgrade users v2
}

#[test]
#[ignore = "needs root or user namespaces, unshare and ip"]
fn errors() {
    run_guide(ERRORS);
}

#[test]
#[ignore = "needs root or user namespaces, unshare and ip"]
fn scenarios() {
    run_guide(SCENARIOS);
}

/// Defines three tests for each guide: with etcd's server in place of Kontiki's, with etcd's client, and with both.
macro_rules! with_etcd {
    ($($module:ident: $guide:expr,)*) => {
        $(mod $module {
            use super::*;

            with_etcd!(@test server, $guide, Some(&real_etcd()), None);
            with_etcd!(@test client, $guide, None, Some(&real_etcd()));
            with_etcd!(@test server_and_client, $guide, Some(&real_etcd()), Some(&real_etcd()));
        })*
    };
    (@test $name:ident, $guide:expr, $server:expr, $client:expr) => {
        #[test]
        #[ignore = "needs a real etcd, root or user namespaces, unshare and ip"]
        fn $name() {
            run_guide_with($guide, $server, $client);
        }
    };
}

with_etcd! {
    run_with_etcds: "run.md",
    tls_with_etcds: "tls.md",
    members_with_etcds: "members.md",
    scenarios_with_etcds: SCENARIOS,
}

#[test]
fn error_reference_lists_every_error_response() {
    let source = include_str!("../../src/core/src/error.rs");
    let refusals =
        source.split_once("\nrefusals! {").expect("the list").1.split_once("\n}").expect("its end").0;
    let errors = guide(ERRORS);
    let missing: Vec<_> = refusals
        .lines()
        .filter_map(|line| Some(line.split_once('"')?.1.strip_suffix("\";")?.replace("\\\"", "\"")))
        .filter(|text| !errors.contains(&format!("`{text}`")))
        .collect();
    assert!(missing.is_empty(), "docs/reference/errors.md does not have {missing:#?}");
}
