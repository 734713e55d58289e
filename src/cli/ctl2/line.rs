//! Parses an etcdctl v2 command line by the rules of Go's urfave/cli library.
//!
//! Each command and subcommand has its own flags, which are parsed as by Go's `flag` package. Global flags must
//! therefore come before the command. Only the last subcommand may have flags after its arguments.

use super::tree::{self, Action, Command, HELP, Path, ROOT};
use crate::cli::{
    flags::{self as go_flags, Shape, Value},
    gnu_flags::{Flag, Flags, Kind},
};

/// One invocation of a v2 command: its parsed flags and arguments.
#[derive(Debug)]
pub struct Call {
    /// The global flags, which come before the command.
    pub global: Flags,
    /// The command's own flags and its positional arguments.
    pub flags: Flags,
}

/// The result of parsing an etcdctl v2 command line.
#[derive(Debug)]
pub enum Parsed {
    Run(Action, Call),
    Help(Path),
    Version,
    /// The line has this word where a command was expected, and there is no such command.
    Unknown(String),
    /// The flags of a command are invalid. Holds the path to that command and the error message.
    Misused(Path, String),
}

pub fn parse(line: &[String]) -> Parsed {
    let mut path: Path = Vec::new();
    let mut command = &ROOT;
    let mut words = line.to_vec();
    let mut global = None;
    loop {
        path.push(command);
        let flags = match read_flags(command, &words) {
            Ok(flags) if flags.is_on("help") => return Parsed::Help(path),
            Ok(flags) if flags.is_on("version") => return Parsed::Version,
            Ok(flags) => flags,
            Err(error) => return Parsed::Misused(path, error),
        };
        if let Some(action) = command.action {
            return Parsed::Run(action, Call { global: global.unwrap_or_default(), flags });
        }

        let mut rest = flags.args.iter().map(String::as_str).peekable();
        let asks_for_help = rest.next_if(|word| matches!(*word, "help" | "h")).is_some();
        let word = match rest.next() {
            None | Some("" | "help" | "h" | "-h" | "--help") => return Parsed::Help(path),
            Some(word) => word,
        };
        match command.children.iter().find(|child| child.name == word) {
            Some(child) => command = child,
            None => return Parsed::Unknown(word.into()),
        }
        if asks_for_help {
            path.push(command);
            return Parsed::Help(path);
        }

        words = rest.map(String::from).collect();
        // Only the first flags, those of the root command, are the global ones.
        global.get_or_insert(flags);
    }
}

/// Parses the flags of `command` from `words`. The remaining words become the positional arguments.
fn read_flags(command: &Command, words: &[String]) -> Result<Flags, String> {
    let known: Vec<Flag> = command.flags.iter().copied().chain([HELP]).collect();
    let mut spellings = Vec::new();
    for flag in &known {
        for name in names(flag) {
            spellings.push(go_flag(name, flag.kind));
        }
    }
    let words = if command.action.is_some() { flags_first(&spellings, words) } else { words.to_vec() };

    let mut given: Vec<(&str, String)> = Vec::new();
    let args = go_flags::split(&spellings.iter().collect::<Vec<_>>(), &words, &mut |flag, value| {
        flag.value.set(&mut (), value).map_err(|why| go_flags::wrong_value(flag, value, why.to_string()))?;
        given.push((flag.name, value.to_owned()));
        Ok(())
    })
    .map_err(|error| error.to_string())?;

    let mut flags = Flags::new(known.iter().copied());
    flags.args = args;
    for flag in &known {
        let used: Vec<_> = names(flag).filter(|name| given.iter().any(|(used, _)| used == name)).collect();
        if let [name, alias] = used[..] {
            return Err(format!("Cannot use two forms of the same flag: {alias} {name}"));
        }
        for (_, value) in given.iter().filter(|(name, _)| used.contains(name)) {
            flags.set_from(flag.name, value);
        }
    }
    Ok(flags)
}

/// Returns the name of `flag`, and then its alias if it has one.
fn names(flag: &Flag) -> impl Iterator<Item = &'static str> {
    [flag.name].into_iter().chain(tree::alias(flag))
}

/// Builds a Go-style flag definition that validates a value of `kind` but does not store it.
fn go_flag(name: &'static str, kind: Kind) -> go_flags::Flag<()> {
    let shape = match kind {
        Kind::Bool => Shape::Bool,
        Kind::Int => Shape::Int,
        Kind::Duration => Shape::Duration,
        Kind::Text | Kind::List => Shape::Text,
    };
    go_flags::Flag { name, value: Value::Ignored(shape), default: "", help: "" }
}

/// Moves the known flags before `--` to the front of `words`, each together with the next word that has no leading
/// dash. A boolean flag also takes such a word along, and that word then ends flag parsing: `ls -r /a -p` ignores `-p`,
/// as etcdctl does.
fn flags_first(known: &[go_flags::Flag<()>], words: &[String]) -> Vec<String> {
    let separator = words.iter().position(|word| word == "--").unwrap_or(words.len());
    let (movable, fixed) = words.split_at(separator);

    let mut flags = Vec::new();
    let mut args = Vec::new();
    let mut wants_value = false;
    for word in movable {
        if is_known_flag(known, word) {
            flags.push(word);
            wants_value = !word.contains('=');
        } else if wants_value && !word.starts_with('-') {
            flags.push(word);
            wants_value = false;
        } else {
            args.push(word);
        }
    }
    flags.into_iter().chain(args).chain(fixed).cloned().collect()
}

/// Returns whether `word` is one of the `known` flags, with or without `=value`.
fn is_known_flag(known: &[go_flags::Flag<()>], word: &str) -> bool {
    let name = word.trim_start_matches('-').split('=').next();
    word.starts_with('-') && known.iter().any(|flag| Some(flag.name) == name)
}
