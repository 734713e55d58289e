//! Coverage tables for `sim run --coverage`. They count the combinations that runs reach, such as a request option with
//! an outcome, or a fault with the role of its target.
//!
//! A simulator can't find bugs in situations that it never generates. So each table declares all its rows and columns
//! in advance, and an empty cell is a combination that no seed tried. Coverage is computed from a run's history, and
//! does not affect the run's hash.

use std::collections::{BTreeMap, BTreeSet};

use kontiki::{error::Refusal, wire::etcdserverpb as pb};
use serde::{Deserialize, Serialize};

use crate::{
    history::{Call, History, Op, Outcome, WatchLog},
    plan::Plan,
};

/// The definition of one coverage table: its name, and the labels of all its rows and columns.
struct Table {
    name: &'static str,
    rows: &'static [&'static str],
    columns: &'static [&'static str],
    /// The `(row, column)` pairs that are impossible, and so are not reported as missing.
    never: &'static [(&'static str, &'static str)],
}

const CALLS: [&str; 12] = [
    "Range",
    "Put",
    "DeleteRange",
    "Txn",
    "Compact",
    "LeaseGrant",
    "LeaseRevoke",
    "LeaseKeepAlive",
    "LeaseTimeToLive",
    "LeaseLeases",
    "HashKv",
    "Defragment",
];

/// The methods of the Auth, Lock and Election services, as rows of a coverage table. The errors of the last two have no
/// gRPC code of their own.
const OTHER_CALLS: [&str; 23] = [
    "AuthEnable",
    "AuthDisable",
    "AuthStatus",
    "Authenticate",
    "UserAdd",
    "UserGet",
    "UserList",
    "UserDelete",
    "UserChangePassword",
    "UserGrantRole",
    "UserRevokeRole",
    "RoleAdd",
    "RoleGet",
    "RoleList",
    "RoleDelete",
    "RoleGrantPermission",
    "RoleRevokePermission",
    "Lock",
    "Unlock",
    "Campaign",
    "Proclaim",
    "Leader",
    "Resign",
];

const FAULTS: [&str; 32] = [
    "kill",
    "power loss",
    "power loss in a disk operation",
    "crash loop",
    "all crash",
    "pause",
    "isolation",
    "one-way isolation",
    "partition",
    "leaders cut off in turn",
    "link cut",
    "bad network",
    "bad links",
    "stalled disk",
    "disk error",
    "slow disk",
    "rot",
    "misdirected write",
    "tables lost",
    "clock rate",
    "wall clock jump",
    "leader moved",
    "member replaced",
    "member joined",
    "member left",
    "member updated",
    "member moved",
    "member with other flags",
    "backup",
    "messages held",
    "rush of clients",
    "fault at a moment",
];

/// The names of the faults that target a single member.
const TARGETED: [&str; 24] = [
    "kill",
    "power loss",
    "power loss in a disk operation",
    "crash loop",
    "pause",
    "isolation",
    "one-way isolation",
    "stalled disk",
    "disk error",
    "slow disk",
    "rot",
    "misdirected write",
    "tables lost",
    "clock rate",
    "wall clock jump",
    "member replaced",
    "member left",
    "member updated",
    "member moved",
    "member with other flags",
    "backup",
    "messages held",
    "bad links",
    "rush of clients",
];

// The position of each table in `TABLES`.
const RANGES: usize = 0;
const WRITES: usize = 1;
const CALLS_BY_OUTCOME: usize = 2;
const CALLS_BY_FAULT: usize = 3;
const WATCHES: usize = 4;
const FAULTS_BY_TARGET: usize = 5;
const OTHER_CALLS_BY_OUTCOME: usize = 6;
const USERS: usize = 7;

const TABLES: [Table; 8] = [
    Table {
        name: "ranges by option and outcome",
        rows: &[
            "one key",
            "interval",
            "from a key",
            "everything",
            "now",
            "past",
            "future",
            "limit",
            "sorted",
            "serializable",
            "keys only",
            "count only",
            "mod bounds",
            "create bounds",
        ],
        columns: &["ok", "refused", "unknown"],
        // Only the error response shows that a revision was in the future.
        never: &[("future", "ok"), ("future", "unknown")],
    },
    Table {
        name: "writes by option and outcome",
        rows: &[
            "put",
            "put on a lease",
            "put prev_kv",
            "put ignore_value",
            "put ignore_lease",
            "put of 10 kB",
            "delete one key",
            "delete interval",
            "delete prev_kv",
            "txn without guards",
            "txn guards held",
            "txn guards failed",
            "txn of ranges only",
            "txn with puts",
            "txn with deletes",
            "txn nested",
            "compact",
            "compact physical",
        ],
        columns: &["ok", "refused", "unknown"],
        never: &[
            ("txn guards held", "refused"),
            ("txn guards held", "unknown"),
            ("txn guards failed", "refused"),
            ("txn guards failed", "unknown"),
        ],
    },
    Table {
        name: "calls by outcome",
        rows: &CALLS,
        columns: &["ok", "refused", "unknown"],
        never: &[("LeaseLeases", "refused"), ("Defragment", "refused")],
    },
    Table { name: "calls while a fault lasts", rows: &CALLS, columns: &FAULTS, never: &[] },
    Table {
        name: "watches by start and what came",
        rows: &[
            "from now",
            "from the past",
            "from the future",
            "prev_kv",
            "fragment",
            "filtered",
            "progress",
            "resumed",
            "own id",
            "beside others",
        ],
        columns: &[
            "events",
            "progress",
            "fragments",
            "compacted",
            "refused",
            "canceled by its client",
            "stream lost",
        ],
        never: &[],
    },
    Table {
        name: "faults by what they hit",
        rows: &TARGETED,
        columns: &["leader", "follower", "learner", "starting", "down"],
        never: &[],
    },
    Table {
        name: "users and turns by outcome",
        rows: &OTHER_CALLS,
        columns: &["ok", "refused", "unknown"],
        never: &[
            ("Lock", "refused"),
            ("Unlock", "refused"),
            ("Campaign", "refused"),
            ("Proclaim", "refused"),
            ("Leader", "refused"),
            ("Resign", "refused"),
        ],
    },
    Table {
        name: "who asked, and what was said",
        rows: &["root", "a user", "nobody"],
        columns: &["ok", "permission denied", "no user", "invalid token", "old revision"],
        never: &[("nobody", "permission denied"), ("nobody", "invalid token"), ("nobody", "old revision")],
    },
];

/// How often one or more runs reached each cell of the coverage tables, by table, row and column.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "Vec<Cell>", from = "Vec<Cell>")]
pub struct Coverage(BTreeMap<(&'static str, &'static str, &'static str), u64>);

/// A coverage cell in the serialized form that worker processes report: table, row, column and count.
type Cell = (String, String, String, u64);

impl From<Coverage> for Vec<Cell> {
    fn from(coverage: Coverage) -> Self {
        coverage
            .0
            .into_iter()
            .map(|((table, row, column), count)| (table.into(), row.into(), column.into(), count))
            .collect()
    }
}

impl From<Vec<Cell>> for Coverage {
    /// Rebuilds the coverage from its serialized cells, and ignores those that are in no known table.
    fn from(cells: Vec<Cell>) -> Self {
        let mut coverage = Self::default();
        for (table, row, column, count) in &cells {
            if let Some(table) = TABLES.iter().find(|known| known.name == table)
                && let Some(row) = table.rows.iter().find(|known| **known == row.as_str())
                && let Some(column) = table.columns.iter().find(|known| **known == column.as_str())
            {
                coverage.0.insert((table.name, *row, *column), *count);
            }
        }
        coverage
    }
}

impl Coverage {
    /// Computes the coverage of one run. `hits` counts its injected faults by fault name and by the state of the
    /// targeted member, such as `leader`.
    pub fn of(plan: &Plan, history: &History, hits: &BTreeMap<(&'static str, &'static str), u64>) -> Self {
        let mut coverage = Self::default();
        for op in &history.ops {
            coverage.take_call(op, plan);
        }
        for watch in &history.watches {
            coverage.take_watch(watch);
        }
        for ((fault, state), count) in hits {
            *coverage.0.entry((TABLES[FAULTS_BY_TARGET].name, fault, state)).or_default() += count;
        }
        coverage
    }

    /// Adds the counts of `other` to this coverage.
    pub fn merge(&mut self, other: &Self) {
        for (cell, count) in &other.0 {
            *self.0.entry(*cell).or_default() += count;
        }
    }

    fn count_cell(&mut self, table: usize, row: &'static str, column: &'static str) {
        *self.0.entry((TABLES[table].name, row, column)).or_default() += 1;
    }

    fn take_call(&mut self, op: &Op, plan: &Plan) {
        let how = match &op.outcome {
            Outcome::Ok(_) => "ok",
            Outcome::Refused { .. } => "refused",
            Outcome::Unknown(_) => "unknown",
        };
        let name = op.call.name();
        if CALLS.contains(&name) {
            self.count_cell(CALLS_BY_OUTCOME, name, how);
        } else if OTHER_CALLS.contains(&name) {
            self.count_cell(OTHER_CALLS_BY_OUTCOME, name, how);
        }
        if plan.knobs.auth {
            self.take_user(op);
        }
        let mut rows = BTreeSet::new();
        let table = match &op.call {
            Call::Range(range) => {
                let future = Refusal::FutureRevision.to_string();
                let is_future = matches!(&op.outcome, Outcome::Refused { message, .. } if *message == future);
                add_range_rows(range, is_future, &mut rows);
                RANGES
            }
            Call::Put(put) => {
                add_put_rows(put, &mut rows);
                WRITES
            }
            Call::DeleteRange(delete) => {
                add_delete_rows(delete, &mut rows);
                WRITES
            }
            Call::Txn(txn) => {
                add_txn_rows(txn, op, &mut rows);
                WRITES
            }
            Call::Compact(compact) => {
                rows.insert(if compact.physical { "compact physical" } else { "compact" });
                WRITES
            }
            _ => WRITES,
        };
        for option in rows {
            self.count_cell(table, option, how);
        }
        let end = op.end.map_or(u64::MAX, |end| end.0);
        for fault in &plan.faults {
            let until = (fault.at + fault.what.span()).min(plan.calm_from);
            if CALLS.contains(&name) && fault.at <= end && op.start.0 <= until {
                self.count_cell(CALLS_BY_FAULT, op.call.name(), fault.what.name());
            }
        }
    }

    fn take_user(&mut self, op: &Op) {
        let who = match op.user.as_deref() {
            Some("root") => "root",
            Some(_) => "a user",
            None => "nobody",
        };
        let how = match &op.outcome {
            Outcome::Ok(_) => Some("ok"),
            Outcome::Refused { message, .. } => auth_error_column(message),
            Outcome::Unknown(_) => None,
        };
        if let Some(how) = how {
            self.count_cell(USERS, who, how);
        }
    }

    fn take_watch(&mut self, watch: &WatchLog) {
        let create = &watch.create;
        let mut rows = vec![];
        let began = watch.responses.first().and_then(|(_, r)| r.header.as_ref()).map_or(0, |h| h.revision);
        rows.push(match create.start_revision {
            0 => "from now",
            from if from > began => "from the future",
            _ => "from the past",
        });
        let options = [
            (create.prev_kv, "prev_kv"),
            (create.fragment, "fragment"),
            (!create.filters.is_empty(), "filtered"),
            (create.progress_notify, "progress"),
            (watch.resumes.is_some(), "resumed"),
            (create.watch_id != 0, "own id"),
            (watch.stream != watch.id, "beside others"),
        ];
        rows.extend(options.iter().filter(|(set, _)| *set).map(|(_, row)| row));
        let mut columns = BTreeSet::new();
        for (_, response) in &watch.responses {
            columns.extend(match response {
                r if r.canceled && r.compact_revision > 0 => Some("compacted"),
                r if r.canceled && watch.cancel.is_some() => Some("canceled by its client"),
                r if r.canceled => Some("refused"),
                r if r.created => None,
                r if r.fragment => Some("fragments"),
                r if r.events.is_empty() => Some("progress"),
                _ => Some("events"),
            });
        }
        let canceled = watch.responses.iter().any(|(_, response)| response.canceled);
        if watch.ended.is_some() && !canceled {
            columns.insert("stream lost");
        }
        for row in rows {
            for column in &columns {
                self.count_cell(WATCHES, row, column);
            }
        }
    }

    /// Returns, for each coverage table, its name, the number of cells reached, and the number of possible cells.
    pub fn totals(&self) -> Vec<(&'static str, usize, usize)> {
        TABLES
            .iter()
            .map(|table| {
                let missing = self.missing_of(table).len();
                let all = table.rows.len() * table.columns.len() - table.never.len();
                (table.name, all - missing, all)
            })
            .collect()
    }

    /// Returns the possible cells that no run reached, as `(table, row, column)`.
    pub fn missing(&self) -> Vec<(&'static str, &'static str, &'static str)> {
        TABLES.iter().flat_map(|table| self.missing_of(table)).collect()
    }

    fn missing_of(&self, table: &Table) -> Vec<(&'static str, &'static str, &'static str)> {
        let mut missing = Vec::new();
        for &row in table.rows {
            for &column in table.columns {
                let cell = (table.name, row, column);
                if !table.never.contains(&(row, column)) && !self.0.contains_key(&cell) {
                    missing.push(cell);
                }
            }
        }
        missing
    }

    /// Prints to stdout how many cells of each coverage table were reached, and lists the cells that were not.
    pub fn print(&self) {
        println!("coverage:");
        for (name, reached, all) in self.totals() {
            println!("  {reached:>4} of {all:>3} cells  {name}");
        }
        let mut last = ("", "");
        for (table, row, column) in self.missing() {
            if (table, row) == last {
                print!(", {column}");
            } else {
                let begin = if last.0.is_empty() { "never reached:\n" } else { "\n" };
                print!("{begin}  {table}: {row}: {column}");
            }
            last = (table, row);
        }
        if !last.0.is_empty() {
            println!();
        }
    }
}

/// Returns the column of the users' table for the error `message`, or `None` if that error has none.
fn auth_error_column(message: &str) -> Option<&'static str> {
    let columns = [
        (Refusal::PermissionDenied, "permission denied"),
        (Refusal::UserEmpty, "no user"),
        (Refusal::InvalidAuthToken, "invalid token"),
        (Refusal::AuthOldRevision, "old revision"),
    ];
    columns.into_iter().find(|(refusal, _)| refusal.to_string() == message).map(|(_, column)| column)
}

fn add_range_rows(range: &pb::RangeRequest, is_future: bool, rows: &mut BTreeSet<&'static str>) {
    rows.insert(match &range.range_end[..] {
        b"" => "one key",
        b"\0" if range.key[..] == b"\0"[..] => "everything",
        b"\0" => "from a key",
        _ => "interval",
    });
    rows.insert(match range.revision {
        0 => "now",
        _ if is_future => "future",
        _ => "past",
    });
    let options = [
        (range.limit > 0, "limit"),
        (range.sort_order != 0 || range.sort_target != 0, "sorted"),
        (range.serializable, "serializable"),
        (range.keys_only, "keys only"),
        (range.count_only, "count only"),
        (range.min_mod_revision != 0 || range.max_mod_revision != 0, "mod bounds"),
        (range.min_create_revision != 0 || range.max_create_revision != 0, "create bounds"),
    ];
    rows.extend(options.iter().filter(|(set, _)| *set).map(|(_, name)| name));
}

fn add_put_rows(put: &pb::PutRequest, rows: &mut BTreeSet<&'static str>) {
    rows.insert("put");
    let options = [
        (put.lease != 0, "put on a lease"),
        (put.prev_kv, "put prev_kv"),
        (put.ignore_value, "put ignore_value"),
        (put.ignore_lease, "put ignore_lease"),
        (put.value.len() > 10_000, "put of 10 kB"),
    ];
    rows.extend(options.iter().filter(|(set, _)| *set).map(|(_, name)| name));
}

fn add_delete_rows(delete: &pb::DeleteRangeRequest, rows: &mut BTreeSet<&'static str>) {
    rows.insert(if delete.range_end.is_empty() { "delete one key" } else { "delete interval" });
    if delete.prev_kv {
        rows.insert("delete prev_kv");
    }
}

fn add_txn_rows(txn: &pb::TxnRequest, op: &Op, rows: &mut BTreeSet<&'static str>) {
    use pb::request_op::Request;
    let held = match &op.outcome {
        Outcome::Ok(crate::history::Reply::Txn(done)) => Some(done.succeeded),
        _ => None,
    };
    if txn.compare.is_empty() {
        rows.insert("txn without guards");
    } else if let Some(held) = held {
        rows.insert(if held { "txn guards held" } else { "txn guards failed" });
    }

    let requests: Vec<&Request> =
        txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()).collect();
    let options = [
        (requests.iter().all(|op| matches!(op, Request::RequestRange(_))), "txn of ranges only"),
        (requests.iter().any(|op| matches!(op, Request::RequestPut(_))), "txn with puts"),
        (requests.iter().any(|op| matches!(op, Request::RequestDeleteRange(_))), "txn with deletes"),
        (requests.iter().any(|op| matches!(op, Request::RequestTxn(_))), "txn nested"),
    ];
    rows.extend(options.iter().filter(|(set, _)| *set).map(|(_, name)| name));
}

/// Whether `name`, the name of a counted event, is that of a kind of fault.
pub fn is_fault(name: &str) -> bool {
    FAULTS.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::{Fault, swarm::Swarm};

    #[test]
    fn coverage_tables_list_every_generated_fault() {
        let faults: Vec<Fault> =
            (0..200).flat_map(|seed| Swarm::default().plan(seed).faults).map(|fault| fault.what).collect();
        for fault in &faults {
            assert!(is_fault(fault.name()), "{}", fault.name());
            assert_eq!(TARGETED.contains(&fault.name()), fault.who().is_some(), "{}", fault.name());
        }
    }

    #[test]
    fn reached_cells_are_not_reported_as_missing() {
        let hits = BTreeMap::from([(("kill", "leader"), 2)]);
        let plan = Swarm::default().plan(0);
        let mut coverage = Coverage::of(&plan, &History::default(), &hits);
        assert!(!coverage.missing().contains(&(TABLES[5].name, "kill", "leader")));
        assert!(coverage.missing().contains(&(TABLES[5].name, "kill", "learner")));
        let before = coverage.missing().len();
        let more = BTreeMap::from([(("kill", "learner"), 1)]);
        coverage.merge(&Coverage::of(&plan, &History::default(), &more));
        assert_eq!(coverage.missing().len(), before - 1);
        assert_eq!(coverage.totals()[5].1, 2);
        let told: Vec<Cell> = coverage.clone().into();
        assert_eq!(Coverage::from(told), coverage);
    }
}
