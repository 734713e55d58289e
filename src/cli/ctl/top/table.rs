//! The generic table widget of `ctl top`. It sorts rows, nests them as a tree, and drops columns and shortens names to
//! fit the terminal's width. The `tables` module supplies the contents.

use console::{Alignment, measure_text_width, pad_str};

use super::text::{self, Line, Tone};
use crate::go;

/// The minimum width reserved for the name column of a table; optional columns are dropped to provide it. Longer names
/// may reserve up to half of the line.
const NAME_WIDTH_MIN: usize = 24;
/// The maximum width of a text cell, in terminal columns. It does not apply to the name column.
const COLUMN_WIDTH_MAX: usize = 30;
const GAP: &str = "  ";
/// The maximum number of indentation levels for nested rows. Deeper prefixes are not indented further.
const DEPTH_MAX: usize = 8;

/// A table column: its title, and its rank for being dropped when the terminal is too narrow. The highest rank is
/// dropped first, and rank 0 never.
pub struct Column(pub &'static str, pub u8);

pub struct Cell {
    text: String,
    /// The number by which the cell is sorted, or `None` for a text cell. Numeric cells are right-aligned and text
    /// cells left-aligned.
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

    /// Returns a numeric cell for an unknown value, which is shown as `-`.
    pub fn unknown() -> Self {
        Self::figure("-".into(), -1.0)
    }
}

pub struct Row {
    pub cells: Vec<Cell>,
    /// The name of the row, such as a prefix or a client. It is shown in the last column, which takes the remaining
    /// width.
    pub name: String,
    /// The index of the row under which this row is nested, such as that of the enclosing prefix.
    pub parent: Option<usize>,
    /// Additional lines of text shown below the row, if the layout includes details.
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
    /// The heading of the name column, which also serves as the table's title.
    pub title: String,
    pub rows: Vec<Row>,
    /// The index of the column by which the rows are sorted, in descending order. With `None`, the rows keep their
    /// order.
    pub sort: Option<usize>,
    /// The message shown instead of the table if it has no rows.
    pub empty: String,
}

/// The limits for rendering a table: the width in terminal columns, the maximum number of rows, and whether to show the
/// rows' details.
#[derive(Clone, Copy)]
pub struct Layout {
    pub width: usize,
    pub rows: usize,
    pub details: bool,
}

impl Table {
    /// Returns the index of the next numeric column after the current sort column, wrapping around. Returns `None` if
    /// the table has no rows or no numeric column.
    pub fn next_sort(&self) -> Option<usize> {
        let count = self.columns.len();
        let first = self.rows.first()?;
        let after = self.sort.map_or(0, |sort| sort + 1);
        (after..after + count).map(|at| at % count).find(|at| first.cells[*at].value.is_some())
    }

    /// Renders the table's header and its top `layout.rows` rows by the sort column.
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
            if layout.details {
                for detail in row.details.iter() {
                    lines.extend(Line::wrapped(Tone::Faint, 4, detail, layout.width));
                }
            }
        }
        lines
    }

    /// Returns the index and nesting depth of the `count` top rows by the sort column, in display order: parents before
    /// their children, and siblings in descending order.
    fn largest(&self, count: usize) -> Vec<(usize, usize)> {
        let mut order: Vec<usize> = (0..self.rows.len()).collect();
        if let Some(column) = self.sort {
            let value = |at: &usize| self.rows[*at].cells[column].value.unwrap_or_default();
            order.sort_by(|a, b| value(b).total_cmp(&value(a)));
        }
        let mut chosen = vec![false; order.len()];
        order.iter().take(count).for_each(|at| chosen[*at] = true);
        let mut stack = Vec::new();
        let mut children = vec![Vec::new(); order.len()];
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

    /// Returns the index and width of each column to show for the rows `shown`. Optional columns are dropped until the
    /// total width fits `room`.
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
