//! Prints rows of values in each `--write-out` format. It serves the commands of `utl` and `ctl` whose results are not
//! etcd responses, such as `snapshot status`.

use super::output::{Format, Printed, Unsupported, json, table};
use crate::go;

/// The three names of a report column: its header in the `table` format, its name in the `fields` format, and its JSON
/// key.
pub struct Column(pub &'static str, pub &'static str, pub &'static str);

/// One value in a report, in a human-readable form for the `simple` and `table` formats and a machine-readable form for
/// `fields` and `json`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cell {
    shown: String,
    raw: String,
}

impl Cell {
    /// Creates a cell with a decimal number.
    pub fn number(number: impl Into<i128>) -> Self {
        let text = number.into().to_string();
        Self { shown: text.clone(), raw: text }
    }

    /// Creates a cell for a hash: hexadecimal in the human-readable formats, and a decimal number in the others.
    pub fn hash(hash: u32) -> Self {
        Self { shown: format!("{hash:x}"), ..Self::number(hash) }
    }

    /// Creates a cell for a byte string, which the machine-readable formats print as a JSON string. If the bytes are
    /// not valid UTF-8, that string contains a Go string literal of them.
    pub fn text(text: &[u8]) -> Self {
        let quoted = go::quote(text);
        let raw = json::string(str::from_utf8(text).unwrap_or(&quoted));
        // If nothing had to be escaped, the literal is longer only by its two quotes.
        let is_plain = quoted.len() == text.len() + 2;
        let shown = if is_plain { String::from_utf8_lossy(text).into_owned() } else { quoted };
        Self { shown, raw }
    }

    /// Returns this cell with its human-readable form used in the machine-readable formats too, so without JSON quotes.
    pub fn unquoted(self) -> Self {
        Self { raw: self.shown.clone(), ..self }
    }

    /// Creates a text cell from a displayable value, such as a name or a time.
    pub fn of(value: impl ToString) -> Self {
        Self::text(value.to_string().as_bytes())
    }

    /// Creates a cell for a missing value: `-` in the human-readable formats, and `null` in the others.
    pub fn none() -> Self {
        Self { shown: "-".into(), raw: "null".into() }
    }

    /// Creates a cell for a size in bytes: with a unit in the human-readable formats, and a plain number in the others.
    pub fn size(bytes: u64) -> Self {
        Self { shown: go::human_size(bytes), ..Self::number(bytes) }
    }
}

/// Whether a report always has one row or is a list of rows, which determines its layout in the `json` and `fields`
/// formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Count {
    /// The report has exactly one row, which JSON prints as an object.
    One,
    /// The report has any number of rows. JSON prints them as an array, and the `fields` format puts an empty line
    /// after each row.
    Many,
}

/// Formats the `rows` of a report in `format`. The protobuf format is not supported.
pub fn print<const N: usize>(
    format: Format,
    columns: &[Column; N],
    count: Count,
    rows: &[[Cell; N]],
) -> Result<Printed, Unsupported> {
    let text: String = match format {
        Format::Simple => rows.iter().map(|row| simple_line(row)).collect(),
        Format::Table => table::draw(
            columns.each_ref().map(|Column(header, _, _)| *header),
            rows.iter().map(|row| row.each_ref().map(|cell| cell.shown.clone())),
        ),
        Format::Fields => {
            let end = if count == Count::Many { "\n" } else { "" };
            rows.iter().map(|row| field_lines(columns, row) + end).collect()
        }
        Format::Json => {
            let objects: Vec<_> = rows.iter().map(|row| json_object(columns, row)).collect();
            match count {
                Count::One => objects.concat() + "\n",
                Count::Many => format!("[{}]\n", objects.join(",")),
            }
        }
        Format::Protobuf => return Err(Unsupported::format("protobuf")),
    };
    Ok(text.into())
}

/// Formats `row` in the `simple` format.
fn simple_line(row: &[Cell]) -> String {
    let cells: Vec<&str> = row.iter().map(|cell| cell.shown.as_str()).collect();
    cells.join(", ") + "\n"
}

/// Formats `row` in the `fields` format, with one line for each cell.
fn field_lines(columns: &[Column], row: &[Cell]) -> String {
    let mut lines = String::new();
    for (Column(_, name, _), cell) in columns.iter().zip(row) {
        lines += &format!("\"{name}\" : {}\n", cell.raw);
    }
    lines
}

/// Formats `row` as a JSON object.
fn json_object(columns: &[Column], row: &[Cell]) -> String {
    let mut pairs = Vec::with_capacity(row.len());
    for (Column(_, _, key), cell) in columns.iter().zip(row) {
        pairs.push(format!("\"{key}\":{}", cell.raw));
    }
    format!("{{{}}}", pairs.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_print_in_every_format_except_protobuf() {
        let columns = [Column("NAME", "Name", "name"), Column("SIZE", "Size", "size")];
        let rows = [[Cell::text(b"a b"), Cell::size(20_480)]];
        let text = |format, count| {
            let printed = print(format, &columns, count, &rows).expect("it has a form");
            String::from_utf8(printed.out).expect("text")
        };
        assert_eq!(text(Format::Simple, Count::One), "a b, 20 kB\n");
        assert_eq!(text(Format::Fields, Count::One), "\"Name\" : \"a b\"\n\"Size\" : 20480\n");
        assert_eq!(text(Format::Json, Count::One), "{\"name\":\"a b\",\"size\":20480}\n");
        assert_eq!(text(Format::Json, Count::Many), "[{\"name\":\"a b\",\"size\":20480}]\n");
        assert!(print(Format::Protobuf, &columns, Count::One, &rows).is_err());
    }
}
