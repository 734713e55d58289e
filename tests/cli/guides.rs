//! The guides in `docs/guides` are true: their commands run as they stand there, on the shipped binary under its three names,
//! and print what the guides say.
//!
//! `scenarios.md`, beside this file, has the same form. With `ETCD_BIN`, the path of an etcd with its etcdctl and etcdutl beside it, some of
//! them also run in its place.
//!
//! Each guide gets namespaces of its own, with a loopback network, an empty `/usr/local` and an empty `/var/lib`; its
//! processes end with it. That takes root or user namespaces, and `unshare` and `ip`, so the guides are ignored unless
//! asked for: `cargo test --test cli guides:: -- --ignored`. In a guide:
//!
//! - A block marked `sh` is run. A block marked `text` behind it is what it prints; `…` stands for anything.
//! - `<!-- after run.md#three-members -->` runs the commands of another guide's section first.
//! - `<!-- first` begins commands that make what the guide supposes to be there.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

use support::process::{self, kontiki};

const GUIDES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/docs/guides");
/// Other pages with commands, from the folder of the guides.
const ERRORS: &str = "../reference/errors.md";
const SCENARIOS: &str = "../../tests/cli/scenarios.md";
/// It shows Rust and no commands to run here.
const EMBEDDING: &str = "embedding.md";

/// Stands between the outputs of two blocks.
const MARK: &str = "=== next block";

/// Makes the namespaces' network and folders.
const FURNISH: &str = "ip link set lo up && mount -t tmpfs none /usr/local && mount -t tmpfs none /var/lib";

/// Runs before a guide's commands. Jobs are as in a shell that somebody types into (`-m`).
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

/// Commands, and what they are said to print.
#[derive(Debug, Default)]
struct Block {
    commands: String,
    prints: Option<String>,
}

/// The blocks of a guide, or of one section of it.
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

/// Whether `text` is `pattern`, in which `…` stands for anything.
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

/// A shell in namespaces of its own.
fn apart(commands: &str) -> Command {
    let mut process = Command::new("unshare");
    process.args(["--map-root-user", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]);
    process.args(["bash", "-c", &format!("{FURNISH} || exit\n{commands}")]).stdin(Stdio::null());
    process
}

/// The folder with etcd's programs.
fn real_etcd() -> PathBuf {
    process::etcd("etcd").parent().expect("it is the path of a file").to_owned()
}

fn follow(name: &str) {
    follow_with(name, None, None);
}

/// Runs a guide with the servers and clients of other folders than ours. `etcdutl` goes with the server.
fn follow_with(name: &str, server: Option<&Path>, client: Option<&Path>) {
    let tried = apart("").output();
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
        // It does not heed the variables for its limits.
        Some(folder) => script(
            "etcdctl",
            &format!(
                "unset ETCDCTL_COMMAND_TIMEOUT ETCDCTL_DIAL_TIMEOUT\n\
                 exec {}/etcdctl --command-timeout 60s --dial-timeout 60s \"$@\"",
                folder.display()
            ),
        ),
    }
    // `make build` takes minutes, and this test has its result already.
    script("make", &format!("echo {}", kontiki().display()));

    let blocks = blocks(&guide(name), None);
    let commands: String =
        blocks.iter().map(|block| format!("{}\necho '{MARK}'\n", block.commands)).collect();
    let log = fs::File::create(dir.path().join("log")).expect("a file");
    let mut process = apart(&format!("{PRELUDE}{commands}"));
    let output = process.env("GUIDE", dir.path()).stderr(log).output().expect("unshare runs");
    let printed = String::from_utf8_lossy(&output.stdout);
    let log = fs::read_to_string(dir.path().join("log")).unwrap_or_default();
    assert!(output.status.success(), "{name}: {}\n{printed}\n{log}", output.status);
    for (block, printed) in blocks.iter().zip(printed.split(&format!("{MARK}\n"))) {
        if let Some(prints) = &block.prints {
            assert!(matches(prints, printed), "{name}:\n{}\nprints\n{printed}", block.commands);
        }
    }
}

/// A guide installs what `$(make build)` names.
#[test]
fn a_build_prints_where_the_binary_is_and_nothing_else() {
    let dir = tempfile::tempdir().expect("a directory");
    symlink("/bin/true", dir.path().join("cargo")).expect("a link");
    fs::create_dir(dir.path().join("quick")).expect("a directory");
    fs::write(dir.path().join("quick/kontiki"), "what cargo built").expect("a file");
    let path = format!("{}:{}", dir.path().display(), std::env::var("PATH").expect("there is one"));
    let mut make = Command::new("make");
    make.args(["build", "SETUP=:"]).current_dir(env!("CARGO_MANIFEST_DIR")).env("PATH", path);
    // The test itself may have been started by `make`.
    make.env("CARGO_TARGET_DIR", dir.path()).env_remove("MAKEFLAGS").env_remove("MAKELEVEL");
    let output = make.output().expect("it is there");
    let binary = dir.path().join("release/kontiki");
    assert_eq!(String::from_utf8_lossy(&output.stdout), format!("{}\n", binary.display()));
    assert_eq!(fs::read_to_string(binary).expect("the binary"), "what cargo built");
}

/// The file of the guide that a test is named after.
fn file(test: &str) -> String {
    format!("{}.md", test.replace('_', "-"))
}

macro_rules! guides {
    ($($name:ident)*) => {
        $(#[test]
        #[ignore = "needs root or user namespaces, unshare and ip"]
        fn $name() {
            follow(&file(stringify!($name)));
        })*

        #[test]
        fn each_guide_is_run() {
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

guides! { backup console continuous_backup disaster etcd install kubernetes members move_to_tls quotas repair run tls top trial tuning undo upgrade v2 }

#[test]
#[ignore = "needs root or user namespaces, unshare and ip"]
fn errors() {
    follow(ERRORS);
}

#[test]
#[ignore = "needs root or user namespaces, unshare and ip"]
fn scenarios() {
    follow(SCENARIOS);
}

/// Runs a guide with etcd's server in the place of ours, with its client, and with both.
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
            follow_with($guide, $server, $client);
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
fn each_refusal_is_explained() {
    let source = include_str!("../../src/error.rs");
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
