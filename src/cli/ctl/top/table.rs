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
        Self { text: text::truncate(&text::escape(text), COLUMN_WIDTH_MAX), value: None }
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
        let mut titles = Vec::with_capacity(self.columns.len());
        for (index, Column(title, _)) in self.columns.iter().enumerate() {
            let arrow = if self.sort == Some(index) { "↓" } else { "" };
            titles.push(format!("{arrow}{title}"));
        }

        let longest_name =
            shown.iter().map(|entry| entry.indent().len() + measure_text_width(&entry.row.name)).max();
        let reserved = longest_name.unwrap_or(0).min(layout.width / 2).max(NAME_WIDTH_MIN);
        let columns = self.fitting_columns(&titles, &shown, layout.width.saturating_sub(reserved));
        let name_width = layout.width.saturating_sub(total_width(&columns));
        let names = text::abbreviate(
            shown
                .iter()
                .map(|entry| (entry.row.name.as_str(), name_width.saturating_sub(entry.indent().len()))),
        );

        let mut title = self.title.clone();
        if shown.len() < self.rows.len() {
            title = format!("{title} ({} of {})", shown.len(), self.rows.len());
        }
        let header = self.join_cells(&columns, |column| &titles[column]) + &title;
        let mut lines = vec![Line::new(Tone::Header, &header, layout.width)];
        for (entry, name) in shown.iter().zip(names) {
            let row = entry.row;
            let cells = self.join_cells(&columns, |column| &row.cells[column].text);
            lines.push(Line::new(row.tone, &format!("{cells}{}{name}", entry.indent()), layout.width));
            if layout.details {
                for detail in &row.details {
                    lines.extend(Line::wrapped(Tone::Faint, 4, detail, layout.width));
                }
            }
        }
        lines
    }

    /// Returns the part of a line before the name. `text_of` maps the index of each of `columns` to the text in it.
    fn join_cells<'t>(&self, columns: &[ShownColumn], text_of: impl Fn(usize) -> &'t String) -> String {
        let mut line = String::new();
        for column in columns {
            let is_figure = self.rows[0].cells[column.index].value.is_some();
            let alignment = if is_figure { Alignment::Right } else { Alignment::Left };
            line.push_str(&pad_str(text_of(column.index), column.width, alignment, None));
            line.push_str(GAP);
        }
        line
    }

    /// Returns the `count` top rows by the sort column, in display order: parents before their children, and siblings
    /// in descending order.
    fn largest(&self, count: usize) -> Vec<ShownRow<'_>> {
        let mut order: Vec<usize> = (0..self.rows.len()).collect();
        if let Some(column) = self.sort {
            let sort_value = |index: &usize| self.rows[*index].cells[column].value.unwrap_or_default();
            order.sort_by(|a, b| sort_value(b).total_cmp(&sort_value(a)));
        }
        let mut chosen = vec![false; order.len()];
        for &index in order.iter().take(count) {
            chosen[index] = true;
        }

        // Rows are pushed in reverse order, so that the largest is popped first.
        let mut stack = Vec::new();
        let mut children = vec![Vec::new(); order.len()];
        for &index in order.iter().rev() {
            match self.rows[index].parent {
                Some(parent) => children[parent].push(index),
                None => stack.push((index, 0)),
            }
        }

        let mut shown = Vec::new();
        while let Some((index, depth)) = stack.pop() {
            let mut child_depth = depth;
            if chosen[index] {
                shown.push(ShownRow { row: &self.rows[index], depth });
                child_depth += 1;
            }
            stack.extend(children[index].iter().map(|child| (*child, child_depth)));
        }
        shown
    }

    /// Returns the columns to show for the rows `shown`. Optional columns are dropped until the total width is at most
    /// `width_max`.
    fn fitting_columns(
        &self,
        titles: &[String],
        shown: &[ShownRow<'_>],
        width_max: usize,
    ) -> Vec<ShownColumn> {
        let mut columns = Vec::with_capacity(titles.len());
        for (index, title) in titles.iter().enumerate() {
            let mut width = measure_text_width(title);
            for entry in shown {
                width = width.max(measure_text_width(&entry.row.cells[index].text));
            }
            let Column(_, drop_rank) = self.columns[index];
            columns.push(ShownColumn { index, width, drop_rank });
        }

        while total_width(&columns) > width_max {
            let optional =
                columns.iter().filter(|column| column.drop_rank > 0 && self.sort != Some(column.index));
            let Some(&dropped) = optional.max_by_key(|column| column.drop_rank) else { break };
            columns.retain(|column| column.index != dropped.index);
        }
        columns
    }
}

/// A row that is shown, and the number of shown rows under which it is nested.
struct ShownRow<'t> {
    row: &'t Row,
    depth: usize,
}

impl ShownRow<'_> {
    /// Returns the spaces before the row's name.
    fn indent(&self) -> String {
        GAP.repeat(self.depth.min(DEPTH_MAX))
    }
}

/// A column that is shown, with its index in the table and its width on the terminal.
#[derive(Clone, Copy)]
struct ShownColumn {
    index: usize,
    width: usize,
    drop_rank: u8,
}

/// Returns the width of `columns` on the terminal, with the gap after each.
fn total_width(columns: &[ShownColumn]) -> usize {
    columns.iter().map(|column| column.width + GAP.len()).sum()
}
