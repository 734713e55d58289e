//! Defines the [`Ledger`], in which the simulator records the backend rows of the replicated state that a cluster
//! writes. Each row is stored once, in log order, and the other members' writes are compared with it.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki::{
    raft::Message,
    table::{Table, Write},
};

use super::{circumstances::Circumstances, proposals::Proposals};
use crate::{
    check::{kv::types::show, violation::Violation},
    history::Micros,
};

/// One put or deletion of a backend row (a key-value record in a backend table).
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub table: Table,
    pub key: Bytes,
    /// The value that was put in the row; `None` for a deletion.
    pub value: Option<Bytes>,
    /// When the first member wrote the row. No client can have seen its effect earlier.
    pub at: Micros,
    /// The last log index of the apply batch in which the first member wrote the row.
    pub index: u64,
}

/// The backend rows that the members of one simulated cluster wrote, in log order from the first entry on. They show
/// the oracles what really happened, even for calls without a response.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub(super) rows: Vec<Row>,
    /// The number of rows written up to each log index at which an apply batch ended. Members split the log into
    /// batches differently.
    counts: BTreeMap<u64, usize>,
    /// The apply batches of each member, as (time of the write, number of rows before the batch).
    pub(super) batches: BTreeMap<u32, Vec<(Micros, usize)>>,
    /// Maps each password hash to its plain password, where that is known.
    pub(super) passwords: BTreeMap<Bytes, String>,
    /// The reason why rows are missing from the ledger; `None` if it is complete.
    pub(super) gap: Option<String>,
    /// The violation for the first batch whose rows differ from those that another member wrote for the same entries.
    pub(super) conflict: Option<Violation>,
    pub(super) proposals: Proposals,
    pub(super) circumstances: Circumstances,
}

impl Ledger {
    /// Records an apply batch of `member`, which advanced its applied index from `before` to `index`. Rows that another
    /// member has already written are compared with the recorded ones.
    pub fn take(&mut self, member: u32, at: Micros, (before, index): (u64, u64), writes: &[Write]) {
        let known = if before == 0 { Some(0) } else { self.counts.get(&before).copied() };
        let Some(first) = known else {
            self.gap
                .get_or_insert_with(|| format!("member {member} was at index {before}, and no batch was"));
            return;
        };
        self.batches.entry(member).or_default().push((at, first));
        let mut count = first;
        for (table, key, value) in writes.iter().filter_map(ledger_row) {
            if count < self.rows.len() {
                crate::judged!("state/rows");
            }
            if count == self.rows.len() {
                self.rows.push(Row { table, key: key.clone(), value: value.cloned(), at, index });
            }
            let row = &self.rows[count];
            if (row.table, &row.key, row.value.as_ref()) != (table, key, value) {
                let text = format!(
                    "member {member} wrote {value:?} to {} of {table:?}, and another {row:?}",
                    show(key)
                );
                self.note_conflict(at, text);
            }
            count += 1;
        }
        let expected = *self.counts.entry(index).or_insert(count);
        if count != expected {
            self.note_conflict(
                at,
                format!("member {member} has {count} rows at index {index}, and another {expected}"),
            );
        }
    }

    fn note_conflict(&mut self, at: Micros, text: String) {
        self.conflict.get_or_insert(Violation {
            rule: "state/rows",
            text,
            ops: Vec::new(),
            watches: Vec::new(),
            at,
        });
    }

    /// Records who proposes the writes in `message`, a Raft message that is sent at the time `at`.
    #[doc(hidden)]
    pub fn note_message(&mut self, at: Micros, message: &Message) {
        self.proposals.note_message(at, message);
    }

    #[doc(hidden)]
    pub fn set_circumstances(&mut self, circumstances: Circumstances) {
        self.circumstances = circumstances;
    }

    /// Records that `hash` is the hash of `password`, so that the oracle can check logins.
    pub fn hashed(&mut self, hash: &str, password: &str) {
        self.passwords.insert(Bytes::copy_from_slice(hash.as_bytes()), password.to_owned());
    }
}

/// Returns the table, key and value (`None` for a deletion) of a backend write that belongs in the ledger. Skips the
/// rows that no oracle reads, and the deletions that compactions make.
fn ledger_row(write: &Write) -> Option<(Table, &Bytes, Option<&Bytes>)> {
    match write {
        Write::Put(table, key, value) if is_recorded_in_full(*table) || *table == Table::Rev => {
            Some((*table, key, Some(value)))
        }
        Write::Put(Table::Meta, key, value) if key == "scheduledCompactRev" => {
            Some((Table::Meta, key, Some(value)))
        }
        Write::Delete(table, key) if is_recorded_in_full(*table) => Some((*table, key, None)),
        Write::Put(..) | Write::Delete(..) | Write::DeleteRange(..) => None,
    }
}

/// Returns true if the ledger records each put and each deletion of a row of `table`.
fn is_recorded_in_full(table: Table) -> bool {
    !matches!(table, Table::Rev | Table::Meta | Table::Cluster | Table::MembersRemoved)
}
