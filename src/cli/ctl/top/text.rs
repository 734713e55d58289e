//! Figures and names as short texts, and lines that are safe to show on a terminal.

use std::{collections::BTreeMap, fmt::Write as _};

use console::measure_text_width;

use crate::{go, wire::kontikipb as pb};

/// A key can have megabytes, and no line is that long.
const KEY_BYTES_MAX: usize = 400;

/// How a line stands out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tone {
    Plain,
    Faint,
    Title,
    Header,
    Warning,
    Critical,
}

/// A line without control characters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    text: String,
    pub tone: Tone,
}

impl Line {
    /// Escapes the text, and cuts it to `width` columns.
    pub fn new(tone: Tone, text: &str, width: usize) -> Self {
        Self { text: cut(&escape(text), width).trim_end().into(), tone }
    }

    pub fn blank() -> Self {
        Self { text: String::new(), tone: Tone::Plain }
    }

    /// Breaks a text between words. Lines after the first are indented by two more than `indent`.
    pub fn wrapped(tone: Tone, indent: usize, text: &str, width: usize) -> Vec<Self> {
        let (mut lines, mut line, mut has_word) = (Vec::new(), " ".repeat(indent), false);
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

/// Replaces what a terminal would act on, or would not show, by Go's escapes. Doing it twice changes nothing.
pub fn escape(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for letter in text.chars() {
        if go::printable(letter) { out.push(letter) } else { go::quote_char(letter, &mut out) }
    }
    out
}

/// At most `width` columns of an escaped text.
pub fn cut(text: &str, width: usize) -> String {
    if width == 0 { String::new() } else { console::truncate_str(text, width, "…").into_owned() }
}

/// Escapes each name, and shortens it in the middle to its width. Names that would then look alike lose their common start.
pub fn abbreviate<'n>(names: impl Iterator<Item = (&'n str, usize)>) -> Vec<String> {
    /// Each round splits the groups of names that look alike.
    const ROUNDS_MAX: usize = 8;
    let (names, widths): (Vec<String>, Vec<usize>) = names.map(|(name, width)| (escape(name), width)).unzip();
    let mut short: Vec<String> =
        names.iter().zip(&widths).map(|(name, width)| cut_middle(name, *width)).collect();
    for _ in 0..ROUNDS_MAX {
        let mut alike = BTreeMap::<String, Vec<usize>>::new();
        short.iter().enumerate().for_each(|(at, text)| alike.entry(text.clone()).or_default().push(at));
        for group in alike.into_values() {
            let first = &names[group[0]];
            let others = group.iter().map(|at| &names[*at]).filter(|name| *name != first);
            let common =
                others.map(|name| name.chars().zip(first.chars()).take_while(|(a, b)| a == b).count());
            let Some(common) = common.min() else { continue };
            for at in group {
                let rest: String = names[at].chars().skip(common.saturating_sub(widths[at] / 8)).collect();
                short[at] = cut_middle(&format!("…{rest}"), widths[at]);
            }
        }
    }
    short
}

fn cut_middle(text: &str, width: usize) -> String {
    if measure_text_width(text) <= width {
        return text.into();
    }
    let backwards: String = text.chars().rev().collect();
    let tail = console::truncate_str(&backwards, width / 2, "");
    cut(text, width - width / 2).chars().chain(tail.chars().rev()).collect()
}

/// A key as in a Go string, without the quotes. No two keys have the same text.
pub fn whole_key(key: &[u8]) -> String {
    let quoted = go::quote(key);
    quoted[1..quoted.len() - 1].replace("\\\"", "\"")
}

/// The same for a table. `hex` is etcdctl's `--hex`.
pub fn key(key: &[u8], hex: bool) -> String {
    let start = &key[..key.len().min(KEY_BYTES_MAX)];
    let text =
        if hex { start.iter().map(|byte| format!("\\x{byte:02x}")).collect() } else { whole_key(start) };
    if start.len() < key.len() { text + "…" } else { text }
}

/// `user@host agent`, or as much of it as is known.
pub fn caller(caller: Option<&pb::Caller>) -> String {
    let Some(pb::Caller { user, host, agent }) = caller else { return "(unknown)".into() };
    let at = if user.is_empty() || host.is_empty() { "" } else { "@" };
    format!("{user}{at}{host} {agent}").trim().into()
}

/// `1,234,567`.
pub fn count(number: u64) -> String {
    let digits = number.to_string();
    let groups = digits.as_bytes().rchunks(3).rev().map(String::from_utf8_lossy);
    groups.collect::<Vec<_>>().join(",")
}

/// A rate, with a decimal if it is small.
pub fn rate(rate: f64) -> String {
    match rate {
        ..=0.0 => "0".into(),
        ..0.05 => "<0.1".into(),
        ..9.95 => format!("{rate:.1}"),
        _ => count(rate.round() as u64),
    }
}

/// `250µs`, `12ms`, `1.5s`, `3m20s`, `5h07m`, `2d03h`.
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
