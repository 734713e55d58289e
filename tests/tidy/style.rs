//! Enforces the project's coding rules that a text search can check, such as size limits and module layers. It
//! relies on the source being formatted by rustfmt.
//!
//! The reason for each rule is given beside it. A file that has to differ between production and the simulator is added
//! to [`MADSIM_FILES`]. For any other failure, change the code and not the rule.
#![allow(clippy::disallowed_methods, reason = "reads the repository")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::imports::{Crate, Import, cycles, upward_imports};

/// The maximum number of lines in a source file of the product or the simulator. A longer file usually has more than
/// one responsibility.
const FILE_LINES_MAX: usize = 600;

/// The maximum number of lines in a function of the product or the simulator, so that it fits on a screen.
const FUNCTION_LINES_MAX: usize = 75;

/// The crates that `kontiki-core` depends on with its default features. Add none that has a runtime or does I/O.
const CORE_DEPENDENCIES: &[&str] = &[
    "base64",
    "bcrypt",
    "bytes",
    "crc32c",
    "serde",
    "serde_json",
    "sha1",
    "thiserror",
    "time",
    "xxhash-rust",
];

/// The layers of `kontiki-core`, from the lowest to the highest. A file may import only from its own layer and from those
/// below.
const CORE_LAYERS: &[&str] = &[
    "types",
    "sync",
    "knob",
    "varint",
    "protobuf",
    "error",
    "status",
    "table",
    "test_tables",
    "framed",
    "go",
    "membership",
    "raft",
    "mvcc",
    "watch",
    "lease",
    "auth",
    "v2",
    "state",
    "node",
    "deprecated",
];

/// The layers of the crate `kontiki`, likewise.
const LAYERS: &[&str] = &[
    "wire",
    "storage",
    "interchange",
    "archive",
    "runtime",
    "server/settings",
    "server/limits",
    "server/startup",
    "server/net",
    "server/discovery",
    "server/api",
    "server/metrics",
    "server/gateway",
    "server/console",
    "server/member",
    "server/transport",
    "server/peer",
    "server/relay",
    "server/integrity",
    "server/backup",
    "server/running",
    "server/v2",
    "server/inspect",
    "server/ports",
    "server/progress",
    "server/takeover",
    "server/process",
    "server/managed",
    "server/proxy",
    "embed",
    "cli",
    "internals",
    "api_adapters",
    "deprecated",
];

/// The only files of the product and the simulator that may use `cfg(madsim)`. All other code is identical in
/// production and in simulation.
const MADSIM_FILES: &[&str] = &[
    "sim/src/cluster/net/transport/mod.rs",
    "sim/src/cluster/net/transport/tcp/mod.rs",
    "sim/src/deprecated/mod.rs",
    "sim/src/deprecated/renamed.rs",
    "sim/src/drivers/any_host.rs",
    "sim/src/drivers/mod.rs",
    "sim/src/run/mod.rs",
    "sim/src/tools/cli/run.rs",
    "sim/src/tools/zoo/scratch.rs",
    "src/cli/mod.rs",
    "src/deprecated/mod.rs",
    "src/embed/mod.rs",
    "src/internals/mod.rs",
    "src/lib.rs",
    "src/main.rs",
    "src/server/api/observe/mod.rs",
    "src/server/backup/mod.rs",
    "src/server/integrity/mod.rs",
    "src/server/managed/mod.rs",
    "src/server/member/mod.rs",
    "src/server/mod.rs",
    "src/server/net/mod.rs",
    "src/server/ports/mod.rs",
    "src/server/ports/profiles/mod.rs",
    "src/server/proxy/mod.rs",
    "src/storage/mod.rs",
    "src/wire/mod.rs",
];

/// A Rust source file: its path from the repository's root, and its text.
struct Source {
    path: String,
    text: String,
}

impl Source {
    /// Returns each line of the file with its number, counted from 1, and with any `//` comment removed.
    fn code(&self) -> impl Iterator<Item = (usize, &str)> {
        let lines = self.text.lines().enumerate();
        lines.map(|(n, line)| (n + 1, line.split("//").next().unwrap_or(line)))
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
    let entries = fs::read_dir(folder).unwrap_or_else(|error| panic!("{}: {error}", folder.display()));
    for entry in entries {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

fn sources(folders: &[&str]) -> Vec<Source> {
    let mut paths = Vec::new();
    for folder in folders {
        collect(&root().join(folder), &mut paths);
    }
    paths.sort();
    let read = |path: PathBuf| Source {
        path: path.strip_prefix(root()).expect("it is below the root").display().to_string(),
        text: fs::read_to_string(&path).expect("source is text"),
    };
    paths.into_iter().map(read).collect()
}

/// Returns the source files of the product and the simulator, without the integration tests.
fn product() -> Vec<Source> {
    let mut all = sources(&["src", "sim/src", "sim/judge/src"]);
    all.retain(|source| !source.path.starts_with("src/core/tests/"));
    all
}

#[track_caller]
fn assert_no_violations(rule: &str, broken: Vec<String>) {
    assert!(broken.is_empty(), "{rule}:\n  {}", broken.join("\n  "));
}

/// Returns whether `line` contains `word` as a whole word, with no letter, digit or underscore next to it.
fn has_word(line: &str, word: &str) -> bool {
    let part = |c: char| c.is_alphanumeric() || c == '_';
    line.match_indices(word)
        .any(|(at, _)| !line[..at].ends_with(part) && !line[at + word.len()..].starts_with(part))
}

/// Returns whether `line` is the first line of a function's signature.
fn begins_function(line: &str) -> bool {
    let mut words = line.split_whitespace().skip_while(|word| {
        word.starts_with("pub") || matches!(*word, "in" | "const" | "async" | "unsafe" | "default")
    });
    words.next() == Some("fn")
}

/// Returns each function in the Rust source `text` as (first line number, text of that line, length in lines). It
/// relies on rustfmt indenting the closing brace like the first line.
fn functions(text: &str) -> Vec<(usize, &str, usize)> {
    let lines: Vec<&str> = text.lines().collect();
    let mut found = Vec::new();
    for (begin, line) in lines.iter().enumerate() {
        if !begins_function(line) {
            continue;
        }
        let indent = &line[..line.len() - line.trim_start().len()];
        let closes = |line: &&str| line.strip_prefix(indent).is_some_and(|rest| rest == "}");
        let declared = |line: &&str| {
            line.strip_prefix(indent).is_some_and(|rest| !rest.starts_with(' ') && rest.ends_with(';'))
        };
        let one_line = line.ends_with(['}', ';']);
        let end = lines[begin..].iter().position(|line| closes(line) || declared(line));
        found.push((begin + 1, line.trim(), if one_line { 1 } else { end.map_or(1, |end| end + 1) }));
    }
    found
}

#[test]
fn function_length_and_whole_word_helpers_are_correct() {
    let text = "fn a() {\n    1;\n}\npub(crate) async fn b(\n    c: u8,\n) -> u8 {\n    c\n}\nfn d();\nfn e() {}\n\
                impl F {\n    const fn g() {\n    }\n}\ntrait H {\n    fn i(\n        j: u8,\n    );\n}\n";
    let lengths: Vec<_> = functions(text).iter().map(|(begin, _, lines)| (*begin, *lines)).collect();
    assert_eq!(lengths, [(1, 3), (4, 5), (9, 1), (10, 1), (12, 2), (16, 3)]);
    assert!(
        has_word("use rand::Rng;", "rand")
            && !has_word("operand()", "rand")
            && !has_word("rand_core", "rand")
    );
}

#[test]
fn files_and_functions_stay_within_their_line_limits() {
    let mut broken = Vec::new();
    for source in product() {
        let lines = source.text.lines().count();
        if lines > FILE_LINES_MAX {
            broken.push(format!("{}: {lines} lines", source.path));
        }
        for (begin, name, lines) in functions(&source.text) {
            if lines > FUNCTION_LINES_MAX {
                broken.push(format!("{}:{begin}: {lines} lines: {name}", source.path));
            }
        }
    }
    assert_no_violations("too long: split it by what it knows", broken);
}

#[test]
fn core_depends_only_on_the_listed_crates() {
    let tree = Command::new(env!("CARGO"))
        .args(
            "tree --frozen --package kontiki-core --edges normal --depth 1 --prefix none --color never"
                .split(' '),
        )
        .current_dir(root())
        .output()
        .expect("cargo runs");
    assert!(tree.status.success(), "{}", String::from_utf8_lossy(&tree.stderr));
    let listing = String::from_utf8_lossy(&tree.stdout);
    // The first line is the crate itself.
    let names: Vec<&str> = listing.lines().skip(1).filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(names, CORE_DEPENDENCIES);
}

#[test]
fn cfg_madsim_appears_only_in_the_listed_files() {
    let knows =
        |source: &Source| source.code().any(|(_, code)| code.contains("cfg") && has_word(code, "madsim"));
    let found: BTreeSet<_> = product().into_iter().filter(knows).map(|source| source.path).collect();
    assert_eq!(found, MADSIM_FILES.iter().map(|path| path.to_string()).collect());
}

#[test]
fn source_has_no_markers_of_unfinished_work() {
    // The markers are split in two, or this file would break its own rule.
    let marks = [("TO", "DO"), ("FIX", "ME"), ("XX", "X"), ("todo", "!("), ("unimplemented", "!(")];
    let marks = marks.map(|(a, b)| format!("{a}{b}"));
    let mut broken = Vec::new();
    for source in sources(&["src", "sim", "tests"]) {
        for (n, line) in source.text.lines().enumerate() {
            if marks.iter().any(|mark| line.contains(mark.as_str())) {
                broken.push(format!("{}:{}: {}", source.path, n + 1, line.trim()));
            }
        }
    }
    assert_no_violations("an issue is the place for what is left", broken);
}

#[test]
fn every_file_begins_with_a_module_comment() {
    let mut broken = Vec::new();
    for source in sources(&["src", "sim", "tests"]) {
        if !source.text.starts_with("//!") {
            broken.push(source.path);
        }
    }
    assert_no_violations("a file begins with what it is, after `//!`", broken);
}

#[test]
fn tests_share_code_through_the_support_crate() {
    let mut broken = Vec::new();
    // Loom needs the module under test compiled against its own locks.
    for source in sources(&["tests", "sim/tests"]).iter().filter(|source| source.path != "tests/loom.rs") {
        for (line, _) in source.code().filter(|(_, code)| code.trim_start().starts_with("#[path")) {
            broken.push(format!("{}:{line}", source.path));
        }
    }
    assert_no_violations("a test includes a file by its path: move the file to tests/support", broken);
}

#[test]
fn product_uses_crate_sync_locks_instead_of_std_locks() {
    let mut broken = Vec::new();
    // The released API `MemStore::objects` returns the standard library's guard.
    let exempt = ["src/core/src/sync.rs", "src/archive/mem_store.rs", "tests.rs"];
    for source in product() {
        if !source.path.starts_with("src/") || exempt.iter().any(|end| source.path.ends_with(end)) {
            continue;
        }
        let code = source.text.split("\n#[cfg(test)]\nmod ").next().unwrap_or_default();
        let of_std = |statement: &str| {
            let statement = statement.trim_start();
            ["Mutex", "RwLock"].iter().any(|lock| {
                statement.contains(&format!("std::sync::{lock}"))
                    || statement.lines().any(|line| line.starts_with("use std::"))
                        && has_word(statement, lock)
            })
        };
        if code.split(";\n").any(of_std) {
            broken.push(source.path.clone());
        }
    }
    assert_no_violations("a lock of the standard library: use `crate::sync`", broken);
}

/// Returns the lines of the first top-level item whose first line satisfies `begins`, up to its unindented closing
/// brace.
fn block(text: &str, begins: impl Fn(&str) -> bool) -> Vec<&str> {
    text.lines().skip_while(|line| !begins(line)).take_while(|line| *line != "}").collect()
}

/// Returns the names of the methods that are declared in `lines`, except deprecated ones.
fn methods<'t>(lines: &[&'t str]) -> BTreeSet<&'t str> {
    let current =
        lines.windows(2).filter(|pair| !pair[0].contains("#[deprecated") && begins_function(pair[1]));
    current.filter_map(|pair| pair[1].split_once("fn ")?.1.split(['(', '<']).next()).collect()
}

/// A released trait can gain only methods with a default, and such a default usually disables a feature. So every
/// `Runtime` and `PeerNet` in this repository must implement all methods explicitly.
#[test]
fn runtime_implementations_override_every_default_method() {
    let (traits, mut broken, mut count) = (sources(&["src/runtime"]), Vec::new(), 0);
    let traits = &traits.iter().find(|source| source.path.ends_with("mod.rs")).expect("the traits").text;
    for name in ["Runtime", "PeerNet"] {
        let all = methods(&block(traits, |line| line.starts_with(&format!("pub trait {name}:"))));
        assert!(all.len() > 10, "{name} has only {all:?}");
        for source in product() {
            let lines = block(&source.text, |line| {
                line.starts_with("impl") && line.contains(&format!(" {name} for "))
            });
            // The gRPC proxy has another trait of that name.
            if !lines.is_empty() && !source.path.contains("/proxy/") {
                count += 1;
                broken.extend(
                    (&all - &methods(&lines)).iter().map(|method| format!("{}: {method}", source.path)),
                );
            }
        }
    }
    assert!(count >= 6, "only {count} implementations were found");
    assert_no_violations("a default method turns a feature off in silence: implement it", broken);
}

#[test]
fn every_select_macro_is_biased() {
    let mut broken = Vec::new();
    for source in product() {
        let lines: Vec<_> = source.code().collect();
        for pair in lines.windows(2) {
            let Some((_, behind)) = pair[0].1.split_once("select! {") else { continue };
            let first = if behind.trim().is_empty() { pair[1].1 } else { behind };
            if !first.trim_start().starts_with("biased;") {
                broken.push(format!("{}:{}", source.path, pair[0].0));
            }
        }
    }
    assert_no_violations("a select! without `biased;` draws lots that no seed knows", broken);
}

/// Returns whether `statement`, which begins with `let`, binds the parts of a tuple that it builds itself. Several
/// refutable patterns may share one `else`.
fn binds_a_tuple_literal(statement: &str) -> bool {
    let Some((pattern, value)) = statement.split_once(" = ") else { return false };
    if !pattern.starts_with("let (") || !value.starts_with('(') {
        return false;
    }
    let mut depth = 0;
    for (position, character) in value.char_indices() {
        match character {
            '(' => depth += 1,
            ')' if depth == 1 => return value[position + 1..].starts_with(';'),
            ')' => depth -= 1,
            _ => {}
        }
    }
    false
}

#[test]
fn tuple_literals_are_told_from_other_tuples() {
    assert!(binds_a_tuple_literal("let (a, b) = (f(x), y);"));
    assert!(binds_a_tuple_literal("let (a, b): (u8, _) = (1, 2);"));
    assert!(!binds_a_tuple_literal("let (a, b) = channel();"));
    assert!(!binds_a_tuple_literal("let (a, b) = (0..9).partition(is_even);"));
    assert!(!binds_a_tuple_literal("let (Some(a), Some(b)) = (x, y) else { return };"));
}

#[test]
fn each_statement_binds_one_value() {
    let mut broken = Vec::new();
    for source in sources(&["src", "sim"]) {
        let lines: Vec<_> = source.code().collect();
        for (position, (number, code)) in lines.iter().enumerate() {
            if !code.trim_start().starts_with("let (") {
                continue;
            }
            // rustfmt may have spread the statement over several lines.
            let statement: Vec<&str> =
                lines[position..].iter().take(20).map(|(_, code)| code.trim()).collect();
            if binds_a_tuple_literal(&statement.join(" ")) {
                broken.push(format!("{}:{number}", source.path));
            }
        }
    }
    assert_no_violations("`let (a, b) = (x, y)` hides two steps: write two statements", broken);
}

/// Checks the imports among `sources`, the files of the crate whose root is in `folder`.
fn check_imports(folder: &str, mut sources: Vec<Source>, layers: &[&str]) {
    // Unit tests may import from higher layers.
    sources.retain(|source| !source.path.ends_with("tests.rs"));
    let files: Vec<_> =
        sources.iter().map(|source| (source.path.trim_start_matches(folder), source.text.as_str())).collect();
    let imports = Crate::new(&files).imports();
    assert!(imports.len() > 300, "only {} imports were found", imports.len());
    let say = |import: &Import| format!("{folder}{}:{}: {}", import.from, import.line, import.to);
    let upward = upward_imports(&imports, layers);
    assert_no_violations("a file imports from a higher layer", upward.into_iter().map(say).collect());
    assert_no_violations(
        "files import each other in a circle",
        cycles(&imports).into_iter().map(say).collect(),
    );
}

#[test]
fn imports_respect_the_layers_and_have_no_cycles() {
    check_imports("src/core/src/", sources(&["src/core/src"]), CORE_LAYERS);
    let mut server = sources(&["src"]);
    server.retain(|source| !source.path.starts_with("src/core/"));
    check_imports("src/", server, LAYERS);
}
