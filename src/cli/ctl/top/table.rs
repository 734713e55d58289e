//! Sorts the rows of a table, and lays it out for a width.

use console::{Alignment, measure_text_width, pad_str};

use super::text::{self, Line, Tone};
use crate::go;

/// Columns are left out until the names have so much room; long names get up to half of a line.
const NAME_WIDTH_MIN: usize = 24;
/// The widest column besides the names.
const COLUMN_WIDTH_MAX: usize = 30;
const GAP: &str = "  ";
/// Deeper prefixes are not indented further.
const DEPTH_MAX: usize = 8;

/// A column's title, and when it is left out for lack of room: the highest number first, and 0 never.
pub struct Column(pub &'static str, pub u8);

pub struct Cell {
    text: String,
    /// What it is sorted by. Cells without one are aligned to the left.
    value: Option<f64>,
}

impl Cell {
    pub fn text(text: &str) -> Self {
        Self { text: text::cut(&text::escape(text), COLUMN_WIDTH_MAX), value: None }
    }

    pub fn figure(text: String, value: f64) -> Self {
        Self { text, value: Some(value) }
    }

    pub fn count(count: u64) -> Self {
        Self::figure(text::count(count), count as f64)
    }

    pub fn size(bytes: u64) -> Self {
        Self::figure(go::human_size(bytes), bytes as f64)
    }

    pub fn rate(rate: f64) -> Self {
        Self::figure(text::rate(rate), rate)
    }

    pub fn seconds(seconds: f64) -> Self {
        Self::figure(text::seconds(seconds), seconds)
    }

    /// A figure that is not known.
    pub fn unknown() -> Self {
        Self::figure("-".into(), -1.0)
    }
}

pub struct Row {
    pub cells: Vec<Cell>,
    /// It comes last, and takes the room that is left.
    pub name: String,
    /// The row that includes this one.
    pub parent: Option<usize>,
    /// Sentences below it, where there is room.
    pub details: Vec<String>,
    pub tone: Tone,
}

impl Row {
    pub fn new(cells: Vec<Cell>, name: String) -> Self {
        Self { cells, name, parent: None, details: Vec::new(), tone: Tone::Plain }
    }
}

pub struct Table {
    pub columns: &'static [Column],
    /// The title of the names, and so of the table.
    pub title: String,
    pub rows: Vec<Row>,
    /// The column that it is sorted by at first. Without one, the rows stay in their order.
    pub sort: Option<usize>,
    /// Stands in its place if it has no rows.
    pub empty: String,
}

/// How much of a table is shown.
#[derive(Clone, Copy)]
pub struct Layout {
    pub width: usize,
    pub rows: usize,
    pub details: bool,
}

impl Table {
    /// The next column of figures after the one that it is sorted by.
    pub fn next_sort(&self) -> Option<usize> {
        let (count, first) = (self.columns.len(), self.rows.first()?);
        let after = self.sort.map_or(0, |sort| sort + 1);
        (after..after + count).map(|at| at % count).find(|at| first.cells[*at].value.is_some())
    }

    /// The header, and the largest rows.
    pub fn lines(&self, layout: Layout) -> Vec<Line> {
        if self.rows.is_empty() {
            return Line::wrapped(Tone::Faint, 0, &self.empty, layout.width);
        }
        let shown = self.largest(layout.rows);
        let titles: Vec<String> = (self.columns.iter().enumerate())
            .map(|(at, column)| format!("{}{}", if self.sort == Some(at) { "↓" } else { "" }, column.0))
            .collect();
        let indent = |depth: usize| GAP.repeat(depth.min(DEPTH_MAX));
        let longest = shown
            .iter()
            .map(|(at, depth)| indent(*depth).len() + measure_text_width(&self.rows[*at].name))
            .max();
        let reserved = longest.unwrap_or(0).min(layout.width / 2).max(NAME_WIDTH_MIN);
        let widths = self.widths(&titles, &shown, layout.width.saturating_sub(reserved));
        let room = layout.width.saturating_sub(widths.iter().map(|(_, width)| width + GAP.len()).sum());
        let names =
            text::abbreviate(shown.iter().map(|(at, depth)| {
                (self.rows[*at].name.as_str(), room.saturating_sub(indent(*depth).len()))
            }));
        let line = |tone, texts: Vec<&str>, name: &str| {
            let cells = widths.iter().map(|&(at, width)| {
                let is_figure = self.rows[0].cells[at].value.is_some();
                let alignment = if is_figure { Alignment::Right } else { Alignment::Left };
                format!("{}{GAP}", pad_str(texts[at], width, alignment, None))
            });
            Line::new(tone, &(cells.collect::<String>() + name), layout.width)
        };
        let mut title = self.title.clone();
        if shown.len() < self.rows.len() {
            title = format!("{title} ({} of {})", shown.len(), self.rows.len());
        }
        let mut lines = vec![line(Tone::Header, titles.iter().map(String::as_str).collect(), &title)];
        for ((at, depth), name) in shown.into_iter().zip(names) {
            let row = &self.rows[at];
            let name = indent(depth) + &name;
            lines.push(line(row.tone, row.cells.iter().map(|cell| cell.text.as_str()).collect(), &name));
            for detail in row.details.iter().filter(|_| layout.details) {
                lines.extend(Line::wrapped(Tone::Faint, 4, detail, layout.width));
            }
        }
        lines
    }

    /// The `count` largest rows with their depths: each before those that it includes, and otherwise the larger first.
    fn largest(&self, count: usize) -> Vec<(usize, usize)> {
        let mut order: Vec<usize> = (0..self.rows.len()).collect();
        if let Some(column) = self.sort {
            let value = |at: &usize| self.rows[*at].cells[column].value.unwrap_or_default();
            order.sort_by(|a, b| value(b).total_cmp(&value(a)));
        }
        let mut chosen = vec![false; order.len()];
        order.iter().take(count).for_each(|at| chosen[*at] = true);
        let (mut stack, mut children) = (Vec::new(), vec![Vec::new(); order.len()]);
        for &at in order.iter().rev() {
            match self.rows[at].parent {
                Some(parent) => children[parent].push(at),
                None => stack.push((at, 0)),
            }
        }
        let mut shown = Vec::new();
        while let Some((at, depth)) = stack.pop() {
            shown.extend(chosen[at].then_some((at, depth)));
            stack.extend(children[at].iter().map(|child| (*child, depth + usize::from(chosen[at]))));
        }
        shown
    }

    /// The columns that fit, with their widths.
    fn widths(&self, titles: &[String], shown: &[(usize, usize)], room: usize) -> Vec<(usize, usize)> {
        let widest = |column: usize| {
            let texts = shown.iter().map(|(at, _)| &self.rows[*at].cells[column].text);
            texts.chain([&titles[column]]).map(|text| measure_text_width(text)).max().unwrap_or(0)
        };
        let mut widths: Vec<_> = (0..titles.len()).map(|column| (column, widest(column))).collect();
        while widths.iter().map(|(_, width)| width + GAP.len()).sum::<usize>() > room {
            let optional = widths.iter().map(|(column, _)| *column);
            let optional = optional.filter(|at| self.columns[*at].1 > 0 && self.sort != Some(*at));
            let Some(least) = optional.max_by_key(|at| self.columns[*at].1) else { break };
            widths.retain(|(column, _)| *column != least);
        }
        widths
    }
}
