//! Parses GNU-style flags as etcdctl does: flags may appear anywhere on the line, as `--x=v` or `--x v`; short flags
//! may be bundled; `--` ends the flags. Unknown flags and invalid values are rejected with etcdctl's messages, which
//! scripts may match.
//!
//! clap is not used, because its grammar (no bundled value after `=`), messages and exit codes differ. A command
//! declares a table of [`Flag`]s, and [`Flags`] holds the parsed result.

use std::{collections::BTreeMap, time::Duration};

use super::size;
use crate::go;

/// The type of a flag's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// A boolean, given as `--flag`, `--flag=true` or `--flag=false`.
    Bool,
    /// An arbitrary string.
    Text,
    /// A 64-bit integer. Flags that take a size in bytes also accept a unit: see [`size::without_unit`].
    Int,
    /// A duration with its unit, such as `5s`.
    Duration,
    /// A comma-separated list of strings. Repeating the flag appends to the list.
    List,
}

/// The definition of a GNU-style flag that a command accepts.
#[derive(Clone, Copy, Debug)]
pub struct Flag {
    /// The flag's long name, without the leading dashes.
    pub name: &'static str,
    /// The flag's one-letter name, if it has one.
    pub short: Option<char>,
    /// The type of the flag's value.
    pub kind: Kind,
    /// The flag's default value, written as it would be on the command line.
    pub default: &'static str,
    /// The flag's one-line description in the help.
    pub about: &'static str,
}

impl Flag {
    /// Defines a flag that has only a long name.
    pub const fn new(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Self {
        Self { name, short: None, kind, default, about }
    }

    /// Defines a boolean flag that defaults to false.
    pub const fn switch(name: &'static str, about: &'static str) -> Self {
        Self::new(name, Kind::Bool, "false", about)
    }

    /// Returns this flag with the one-letter name `short` added.
    pub const fn short(self, short: char) -> Self {
        Self { short: Some(short), ..self }
    }

    /// Checks that `value` parses as this flag's type. The error message is the same as etcdctl's.
    fn check(&self, value: &str) -> Result<(), String> {
        let checked = match self.kind {
            Kind::Bool => go::parse_bool(value).map(drop),
            Kind::Int => go::parse_int(value, 0).map(drop),
            Kind::Duration => go::parse_duration(value).map(drop),
            Kind::Text | Kind::List => Ok(()),
        };
        checked.map_err(|why| {
            let shown = match self.short {
                Some(short) => format!("-{short}, --{}", self.name),
                None => format!("--{}", self.name),
            };
            format!(
                "invalid argument {} for {} flag: {why}",
                go::quote(value.as_bytes()),
                go::quote(shown.as_bytes())
            )
        })
    }
}

/// The reason why parsing a command line did not produce flags to run with.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refused {
    /// `-h` or `--help` was given.
    Help,
    /// The command line is invalid; the string is the error message to print.
    Text(String),
}

/// The parsed flags and positional arguments of one command line.
#[derive(Debug, Default)]
pub struct Flags {
    known: Vec<Flag>,
    given: BTreeMap<&'static str, String>,
    /// Every `(flag name, value)` pair in the order given, including those of repeated flags.
    values: Vec<(&'static str, String)>,
    /// The positional arguments, in order.
    pub args: Vec<String>,
    /// The number of positional arguments before `--`, or `None` if the line has no `--`.
    pub before_dash: Option<usize>,
}

impl Flags {
    /// Creates a flag set in which all `known` flags have their default values.
    pub fn new(known: impl IntoIterator<Item = Flag>) -> Self {
        Self { known: known.into_iter().collect(), ..Self::default() }
    }

    /// Parses the words of `line`, accepting the flags in `known`.
    pub fn parse(known: impl IntoIterator<Item = Flag>, line: &[String]) -> Result<Self, Refused> {
        let mut flags = Self::new(known);
        let mut rest = line.iter();
        while let Some(word) = rest.next() {
            if word == "--" {
                flags.before_dash = Some(flags.args.len());
                flags.args.extend(rest.by_ref().cloned());
            } else if let Some(long) = word.strip_prefix("--") {
                flags.parse_long(long, &mut rest)?;
            } else if word.len() > 1 && word.starts_with('-') {
                flags.parse_shorts(&word[1..], &mut rest)?;
            } else {
                flags.args.push(word.clone());
            }
        }
        Ok(flags)
    }

    fn parse_long<'a>(
        &mut self,
        text: &str,
        rest: &mut impl Iterator<Item = &'a String>,
    ) -> Result<(), Refused> {
        let (name, value) = match text.split_once('=') {
            Some((name, value)) => (name, Some(value.to_string())),
            None => (text, None),
        };
        if name.is_empty() || name.starts_with('-') {
            return Err(Refused::Text(format!("bad flag syntax: --{text}")));
        }
        let Some(flag) = self.known.iter().find(|flag| flag.name == name).copied() else {
            return Err(if name == "help" {
                Refused::Help
            } else {
                Refused::Text(format!("unknown flag: --{name}"))
            });
        };
        let value = match (value, flag.kind) {
            (Some(value), _) => value,
            (None, Kind::Bool) => "true".into(),
            (None, _) => match rest.next() {
                Some(value) => value.clone(),
                None => return Err(Refused::Text(format!("flag needs an argument: --{name}"))),
            },
        };
        self.set(flag, &value).map_err(Refused::Text)
    }

    fn parse_shorts<'a>(
        &mut self,
        bundle: &str,
        rest: &mut impl Iterator<Item = &'a String>,
    ) -> Result<(), Refused> {
        let mut letters = bundle.chars();
        while let Some(letter) = letters.next() {
            let Some(flag) = self.known.iter().find(|flag| flag.short == Some(letter)).copied() else {
                return Err(match letter {
                    'h' => Refused::Help,
                    _ => Refused::Text(format!("unknown shorthand flag: '{letter}' in -{bundle}")),
                });
            };
            let tail = letters.as_str();
            let value = match (tail.strip_prefix('='), flag.kind) {
                (Some(value), _) => value.to_string(),
                (None, Kind::Bool) => {
                    self.set(flag, "true").map_err(Refused::Text)?;
                    continue;
                }
                (None, _) if !tail.is_empty() => tail.to_string(),
                (None, _) => match rest.next() {
                    Some(value) => value.clone(),
                    None => {
                        return Err(Refused::Text(format!(
                            "flag needs an argument: '{letter}' in -{bundle}"
                        )));
                    }
                },
            };
            return self.set(flag, &value).map_err(Refused::Text);
        }
        Ok(())
    }

    /// Validates and stores the value of `flag`. A repeated list flag appends to its list; any other flag overwrites
    /// its value.
    fn set(&mut self, flag: Flag, value: &str) -> Result<(), String> {
        let bytes = if flag.kind == Kind::Int { size::without_unit(flag.name, value) } else { None };
        let value = bytes.as_deref().unwrap_or(value);
        flag.check(value)?;
        self.values.push((flag.name, value.to_string()));
        match (flag.kind, self.given.get_mut(flag.name)) {
            (Kind::List, Some(list)) => {
                list.push(',');
                list.push_str(value);
            }
            _ => {
                self.given.insert(flag.name, value.to_string());
            }
        }
        Ok(())
    }

    /// Sets a flag from a source other than this parser, such as an environment variable. Returns false if the flag is
    /// unknown or the value is invalid.
    pub fn set_from(&mut self, name: &str, value: &str) -> bool {
        match self.known.iter().find(|flag| flag.name == name).copied() {
            Some(flag) => self.set(flag, value).is_ok(),
            None => false,
        }
    }

    /// Returns whether the flag `name` was set explicitly.
    pub fn is_given(&self, name: &str) -> bool {
        self.given.contains_key(name)
    }

    /// Returns the value of the flag `name` as text, or its default if it was not given. Returns an empty string for an
    /// unknown flag.
    pub fn text(&self, name: &str) -> &str {
        match self.given.get(name) {
            Some(value) => value,
            None => self.known.iter().find(|flag| flag.name == name).map_or("", |flag| flag.default),
        }
    }

    /// Returns the name and value of each flag that was set explicitly.
    pub(crate) fn texts(&self) -> impl Iterator<Item = (&str, &str)> {
        self.given.iter().map(|(name, value)| (*name, value.as_str()))
    }

    /// Returns the value of the boolean flag `name`.
    pub fn is_on(&self, name: &str) -> bool {
        go::parse_bool(self.text(name)).unwrap_or(false)
    }

    /// Returns the value of the integer flag `name`.
    pub fn int(&self, name: &str) -> i64 {
        go::parse_int(self.text(name), 0).unwrap_or(0)
    }

    /// Returns the value of the duration flag `name`.
    pub fn duration(&self, name: &str) -> Duration {
        go::parse_duration(self.text(name)).unwrap_or(Duration::ZERO)
    }

    /// Returns one value for each occurrence of the repeatable flag `name`. Values are not split at commas.
    pub fn occurrences(&self, name: &str) -> Vec<String> {
        self.values.iter().filter(|(flag, _)| *flag == name).map(|(_, value)| value.clone()).collect()
    }

    /// Returns the value of the flag `name` split at commas. An empty value gives an empty list.
    pub fn list(&self, name: &str) -> Vec<String> {
        match self.text(name) {
            "" => Vec::new(),
            text => text.split(',').map(String::from).collect(),
        }
    }
}

/// Prints a warning if a put has arguments after the key and the value. This is not an error, because etcdctl silently
/// ignores them and scripts may rely on that.
pub fn warn_of_surplus(flags: &Flags) {
    if flags.args.iter().skip(2).any(|word| !word.is_empty()) {
        diag!("Warning: the value is the second argument only. The arguments after it are ignored.");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KNOWN: [Flag; 5] = [
        Flag::new("write-out", Kind::Text, "simple", "").short('w'),
        Flag::switch("interactive", "").short('i'),
        Flag::new("endpoints", Kind::List, "127.0.0.1:2379", ""),
        Flag::new("rev", Kind::Int, "0", ""),
        Flag::new("dial-timeout", Kind::Duration, "2s", ""),
    ];

    fn parse(line: &[&str]) -> Result<Flags, Refused> {
        Flags::parse(KNOWN, &line.iter().map(|word| word.to_string()).collect::<Vec<_>>())
    }

    fn refusal(line: &[&str]) -> String {
        match parse(line) {
            Err(Refused::Text(text)) => text,
            other => panic!("{line:?} gave {other:?}"),
        }
    }

    #[test]
    fn flags_are_accepted_anywhere_before_double_dash() {
        let flags = parse(&[
            "a",
            "-iw",
            "json",
            "--rev=0x10",
            "b",
            "--endpoints",
            "x,y",
            "--endpoints=z",
            "--",
            "-k",
        ])
        .expect("a good line");
        assert_eq!(flags.args, ["a", "b", "-k"]);
        assert_eq!(flags.before_dash, Some(2));
        assert!(flags.is_on("interactive"));
        assert_eq!((flags.text("write-out"), flags.int("rev")), ("json", 16));
        assert_eq!(flags.list("endpoints"), ["x", "y", "z"]);
        assert_eq!(flags.duration("dial-timeout"), Duration::from_secs(2));
        assert!(!flags.is_given("dial-timeout"));
    }

    #[test]
    fn a_short_flag_takes_its_value_in_three_ways() {
        for line in [&["-wjson"][..], &["-w=json"], &["-w", "json"]] {
            assert_eq!(parse(line).expect("a good line").text("write-out"), "json");
        }
    }

    #[test]
    fn an_empty_list_is_empty() {
        assert!(parse(&["--endpoints="]).expect("a good line").list("endpoints").is_empty());
    }

    #[test]
    fn error_messages_match_etcdctl() {
        assert_eq!(refusal(&["--nosuch"]), "unknown flag: --nosuch");
        assert_eq!(refusal(&["-k"]), "unknown shorthand flag: 'k' in -k");
        assert_eq!(refusal(&["-ik"]), "unknown shorthand flag: 'k' in -ik");
        assert_eq!(refusal(&["--rev"]), "flag needs an argument: --rev");
        assert_eq!(refusal(&["-w"]), "flag needs an argument: 'w' in -w");
        assert_eq!(refusal(&["--=x"]), "bad flag syntax: --=x");
        assert_eq!(
            refusal(&["--rev=abc"]),
            "invalid argument \"abc\" for \"--rev\" flag: strconv.ParseInt: parsing \"abc\": invalid syntax"
        );
        assert_eq!(
            refusal(&["-i=maybe"]),
            "invalid argument \"maybe\" for \"-i, --interactive\" flag: strconv.ParseBool: parsing \"maybe\": invalid syntax"
        );
        assert_eq!(
            refusal(&["--dial-timeout=1"]),
            "invalid argument \"1\" for \"--dial-timeout\" flag: time: missing unit in duration \"1\""
        );
        assert_eq!(parse(&["-h"]).expect_err("help"), Refused::Help);
        assert_eq!(parse(&["x", "--help"]).expect_err("help"), Refused::Help);
    }
}
