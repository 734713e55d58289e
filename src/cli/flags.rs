//! Parses flags as Go's `flag` package does, because that is what the etcd server uses.
//!
//! `-x v`, `--x v`, `-x=v` and `--x=v` are equivalent. A boolean flag does not consume the next word (`--x`,
//! `--x=false`). Parsing stops at the first word that is not a flag. Numbers may be written as `0x10`, and durations as
//! `1h30m`. The error messages are the same as Go's.

use std::time::Duration;

use thiserror::Error;

use super::size;
use crate::{
    go::{self, NotNumber},
    membership::urls::Url,
};

/// The definition of a Go-style flag that stores its value in an options struct of type `T`.
pub struct Flag<T: 'static> {
    /// The flag's name, without the leading dashes.
    pub name: &'static str,
    /// The type of the flag's value, and the function that stores the value in the options.
    pub value: Value<T>,
    /// The flag's default value, written as it would be on the command line.
    pub default: &'static str,
    /// The help text: what the flag does, or why it has no effect. Empty for a flag that needs no description.
    pub help: &'static str,
}

impl<T> Flag<T> {
    /// Returns this flag with its default set to `value`.
    pub const fn by_default(mut self, value: &'static str) -> Self {
        self.default = value;
        self
    }

    /// Returns the flag's default value as the help shows it: `false` for a boolean flag with no explicit default.
    pub fn default_text(&self) -> &'static str {
        if self.default.is_empty() && self.value.is_bool() { "false" } else { self.default }
    }

    /// Parses `text` and stores it in `options`, like [`Value::set`]. Flags that take a size in bytes also accept a
    /// unit, such as `8GiB`.
    pub(super) fn set(&self, options: &mut T, text: &str) -> Result<(), ValueError> {
        match size::without_unit(self.name, text) {
            Some(bytes) => self.value.set(options, &bytes),
            None => self.value.set(options, text),
        }
    }
}

/// The type of a flag's value. Most variants hold a function that stores the parsed value in the options `T`.
#[allow(missing_docs)]
pub enum Value<T: 'static> {
    Bool(fn(&mut T, bool)),
    Uint(fn(&mut T, u64)),
    Int(fn(&mut T, i64)),
    /// A Go duration such as `1h30m`. A negative duration is stored as zero.
    Duration(fn(&mut T, Duration)),
    Text(fn(&mut T, &str)),
    /// A comma-separated list of URLs, with duplicates removed. An empty value keeps the default.
    Urls(fn(&mut T, Vec<Url>)),
    /// A comma-separated list of origin URLs, or `*` for any origin. An empty value also means `*`.
    Origins(fn(&mut T, Vec<String>)),
    /// A comma-separated list of strings, with duplicates and empty items removed.
    List(fn(&mut T, Vec<String>)),
    Choice(&'static [&'static str], fn(&mut T, &str)),
    /// A string that the function both validates and stores. The function's error is a complete message for the user.
    Ruled(fn(&mut T, &str) -> Result<(), String>),
    /// A value that is checked for syntax and then discarded, for a flag that has no effect.
    Ignored(Shape),
    /// The value of a flag whose feature is not supported. Only the listed values, which have no effect, and `false`
    /// for a boolean are accepted.
    Unsupported(Shape, &'static [&'static str]),
}

/// The syntax that the value of an ignored or unsupported flag must have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Shape {
    Bool,
    Uint,
    Int,
    Duration,
    Text,
    /// Accepts any value after `=`, or no value. Like a boolean flag, the flag never consumes the next word.
    Anything,
}

/// An error in parsing Go-style flags. It is printed together with the command's usage.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub enum FlagError {
    #[error("flag provided but not defined: -{0}")]
    Unknown(String),
    #[error("flag needs an argument: -{0}")]
    NoValue(String),
    #[error("bad flag syntax: {0}")]
    Syntax(String),
    #[error("invalid value {value:?} for flag -{flag}: {why}")]
    Value { flag: String, value: String, why: String },
    #[error("invalid boolean value {value:?} for -{flag}: {why}")]
    Bool { flag: String, value: String, why: String },
    /// `-h` or `--help` was given. The caller prints the help and does not treat this as a failure.
    #[error("help requested")]
    Help,
}

/// The reason why a flag's value was rejected.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ValueError {
    /// The value is malformed; the string says how.
    #[error("{0}")]
    Malformed(String),
    /// The value enables a feature that Kontiki does not support.
    #[error("not supported")]
    Unsupported,
}

impl<T> Value<T> {
    pub(super) fn is_bool(&self) -> bool {
        match self {
            Self::Bool(_) => true,
            Self::Ignored(shape) | Self::Unsupported(shape, _) => {
                matches!(shape, Shape::Bool | Shape::Anything)
            }
            Self::Uint(_)
            | Self::Int(_)
            | Self::Duration(_)
            | Self::Text(_)
            | Self::Urls(_)
            | Self::Origins(_)
            | Self::List(_)
            | Self::Choice(..)
            | Self::Ruled(_) => false,
        }
    }

    /// Parses `text` according to this value type, and stores the result in `options`.
    pub fn set(&self, options: &mut T, text: &str) -> Result<(), ValueError> {
        match self {
            Self::Bool(set) => set(options, read_bool(text)?),
            Self::Uint(set) => set(options, read_uint(text)?),
            Self::Int(set) => set(options, read_int(text)?),
            Self::Duration(set) => set(options, read_duration(text)?),
            Self::Text(set) => set(options, text),
            Self::Urls(set) => {
                if !text.is_empty() {
                    set(options, read_urls(text)?);
                }
            }
            Self::Origins(set) => match text {
                "" | "*" => set(options, vec!["*".into()]),
                _ => set(options, read_urls(text)?.iter().map(Url::to_string).collect()),
            },
            Self::List(set) => set(options, read_list(text)),
            Self::Choice(choices, set) if choices.contains(&text) => set(options, text),
            Self::Choice(..) => return Err(malformed("invalid value")),
            Self::Ruled(set) => set(options, text).map_err(ValueError::Malformed)?,
            Self::Ignored(shape) => shape.read(text)?,
            Self::Unsupported(shape, harmless) => {
                shape.read(text)?;
                let off = *shape == Shape::Bool && read_bool(text) == Ok(false);
                if !off && !harmless.contains(&text) {
                    return Err(ValueError::Unsupported);
                }
            }
        }
        Ok(())
    }
}

impl Shape {
    fn read(self, text: &str) -> Result<(), ValueError> {
        match self {
            Self::Bool => read_bool(text).map(|_| ()),
            Self::Uint => read_uint(text).map(|_| ()),
            Self::Int => read_int(text).map(|_| ()),
            Self::Duration => read_duration(text).map(|_| ()),
            Self::Text | Self::Anything => Ok(()),
        }
    }
}

/// The callback that [`split`] calls for each flag on the command line, with the flag's unparsed value.
pub type Found<'f, 'a, T> = dyn FnMut(&'a Flag<T>, &str) -> Result<(), FlagError> + 'f;

/// Calls `found` with each flag in `args` and its unparsed value. Returns the arguments that follow the flags.
pub fn split<'a, T>(
    flags: &[&'a Flag<T>],
    args: &[String],
    found: &mut Found<'_, 'a, T>,
) -> Result<Vec<String>, FlagError> {
    let mut rest = args.iter();
    while let Some(arg) = rest.next() {
        let name = match arg.strip_prefix("--").or_else(|| arg.strip_prefix('-')) {
            Some("") if arg == "--" => break,
            Some(name) if !name.is_empty() => name,
            Some(_) | None => {
                let mut words = vec![arg.clone()];
                words.extend(rest.cloned());
                return Ok(words);
            }
        };
        if name.starts_with(['-', '=']) {
            return Err(FlagError::Syntax(arg.clone()));
        }
        let (name, value) = match name.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (name, None),
        };
        let Some(flag) = flags.iter().copied().find(|flag| flag.name == name) else {
            let help = matches!(name, "h" | "help");
            return Err(if help { FlagError::Help } else { FlagError::Unknown(name.into()) });
        };
        match value {
            Some(value) => found(flag, value)?,
            None if flag.value.is_bool() => found(flag, "true")?,
            None => {
                let value = rest.next().ok_or_else(|| FlagError::NoValue(name.into()))?;
                found(flag, value)?;
            }
        }
    }
    Ok(rest.cloned().collect())
}

/// Builds the error for a malformed `value` of `flag`. Go words it differently for boolean flags.
pub fn wrong_value<T>(flag: &Flag<T>, value: &str, why: String) -> FlagError {
    let name = flag.name.into();
    let value = value.into();
    if flag.value.is_bool() {
        FlagError::Bool { flag: name, value, why }
    } else {
        FlagError::Value { flag: name, value, why }
    }
}

fn malformed(why: impl ToString) -> ValueError {
    ValueError::Malformed(why.to_string())
}

fn read_bool(text: &str) -> Result<bool, ValueError> {
    go::parse_bool(text).map_err(|_| not_number(NotNumber::Syntax))
}

fn read_uint(text: &str) -> Result<u64, ValueError> {
    go::unsigned(text, 0).map_err(not_number)
}

fn read_int(text: &str) -> Result<i64, ValueError> {
    go::signed(text, 0).map_err(not_number)
}

fn read_duration(text: &str) -> Result<Duration, ValueError> {
    if let Ok(duration) = go::parse_duration(text) {
        return Ok(duration);
    }
    if let Some(number) = text.strip_suffix('d')
        && let Ok(days) = number.parse::<u16>()
    {
        let hours = u32::from(days) * 24;
        return Err(malformed(format!("parse error: the largest unit is h, so write {hours}h")));
    }
    Err(not_number(NotNumber::Syntax))
}

/// Converts a number parsing error into the message that Go's `flag` package uses.
fn not_number(why: NotNumber) -> ValueError {
    malformed(match why {
        NotNumber::Syntax => "parse error",
        NotNumber::Range => "value out of range",
    })
}

fn read_urls(text: &str) -> Result<Vec<Url>, ValueError> {
    let mut urls = Url::parse_list(text).map_err(malformed)?;
    urls.dedup();
    Ok(urls)
}

fn read_list(text: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in text.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        if !words.iter().any(|known| known == word) {
            words.push(word.into());
        }
    }
    words
}
