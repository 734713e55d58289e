//! Text formatting for `ctl top`: compact numbers, durations and names, and the [`Line`] type, which escapes text from
//! a server so that it is safe to show on a terminal.

use std::{collections::BTreeMap, fmt::Write as _};

use console::measure_text_width;

use crate::{go, wire::kontikipb as pb};

/// The maximum number of bytes of a key that a table shows. Keys can be megabytes long, far more than fits on a line.
const KEY_BYTES_MAX: usize = 400;

/// The visual emphasis of a line, which the terminal maps to a colour or style.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Faint,
    Title,
    Header,
    Warning,
    Critical,
}

/// A line of output with its emphasis. Control characters in the text are escaped, so it is safe to write to a
/// terminal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    text: String,
    pub tone: Tone,
}

impl Line {
    /// Escapes the text, and cuts it to `width` columns.
    pub fn new(tone: Tone, text: &str, width: usize) -> Self {
        Self { text: truncate(&escape(text), width).trim_end().into(), tone }
    }

    pub fn blank() -> Self {
        Self { text: String::new(), tone: Tone::Plain }
    }

    /// Escapes `text` and word-wraps it to `width` columns. The first line is indented by `indent` spaces, and later
    /// lines by two more.
    pub fn wrapped(tone: Tone, indent: usize, text: &str, width: usize) -> Vec<Self> {
        let mut lines = Vec::new();
        let mut line = " ".repeat(indent);
        let mut has_word = false;
        for word in escape(text).split(' ') {
            if has_word && measure_text_width(&line) + measure_text_width(word) > width {
                lines.push(Self::new(tone, line.trim_end(), width));
                line = " ".repeat(indent + 2);
            }
            let _ = write!(line, "{word} ");
            has_word = true;
        }
        lines.push(Self::new(tone, line.trim_end(), width));
        lines
    }

    pub fn text(&self) -> &str {
        &self.text
    }
}

/// Replaces control characters and other unprintable characters with Go-style escapes. Escaping the result again does
/// not change it.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if go::is_printable(letter) { out.push(letter) } else { go::quote_char(letter, &mut out) }
    }
    out
}

/// Truncates already escaped text to at most `width` terminal columns, ending it with `…` if it was too long.
pub fn truncate(text: &str, width: usize) -> String {
    if width == 0 { String::new() } else { console::truncate_str(text, width, "…").into_owned() }
}

/// Escapes each name and shortens it in the middle to the width paired with it. If different names would then look the
/// same, their common prefix is cut instead.
pub fn abbreviate<'n>(names: impl Iterator<Item = (&'n str, usize)>) -> Vec<String> {
    /// The maximum number of passes that try to make identical-looking shortened names distinct.
    const ROUNDS_MAX: usize = 8;
    let (names, widths): (Vec<String>, Vec<usize>) = names.map(|(name, width)| (escape(name), width)).unzip();
    let mut short: Vec<String> =
        names.iter().zip(&widths).map(|(name, width)| truncate_middle(name, *width)).collect();
    for _ in 0..ROUNDS_MAX {
        let mut alike = BTreeMap::<String, Vec<usize>>::new();
        for (index, text) in short.iter().enumerate() {
            alike.entry(text.clone()).or_default().push(index);
        }
        for group in alike.into_values() {
            let first = &names[group[0]];
            let others = group.iter().map(|index| &names[*index]).filter(|name| *name != first);
            let Some(common) = others.map(|name| common_prefix_chars(name, first)).min() else { continue };
            for index in group {
                let skipped = common.saturating_sub(widths[index] / 8);
                let rest: String = names[index].chars().skip(skipped).collect();
                short[index] = truncate_middle(&format!("…{rest}"), widths[index]);
            }
        }
    }
    short
}

/// Returns the number of characters with which both `first` and `second` begin.
fn common_prefix_chars(first: &str, second: &str) -> usize {
    first.chars().zip(second.chars()).take_while(|(a, b)| a == b).count()
}

fn truncate_middle(text: &str, width: usize) -> String {
    if measure_text_width(text) <= width {
        return text.into();
    }
    let backwards: String = text.chars().rev().collect();
    let tail = console::truncate_str(&backwards, width / 2, "");
    truncate(text, width - width / 2).chars().chain(tail.chars().rev()).collect()
}

/// Formats all of `key` like a Go string literal without the quotes. Different keys always give different text.
pub fn whole_key(key: &[u8]) -> String {
    let quoted = go::quote(key);
    quoted[1..quoted.len() - 1].replace("\\\"", "\"")
}

/// Formats `key` for a table, with Go-style escapes and truncated to `KEY_BYTES_MAX` bytes. With `hex` (etcdctl's
/// `--hex`), every byte is written as `\xNN`.
pub fn key(key: &[u8], hex: bool) -> String {
    let start = &key[..key.len().min(KEY_BYTES_MAX)];
    let text =
        if hex { start.iter().map(|byte| format!("\\x{byte:02x}")).collect() } else { whole_key(start) };
    if start.len() < key.len() { text + "…" } else { text }
}

/// Formats a client as `user@host agent`, omitting the parts that are not known.
pub fn caller(caller: Option<&pb::Caller>) -> String {
    let Some(pb::Caller { user, host, agent }) = caller else { return "(unknown)".into() };
    let at = if user.is_empty() || host.is_empty() { "" } else { "@" };
    format!("{user}{at}{host} {agent}").trim().into()
}

/// Formats `number` with thousands separators, such as `1,234,567`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// Formats a per-second rate: with one decimal place below 10, and as a whole number otherwise.
pub fn rate(rate: f64) -> String {
    match rate {
        ..=0.0 => "0".into(),
        ..0.05 => "<0.1".into(),
        ..9.95 => format!("{rate:.1}"),
        _ => count(rate.round() as u64),
    }
}

/// Formats a duration in seconds compactly, such as `250µs`, `12ms`, `1.5s`, `3m20s`, `5h07m` or `2d03h`.
pub fn seconds(seconds: f64) -> String {
    let whole = seconds.round() as u64;
    match seconds {
        ..=0.0 => "0s".into(),
        ..0.000_999_5 => format!("{:.0}µs", seconds * 1e6),
        ..0.999_5 => format!("{:.0}ms", seconds * 1e3),
        ..9.95 => format!("{seconds:.1}s"),
        _ => match whole {
            ..60 => format!("{whole}s"),
            60..3600 => format!("{}m{:02}s", whole / 60, whole % 60),
            3600..86_400 => format!("{}h{:02}m", whole / 3600, whole / 60 % 60),
            _ => format!("{}d{:02}h", whole / 86_400, whole / 3600 % 24),
        },
    }
}

pub fn percent(part: f64, whole: f64) -> String {
    match 100.0 * part / whole {
        _ if whole <= 0.0 => "-".into(),
        percent if percent > 0.0 && percent < 1.0 => "<1%".into(),
        percent => format!("{percent:.0}%"),
    }
}
