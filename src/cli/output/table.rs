//! The printer for etcdctl's `table` output format, and the function that draws ASCII tables for all commands. Headers
//! are centred, cells are right-aligned, and long cells wrap at spaces.

use super::{
    Format, Printed, Printer, Reply, Unsupported,
    simple::{member_row, status_row},
};

/// The width in characters at which a table cell wraps, unless the cell has a longer word.
const CELL_MAX: usize = 30;

/// Prints the `table` format.
pub struct Table;

impl Printer for Table {
    fn format(&self) -> Format {
        Format::Table
    }

    fn print(&self, reply: &Reply) -> Result<Printed, Unsupported> {
        let text = match reply {
            Reply::MemberList(response) => draw(
                ["ID", "STATUS", "NAME", "PEER ADDRS", "CLIENT ADDRS", "IS LEARNER"],
                response.members.iter().map(member_row),
            ),
            Reply::Status(list) => draw(
                [
                    "ENDPOINT",
                    "ID",
                    "VERSION",
                    "DB SIZE",
                    "IS LEADER",
                    "IS LEARNER",
                    "RAFT TERM",
                    "RAFT INDEX",
                    "RAFT APPLIED INDEX",
                    "ERRORS",
                ],
                list.iter().map(|(endpoint, status)| status_row(endpoint, status)),
            ),
            Reply::Health(list) => draw(
                ["ENDPOINT", "HEALTH", "TOOK", "ERROR"],
                list.iter().map(|health| {
                    [
                        health.endpoint.clone(),
                        health.error.is_none().to_string(),
                        health.took(),
                        health.error.clone().unwrap_or_default(),
                    ]
                }),
            ),
            Reply::HashKv(list) => draw(
                ["ENDPOINT", "HASH"],
                list.iter().map(|(endpoint, response)| [endpoint.clone(), response.hash.to_string()]),
            ),
            Reply::Get { .. }
            | Reply::Put(_)
            | Reply::Del(_)
            | Reply::Txn(_)
            | Reply::Watch(_)
            | Reply::Grant(_)
            | Reply::Revoke(..)
            | Reply::TimeToLive(..)
            | Reply::Leases(_)
            | Reply::KeepAlive(_)
            | Reply::MemberAdd(_)
            | Reply::MemberRemove(..)
            | Reply::MemberUpdate(..)
            | Reply::MemberPromote(..)
            | Reply::Alarms(_)
            | Reply::MoveLeader(..)
            | Reply::Downgrade(..)
            | Reply::Changed(..)
            | Reply::AuthStatus(_)
            | Reply::UserGet(..)
            | Reply::UserList(_)
            | Reply::RoleGet(..)
            | Reply::RoleList(_) => return Err(Unsupported::format("table")),
        };
        Ok(text.into())
    }
}

/// Draws an ASCII table with the given column headers and rows.
pub fn draw<const N: usize>(headers: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows: Vec<[Vec<String>; N]> = rows.map(|row| row.map(|cell| wrap(&cell))).collect();
    let mut widths = headers.map(str::len);
    for (column, width) in widths.iter_mut().enumerate() {
        for line in rows.iter().flat_map(|row| &row[column]) {
            *width = line.chars().count().max(*width);
        }
    }

    let border = format!("+{}+\n", widths.map(|width| "-".repeat(width + 2)).join("+"));
    let mut header = Vec::with_capacity(N);
    for (text, width) in headers.into_iter().zip(widths) {
        let spare = width - text.len();
        header.push(format!("{}{text}{}", " ".repeat(spare / 2), " ".repeat(spare - spare / 2)));
    }

    let mut out = format!("{border}| {} |\n{border}", header.join(" | "));
    for row in &rows {
        let height = row.iter().map(Vec::len).max().unwrap_or(0);
        for line in 0..height {
            let mut cells = Vec::with_capacity(N);
            for (cell, width) in row.iter().zip(widths) {
                let text = cell.get(line).map_or("", String::as_str);
                cells.push(format!("{text:>width$}"));
            }
            out.push_str(&format!("| {} |\n", cells.join(" | ")));
        }
    }
    if !rows.is_empty() {
        out.push_str(&border);
    }
    out
}

/// The best way to wrap the words of a cell, from a given word on.
#[derive(Clone, Copy)]
struct Wrapping {
    /// The sum of the squares of the unused width of each line but the last.
    cost: usize,
    /// The index of the word that starts the second line.
    next_line_start: usize,
}

/// Wraps the text of a table cell at spaces, so that all lines but the last have lengths as even as possible.
fn wrap(text: &str) -> Vec<String> {
    let words: Vec<&str> = text.split_whitespace().collect();
    if words.is_empty() {
        return vec![String::new()];
    }
    let lengths: Vec<usize> = words.iter().map(|word| word.chars().count()).collect();
    let limit = lengths.iter().copied().fold(CELL_MAX, usize::max);

    // `best[i]` wraps the words from `i` on.
    let mut best = vec![Wrapping { cost: 0, next_line_start: 0 }; words.len() + 1];
    for start in (0..words.len()).rev() {
        let mut length = 0;
        best[start] = Wrapping { cost: usize::MAX, next_line_start: start + 1 };
        for end in start + 1..=words.len() {
            let space = usize::from(end > start + 1);
            length += space + lengths[end - 1];
            if length > limit {
                break;
            }
            let cost = if end == words.len() { 0 } else { (limit - length).pow(2) + best[end].cost };
            if cost < best[start].cost {
                best[start] = Wrapping { cost, next_line_start: end };
            }
        }
    }

    let mut lines = Vec::new();
    let mut start = 0;
    while start < words.len() {
        let end = best[start].next_line_start;
        lines.push(words[start..end].join(" "));
        start = end;
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_cells_wrap_at_spaces() {
        assert_eq!(wrap("context deadline exceeded"), ["context deadline exceeded"]);
        assert_eq!(wrap("memberID:1 alarm:NOSPACE "), ["memberID:1 alarm:NOSPACE"]);
        assert_eq!(wrap("etcdserver: rpc not supported for learner").len(), 2);
        assert_eq!(wrap(&"x".repeat(40)), ["x".repeat(40)]);
        assert_eq!(wrap(""), [""]);
    }

    #[test]
    fn empty_table_has_no_bottom_border() {
        assert_eq!(draw(["A", "BC"], std::iter::empty()), "+---+----+\n| A | BC |\n+---+----+\n");
    }
}
