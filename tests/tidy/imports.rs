//! Builds a crate's file-level import graph from its `use` lines and `crate::` paths. `style.rs` uses it to find import
//! cycles, and imports from a higher layer.

use std::collections::{BTreeMap, BTreeSet};

/// An edge of the import graph: a line in one source file that refers to an item of another.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Import {
    /// The path of the importing file.
    pub from: String,
    /// The number of the line with the import, counted from 1.
    pub line: usize,
    /// The path of the imported file.
    pub to: String,
}

/// The source files of a crate, indexed by module path, so that imports can be resolved to files.
pub struct Crate<'a> {
    files: Vec<(&'a str, Vec<String>, String)>,
    modules: BTreeMap<String, &'a str>,
    /// Maps the path of each item that is re-exported with `pub use` to the file that defines it, so that `super::Item`
    /// resolves to that file.
    shown: BTreeMap<String, &'a str>,
}

/// Converts a source file's path to its module path: `a/b.rs` gives `a::b`, and `a/mod.rs` gives `a`.
fn module(path: &str) -> Vec<String> {
    let mut parts: Vec<String> = path.trim_end_matches(".rs").split('/').map(str::to_owned).collect();
    if parts.last().is_some_and(|last| ["mod", "lib", "main"].contains(&last.as_str())) {
        parts.pop();
    }
    parts
}

/// Returns the Rust source `text` without comments and without its trailing test module. Line numbers are preserved.
fn code(text: &str) -> String {
    let text = text.split("\n#[cfg(test)]\nmod ").next().unwrap_or(text);
    text.lines().map(|line| line.split("//").next().unwrap_or(line)).collect::<Vec<_>>().join("\n")
}

/// Expands a `use` tree into its paths: `a::{b, c::d}` gives `a::b` and `a::c::d`.
fn paths(tree: &str) -> Vec<Vec<String>> {
    fn walk(before: &[String], tree: &str, found: &mut Vec<Vec<String>>) {
        let (head, group) = tree.split_once('{').map_or((tree, None), |(head, rest)| (head, Some(rest)));
        let mut path = before.to_vec();
        let head = head.split(" as ").next().unwrap_or(head);
        path.extend(head.split("::").map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned));
        let Some(group) = group else {
            return found.push(path);
        };
        let group = group.trim_end().strip_suffix('}').unwrap_or(group);
        let mut depth = 0;
        let parts = group.split(|letter: char| {
            depth += i32::from(letter == '{') - i32::from(letter == '}');
            letter == ',' && depth == 0
        });
        parts.filter(|part| !part.trim().is_empty()).for_each(|part| walk(&path, part.trim(), found));
    }
    let mut found = Vec::new();
    walk(&[], tree.trim(), &mut found);
    found
}

/// Returns the top-level `use` statements in `code`, as (first line number, whether it is a `pub` re-export, `use`
/// tree).
fn uses(code: &str) -> Vec<(usize, bool, String)> {
    let lines: Vec<&str> = code.lines().collect();
    let mut found = Vec::new();
    for (begin, line) in lines.iter().enumerate() {
        let shows = line.starts_with("pub");
        let Some((before, first)) = line.split_once("use ") else { continue };
        if !(before.is_empty()
            || (shows && !before.contains(' '))
            || before.ends_with(") ")
            || before == "pub ")
        {
            continue;
        }
        let mut tree = first.to_owned();
        for next in &lines[begin + 1..] {
            if tree.contains(';') {
                break;
            }
            tree.push_str(next.trim());
        }
        found.push((begin + 1, shows, tree.split(';').next().unwrap_or_default().to_owned()));
    }
    found
}

/// Resolves a `crate::`, `self::` or `super::` path that is written in the module `here` to a path from the crate's
/// root. Returns `None` for any other path, such as another crate's.
fn absolute(path: &[String], here: &[String]) -> Option<Vec<String>> {
    let mut base = match path.first()?.as_str() {
        "crate" => Vec::new(),
        "self" | "super" => here.to_vec(),
        _ => return None,
    };
    let mut rest = path.iter().peekable();
    while let Some(part) = rest.next_if(|part| ["crate", "self", "super"].contains(&part.as_str())) {
        if part == "super" {
            base.pop();
        }
    }
    base.extend(rest.cloned());
    Some(base)
}

impl<'a> Crate<'a> {
    /// Indexes a crate from `sources`, which holds each file's path relative to `src`, and its text.
    pub fn new(sources: &[(&'a str, &str)]) -> Self {
        let files: Vec<_> = sources.iter().map(|(path, text)| (*path, module(path), code(text))).collect();
        let modules = files.iter().map(|(path, module, _)| (module.join("::"), *path)).collect();
        let mut whole = Self { files, modules, shown: BTreeMap::new() };
        for (_, here, text) in &whole.files {
            for (_, _, tree) in uses(text).into_iter().filter(|(_, shows, _)| *shows) {
                for mut path in paths(&tree) {
                    if !["crate", "self", "super"].contains(&path[0].as_str()) {
                        path.insert(0, "self".into());
                    }
                    let Some(full) = absolute(&path, here) else { continue };
                    let Some(file) = whole.file_of(&full) else { continue };
                    for item in whole.items(file, &full) {
                        whole.shown.insert([here.as_slice(), &[item]].concat().join("::"), file);
                    }
                }
            }
        }
        whole
    }

    /// Returns the names that a `pub use` of `path` re-exports: its last segment, or all public items of `file` if that
    /// is `*`.
    fn items(&self, file: &str, path: &[String]) -> Vec<String> {
        let last = path.last().cloned().unwrap_or_default();
        if last != "*" {
            return vec![last];
        }
        let text = self.files.iter().find(|(path, _, _)| *path == file).map_or("", |(_, _, text)| text);
        let public = text.lines().filter_map(|line| line.strip_prefix("pub "));
        let names = public.filter_map(|line| {
            let mut words = line.split(|letter: char| !(letter.is_alphanumeric() || letter == '_'));
            words.find(|word| ["struct", "enum", "trait", "fn", "type", "const"].contains(word))?;
            words.find(|word| !word.is_empty() && *word != "fn").map(str::to_owned)
        });
        names.collect()
    }

    /// Returns the source file that defines the module or item at `path`, a path from the crate's root. Follows
    /// re-exports.
    fn file_of(&self, path: &[String]) -> Option<&'a str> {
        (1..=path.len()).rev().find_map(|length| {
            let part = path[..length].join("::");
            self.shown.get(&part).or_else(|| self.modules.get(&part)).copied()
        })
    }

    /// Returns all imports between the crate's files, except the `pub use` re-exports in `mod.rs` and `lib.rs` files.
    pub fn imports(&self) -> BTreeSet<Import> {
        let mut found = BTreeSet::new();
        for (from, here, text) in &self.files {
            let mut add = |line: usize, path: &[String]| {
                let to = absolute(path, here).and_then(|full| self.file_of(&full));
                if let Some(to) = to.filter(|to| to != from) {
                    found.insert(Import { from: (*from).into(), line, to: to.into() });
                }
            };
            let folder = from.ends_with("mod.rs") || from.ends_with("lib.rs");
            for (line, shows, tree) in uses(text) {
                if !(shows && folder) {
                    paths(&tree).iter().for_each(|path| add(line, path));
                }
            }
            for (line, text) in text.lines().enumerate() {
                for (at, start) in text.match_indices("crate::").filter(|_| !text.contains("use ")) {
                    let part = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == ':';
                    let path =
                        text[at + start.len()..].split(|letter| !part(letter)).next().unwrap_or_default();
                    let path: Vec<String> =
                        ["crate"].into_iter().chain(path.split("::")).map(str::to_owned).collect();
                    add(line + 1, &path);
                }
            }
        }
        found
    }
}

/// Returns the imports that are part of an import cycle between files.
pub fn cycles(imports: &BTreeSet<Import>) -> Vec<&Import> {
    let mut reach: BTreeMap<&str, BTreeSet<&str>> = BTreeMap::new();
    for import in imports {
        reach.entry(&import.from).or_default().insert(&import.to);
    }
    let leads = |from: &str, to: &str| {
        let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
        while let Some(file) = next.pop() {
            for &onward in reach.get(file).into_iter().flatten() {
                if onward == to {
                    return true;
                }
                if seen.insert(onward) {
                    next.push(onward);
                }
            }
        }
        false
    };
    imports.iter().filter(|import| leads(&import.to, &import.from)).collect()
}

/// Returns the imports that go from a lower layer to a higher one. `layers` lists the directories and files from the
/// lowest layer to the highest.
pub fn upward_imports<'i>(imports: &'i BTreeSet<Import>, layers: &[&str]) -> Vec<&'i Import> {
    let layer = |path: &str| {
        layers
            .iter()
            .position(|layer| path.strip_prefix(layer).is_some_and(|rest| rest.starts_with(['/', '.'])))
    };
    imports.iter().filter(|import| layer(&import.from) < layer(&import.to)).collect()
}

#[test]
fn import_graph_resolves_reexports_and_finds_violations() {
    let sources = [
        ("lib.rs", "pub mod low;\npub mod high;\n"),
        ("low.rs", "use crate::high::{Tower, self};\nfn f() {}\n"),
        ("high/mod.rs", "mod tower;\npub use tower::Tower;\n"),
        ("high/tower.rs", "use std::io;\nuse super::base::Base; // not crate::low\npub struct Tower;\n"),
        (
            "high/base.rs",
            "pub struct Base;\nfn g() {\n    crate::low::f();\n}\n#[cfg(test)]\nmod tests {\n    crate::high::Tower;\n}\n",
        ),
    ];
    let imports = Crate::new(&sources).imports();
    let shown: Vec<_> = imports.iter().map(|i| format!("{}:{} {}", i.from, i.line, i.to)).collect();
    assert_eq!(
        shown,
        [
            "high/base.rs:3 low.rs",
            "high/tower.rs:2 high/base.rs",
            "low.rs:1 high/mod.rs",
            "low.rs:1 high/tower.rs"
        ]
    );
    let circle: Vec<_> = cycles(&imports).iter().map(|i| i.from.as_str()).collect();
    assert_eq!(circle, ["high/base.rs", "high/tower.rs", "low.rs"]);
    let up: Vec<_> = upward_imports(&imports, &["low", "high"]).iter().map(|i| i.line).collect();
    assert_eq!(up, [1, 1]);
}
