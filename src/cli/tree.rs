//! A tree of commands and subcommands, shared by `ctl`, `utl` and the proxies. It finds the command that a command line
//! names, and formats usage texts, as cobra does for etcd's tools.
//!
//! A command may be abbreviated to any unambiguous prefix. Flags may come before, between and after the command words.

use std::fmt::Write as _;

use super::{
    fail::{Exit, Failure},
    gnu_flags::{Flag, Kind},
};
use crate::go;

/// The release of etcdctl and etcdutl whose behaviour these tools reproduce, and which they report as their version.
pub const VERSION: &str = "3.5.1";
/// The API version that the `version` commands of `ctl` and `utl` report.
pub const API_VERSION: &str = "3.5";

/// The commands that Kontiki has and etcdctl lacks. They are ignored when resolving an ambiguous prefix, so that
/// etcdctl's abbreviations keep working.
const ADDED: [&str; 6] = ["copy-v2", "export", "import", "top", "trial", "undo"];

/// A command, or a group of subcommands, in the command tree. `A` is the type that identifies which action a command
/// runs.
#[derive(Debug)]
pub struct Command<A: 'static> {
    /// The word that selects this command on the command line.
    pub name: &'static str,
    /// The syntax of the command's arguments, such as `<key> <value>`, as shown in its usage line.
    pub form: &'static str,
    /// The command's one-line description in the help. A command with an empty description is hidden from the help.
    pub about: &'static str,
    /// A longer description of the command for the help, or an empty string.
    pub more: &'static str,
    /// The flags that only this command accepts, and its subcommands don't inherit.
    pub flags: &'static [Flag],
    /// The flags that this command and all its subcommands accept.
    pub shared: &'static [Flag],
    /// The subcommands, in the order in which "Did you mean this?" suggests them.
    pub children: &'static [Command<A>],
    /// The action that the command runs. `None` for a group, which only prints its usage.
    pub action: Option<A>,
}

/// Defines a command that runs `action` and has no subcommands. `form` is the syntax of its arguments for the usage
/// line.
pub const fn leaf<A: Copy>(
    name: &'static str,
    form: &'static str,
    about: &'static str,
    flags: &'static [Flag],
    action: A,
) -> Command<A> {
    Command { name, form, about, more: "", flags, shared: &[], children: &[], action: Some(action) }
}

/// Defines a group of subcommands, which has no action of its own. The subcommands inherit the flags in `shared`.
pub const fn group<A: Copy>(
    name: &'static str,
    about: &'static str,
    shared: &'static [Flag],
    children: &'static [Command<A>],
) -> Command<A> {
    Command { name, form: "<subcommand>", about, more: "", flags: &[], shared, children, action: None }
}

/// The command tree of one program, such as etcdctl or etcdutl.
#[derive(Debug)]
pub struct Program<A: 'static> {
    /// The root command, whose name is the program's name.
    pub root: &'static Command<A>,
}

/// The command that a command line names: its path from the root of the tree, and the rest of the line.
#[derive(Debug)]
pub struct Found<A: 'static> {
    /// The chain of commands from the root to the selected command, including both.
    pub path: Vec<&'static Command<A>>,
    /// The command line without the command names: the flags and arguments that remain to be parsed.
    pub line: Vec<String>,
}

impl<A> Found<A> {
    /// Returns the selected command, which is the last one in `path`.
    pub fn command(&self) -> &'static Command<A> {
        self.path.last().expect("command path is empty")
    }

    /// Returns all flags that the selected command accepts: its own, and those inherited from its ancestors.
    pub fn flags(&self) -> impl Iterator<Item = Flag> + '_ {
        let own = self.command().flags.iter();
        own.chain(self.path.iter().flat_map(|command| command.shared)).copied()
    }

    /// Returns the full name of the selected command without the program name, such as `member add`.
    pub fn name(&self) -> String {
        self.path.iter().skip(1).map(|command| command.name).collect::<Vec<_>>().join(" ")
    }

    /// Returns the index in `line` of the first word that is neither a flag nor a flag's value.
    fn first_word(&self) -> Option<usize> {
        let mut is_value = false;
        for (at, word) in self.line.iter().enumerate() {
            if is_value {
                is_value = false;
                continue;
            }
            if word == "--" {
                return None;
            }
            if let Some(long) = word.strip_prefix("--") {
                let flag = self.flags().find(|flag| flag.name == long);
                is_value = !long.contains('=') && long != "help" && takes_value(flag);
            } else if word.len() > 1 && word.starts_with('-') {
                let letter = word.chars().nth(1);
                let flag = self.flags().find(|flag| flag.short == letter);
                is_value = word.len() == 2 && letter != Some('h') && takes_value(flag);
            } else if !word.is_empty() {
                return Some(at);
            }
        }
        None
    }
}

/// Returns whether `flag` takes a value. An unknown flag, `None`, counts as one that does.
fn takes_value(flag: Option<Flag>) -> bool {
    flag.is_none_or(|flag| flag.kind != Kind::Bool)
}

impl<A> Program<A> {
    /// Returns a `Found` that selects the root command, with all of `line` left to parse.
    pub fn whole(&self, line: Vec<String>) -> Found<A> {
        Found { path: vec![self.root], line }
    }

    /// Finds the command that `line` names. If its first command word is unknown, the error is the complete message,
    /// with suggestions.
    pub fn find(&self, line: &[String]) -> Result<Found<A>, String> {
        let mut found = self.whole(line.to_vec());
        loop {
            let command = found.command();
            if command.children.is_empty() {
                return Ok(found);
            }
            let Some(at) = found.first_word() else { return Ok(found) };
            let word = found.line[at].clone();
            match self.child(command, &word) {
                Some(next) => {
                    found.line.remove(at);
                    found.path.push(next);
                }
                // For an unknown subcommand, select the group, which prints its usage.
                None if found.path.len() > 1 => return Ok(found),
                None => return Err(self.unknown_command_message(&word)),
            }
        }
    }

    /// Returns the subcommand of `command` whose name is `word`, or else the only one whose name starts with `word`.
    fn child(&self, command: &'static Command<A>, word: &str) -> Option<&'static Command<A>> {
        if let Some(exact) = command.children.iter().find(|child| child.name == word) {
            return Some(exact);
        }
        let mut starting: Vec<_> =
            command.children.iter().filter(|child| child.name.starts_with(word)).collect();
        if starting.len() > 1 {
            starting.retain(|child| !ADDED.contains(&child.name));
        }
        match starting[..] {
            [only] => Some(only),
            _ => None,
        }
    }

    fn unknown_command_message(&self, word: &str) -> String {
        let program = self.root.name;
        let mut text = format!("unknown command {} for \"{program}\"", go::quote(word.as_bytes()));
        let lower = word.to_lowercase();

        let mut suggestions = Vec::new();
        for command in self.root.children {
            let name = command.name;
            // Many words are within two edits of a short added name. Allow fewer edits, since etcdctl suggests nothing
            // for them.
            let edits_max = if ADDED.contains(&name) { 2.min(name.len() / 2) } else { 2 };
            if edit_distance(name, &lower) <= edits_max || name.starts_with(&lower) {
                suggestions.push(name);
            }
        }
        // Where etcdctl has suggestions, they stay as they are.
        if suggestions.iter().any(|name| !ADDED.contains(name)) {
            suggestions.retain(|name| !ADDED.contains(name));
        }

        if !suggestions.is_empty() {
            text.push_str("\n\nDid you mean this?\n");
            for name in suggestions {
                let _ = writeln!(text, "\t{name}");
            }
        }
        text
    }
}

/// Returns the Levenshtein edit distance between `a` and `b`.
fn edit_distance(a: &str, b: &str) -> usize {
    let b: Vec<char> = b.chars().collect();
    let mut row: Vec<usize> = (0..=b.len()).collect();
    for (i, x) in a.chars().enumerate() {
        let mut diagonal = std::mem::replace(&mut row[0], i + 1);
        for (j, y) in b.iter().enumerate() {
            let cost = diagonal + usize::from(x != *y);
            diagonal = row[j + 1];
            row[j + 1] = cost.min(diagonal + 1).min(row[j] + 1);
        }
    }
    row[b.len()]
}

/// Returns the usage text of a command, in the layout of etcd and etcdutl.
pub fn usage<A>(found: &Found<A>) -> String {
    let command = found.command();
    let path = found.path.iter().map(|command| command.name).collect::<Vec<_>>().join(" ");
    let mut out = match command.action {
        None => format!("Usage:\n  {path} [command]\n\nAvailable Commands:\n"),
        Some(_) if command.form.is_empty() => format!("Usage:\n  {path} [flags]\n"),
        Some(_) => format!("Usage:\n  {path} {} [flags]\n", command.form),
    };
    if !command.more.is_empty() {
        let _ = writeln!(out, "\nDescription:\n  {}", command.more.replace('\n', "\n  "));
    }

    let mut children: Vec<_> = command.children.iter().filter(|child| !child.about.is_empty()).collect();
    children.sort_by_key(|child| child.name);
    for child in children {
        let _ = writeln!(out, "  {:<11} {}", child.name, child.about);
    }

    let help = format!("help for {}", command.name);
    let mut own: Vec<_> =
        command.flags.iter().chain(command.shared).map(|flag| (form(flag), about(flag))).collect();
    own.push((form(&Flag::switch("help", "").short('h')), help));
    let _ = write!(out, "\nFlags:\n{}", columns(own));

    let parents = &found.path[..found.path.len() - 1];
    let mut inherited = Vec::new();
    for flag in parents.iter().flat_map(|parent| parent.shared) {
        let is_shadowed = command.flags.iter().any(|own| own.name == flag.name);
        if !is_shadowed {
            inherited.push((form(flag), about(flag)));
        }
    }
    if !inherited.is_empty() {
        let _ = write!(out, "\nGlobal Flags:\n{}", columns(inherited));
    }
    if command.action.is_none() {
        let _ = writeln!(out, "\nUse \"{path} [command] --help\" for more information about a command.");
    }
    out
}

/// Prints the error `text` and the command's usage for an invalid command line. Returns a failure with the same text,
/// so the error is printed a second time at exit.
pub fn report_usage_error<A>(found: &Found<A>, text: String) -> Failure {
    diag!("Error: {text}\n{}", usage(found));
    Failure::new(Exit::Error, text)
}

fn form(flag: &Flag) -> String {
    let short = match flag.short {
        Some(short) => format!("-{short}, "),
        None => "    ".into(),
    };
    let kind = match flag.kind {
        Kind::Bool => "",
        Kind::Text => " string",
        Kind::Int => " int",
        Kind::Duration => " duration",
        Kind::List => " strings",
    };
    format!("  {short}--{}{kind}", flag.name)
}

fn about(flag: &Flag) -> String {
    match (flag.kind, flag.default) {
        (_, "") | (Kind::Bool, "false") | (Kind::Int, "0") => flag.about.into(),
        (Kind::Text, default) => format!("{} (default {default:?})", flag.about),
        (_, default) => format!("{} (default {default})", flag.about),
    }
}

/// Formats `(flag syntax, description)` pairs as two aligned columns, sorted by the flags' long names.
fn columns(mut rows: Vec<(String, String)>) -> String {
    rows.sort_by_key(|(form, _)| form.split_once("--").map(|(_, name)| name.to_owned()));
    let width = rows.iter().map(|(form, _)| form.len()).max().unwrap_or(0) + 3;
    rows.iter().map(|(form, about)| format!("{form:width$}{about}\n")).collect()
}
