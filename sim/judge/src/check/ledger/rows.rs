//! The rows of the replicated state that a cluster wrote, each once, in the order of the log.

use std::collections::BTreeMap;

use bytes::Bytes;
use kontiki::table::{Table, Write};

use crate::{
    check::{kv::types::show, violation::Violation},
    history::Micros,
};

/// A row that was put or deleted.
#[derive(Clone, Debug)]
pub(super) struct Row {
    pub table: Table,
    pub key: Bytes,
    /// None for a deletion.
    pub value: Option<Bytes>,
    /// When the first member wrote it. No client has heard of it before.
    pub at: Micros,
    /// The last index of that member's batch.
    pub index: u64,
}

/// What the members of one cluster wrote, from its first entry on.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    pub(super) rows: Vec<Row>,
    /// How many rows there are up to each index at which a batch has ended. Members cut the log into batches differently.
    counts: BTreeMap<u64, usize>,
    /// For each member, when it wrote a batch, and how many rows it had before.
    pub(super) batches: BTreeMap<u32, Vec<(Micros, usize)>>,
    /// The password of each hash, as far as it is known.
    pub(super) passwords: BTreeMap<Bytes, String>,
    /// Why rows are missing, if so.
    pub(super) gap: Option<String>,
    /// The first batch whose rows are not those that another member wrote for the same entries.
    pub(super) conflict: Option<Violation>,
}

impl Ledger {
    /// Notes that `member` wrote a batch, which took it from the index `before` to `index`.
    pub fn take(&mut self, member: u32, at: Micros, (before, index): (u64, u64), writes: &[Write]) {
        let known = if before == 0 { Some(0) } else { self.counts.get(&before).copied() };
        let Some(first) = known else {
            self.gap
                .get_or_insert_with(|| format!("member {member} was at index {before}, and no batch was"));
            return;
        };
        self.batches.entry(member).or_default().push((at, first));
        let mut count = first;
        for (table, key, value) in writes.iter().filter_map(kept) {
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
        let due = *self.counts.entry(index).or_insert(count);
        if count != due {
            self.note_conflict(
                at,
                format!("member {member} has {count} rows at index {index}, and another {due}"),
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

    /// Notes the password that a hash was made of.
    pub fn hashed(&mut self, hash: &str, password: &str) {
        self.passwords.insert(Bytes::copy_from_slice(hash.as_bytes()), password.to_owned());
    }
}

/// The row of a write, unless no oracle reads it, or a compaction deletes it.
fn kept(write: &Write) -> Option<(Table, &Bytes, Option<&Bytes>)> {
    let wanted = |table| !matches!(table, Table::Rev | Table::Meta | Table::Cluster | Table::MembersRemoved);
    match write {
        Write::Put(table, key, value) if wanted(*table) || *table == Table::Rev => {
            Some((*table, key, Some(value)))
        }
        Write::Put(Table::Meta, key, value) if key == "scheduledCompactRev" => {
            Some((Table::Meta, key, Some(value)))
        }
        Write::Delete(table, key) if wanted(*table) => Some((*table, key, None)),
        Write::Put(..) | Write::Delete(..) | Write::DeleteRange(..) => None,
    }
}
