//! Checks that every message that tells an operator what to do has a test that follows the advice.
//!
//! A message is a string literal in `src/`. It gives advice if one of its clauses begins with a verb of
//! [`IMPERATIVES`]. A test quotes its message with `advised`: see `tests/advice/library` for shell tests, and
//! `support::advised` for tests in Rust. The files `tests/advice/*.exempt` list the literals that have no test, each
//! below a comment with the reason.
#![allow(clippy::disallowed_methods, reason = "reads the repository")]

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    sync::LazyLock,
};

use regex::Regex;

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

const IMPERATIVES: &str = "add|allow|ask|bring|change|check|choose|compact|compare|connect|convert|copy|correct|create|defragment|delete|\
    disable|disarm|drop|enable|find|fix|flatten|force|free|give|grant|increase|install|keep|leave|list|lower|make|mount|move|name|omit|pass|\
    promote|put|raise|reduce|remove|rename|renew|repair|repeat|replace|restart|restore|retry|revert|roll|run|save|scale|send|set|\
    specify|split|start|stop|take|transfer|try|turn|unset|update|upgrade|use|wait|write";

/// Path fragments of the source files that the advice check skips. Their strings are help texts of commands, flags and
/// metrics, or belong to tests and examples.
const SKIPPED_PATHS: [&str; 8] =
    ["/help.rs", "/metrics/", "/tree.rs", "/ctl/tree/", "/server_flags", "tests.rs", "/tests/", "/examples/"];

fn pattern(text: &str) -> Regex {
    Regex::new(text).expect("a pattern")
}

/// Matches a verb of [`IMPERATIVES`] at the start of a message or of a later clause, which marks the message as advice.
static INSTRUCTION: LazyLock<Regex> = LazyLock::new(|| {
    pattern(&format!(r"(^ ?|[;:.,] |\\n)((?i:and|or|then|otherwise|first|please) )?(?i:{IMPERATIVES}) "))
});

/// Matches each Rust token that may contain a double quote: a comment, a character literal or a string. Capture group 1
/// is the text of an ordinary string literal.
static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
    let string = r#""((?s:[^"\\]|\\.)*)""#;
    let for_programmers = r"(?:note = |reason = |expect\(\s*)?";
    pattern(&format!(r##"//.*|'\\?"'|r#"(?s:.*?)"#|\br"[^"]*"|{for_programmers}{string}"##))
});

static CONTINUATION: LazyLock<Regex> = LazyLock::new(|| pattern(r"\\\n\s*"));

fn files(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").map(|entry| entry.expect("an entry").path());
    paths.flat_map(|path| if path.is_dir() { files(&path) } else { vec![path] }).collect()
}

/// Returns the repository-relative path and the text of each file below `dir` that has the given extension.
fn sources(dir: &str, extension: &str) -> Vec<(String, String)> {
    let paths = files(&Path::new(ROOT).join(dir)).into_iter();
    let read = |path: PathBuf| {
        let name = path.strip_prefix(ROOT).expect("a path in the repository").display().to_string();
        (name, fs::read_to_string(path).expect("text"))
    };
    paths.filter(|path| path.extension().is_some_and(|found| found == extension)).map(read).collect()
}

/// Returns the ordinary string literals in the Rust source `source`. It omits those in the unit tests, and those meant
/// for programmers, such as `expect` messages.
fn literals(source: &str) -> Vec<String> {
    let code = source.split("\nmod tests {").next().unwrap_or_default();
    let strings = TOKEN.captures_iter(code).filter(|token| token[0].starts_with('"'));
    strings.map(|token| CONTINUATION.replace_all(&token[1], "").replace("\\\"", "\"")).collect()
}

fn gives_advice(message: &str) -> bool {
    // A lower-case first word is usually a noun or the name of a failed step: "set needs a key", "create {path}".
    let is_sentence = message.trim_start().starts_with(char::is_uppercase);
    INSTRUCTION
        .find_iter(message)
        .any(|found| found.start() > 0 || is_sentence || message.starts_with([':', ';', '.']))
}

/// Returns whether `message` contains `quote`, in which `*` matches any text.
fn contains(message: &str, quote: &str) -> bool {
    // Most literals are too short, and a search is slow in an unoptimized build.
    2 * message.len() >= quote.len()
        && quote.split('*').try_fold(message, |rest, part| Some(rest.split_once(part)?.1)).is_some()
}

/// Returns the message excerpts that tests quote in `advised` calls and that the `.exempt` files list, as (file path,
/// excerpt).
fn quotes() -> Vec<(String, String)> {
    let forms = [
        ("tests/advice", "sh", r#"(?m)^\s*advised \S+ (?:'(.+)'|"(.+)")$"#),
        ("tests/advice", "exempt", r"(?m)^([^#\n].*)$"),
        ("tests", "rs", r#"\badvised\([^;{]*?"([^"]+)",?\s*\);"#),
    ];
    let mut quotes = Vec::new();
    for (dir, extension, form) in forms {
        let form = pattern(form);
        for (path, text) in sources(dir, extension) {
            quotes.extend(
                form.captures_iter(&text).map(|found| (path.clone(), found.extract::<1>().1[0].to_owned())),
            );
        }
    }
    quotes
}

#[test]
fn each_message_with_advice_has_a_test_that_follows_it() {
    let mut messages = Vec::new();
    for (path, source) in sources("src", "rs") {
        if !SKIPPED_PATHS.iter().any(|part| path.contains(part)) {
            messages.extend(literals(&source).into_iter().map(|message| (path.clone(), message)));
        }
    }
    let (mut followed, mut faults) = (BTreeSet::new(), Vec::new());
    for (path, quote) in quotes() {
        let quoted: BTreeSet<_> =
            messages.iter().map(|(_, text)| text).filter(|text| contains(text, &quote)).collect();
        // A quote must match exactly one message. A vaguer one could also match a message that is added later.
        match quoted.len() {
            1 => followed.extend(quoted),
            count => faults.push(format!("{path}: {count} messages contain: {quote}")),
        }
    }
    let untested = messages.iter().filter(|(_, text)| gives_advice(text) && !followed.contains(text));
    faults.extend(untested.map(|(path, text)| format!("{path}: no test follows: {text}")));
    faults.sort();
    assert!(faults.is_empty(), "\n{}", faults.join("\n"));
}

#[test]
fn advice_detector_matches_only_operator_messages() {
    let source = r#"
        // "a comment: delete it"
        let quote = '"';
        warn!("the disk is full: \
               free {bytes} bytes", "Restart it.", "it is gone. Then add it", "create {path}", "the WAL is corrupt");
        found.expect("a programmer: fix this");
    "#;
    let advice: Vec<_> = literals(source).into_iter().filter(|text| gives_advice(text)).collect();
    assert_eq!(advice, ["the disk is full: free {bytes} bytes", "Restart it.", "it is gone. Then add it"]);
    assert!(contains(&advice[0], "free * bytes") && !contains(&advice[0], "bytes*free"));
}
