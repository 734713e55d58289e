//! The command `utl keys`. It groups the keys of a snapshot or data directory by prefix, and shows how many keys,
//! revisions and bytes each prefix has.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::xxh3_128;

use super::{format, show, source::Source};
use crate::{
    cli::{
        fail::{Failure, Outcome},
        gnu_flags::Flags,
        output::Format,
        report::{self, Cell, Column, Count},
        words,
    },
    error::Fault,
    mvcc::KvRef,
    table::{Scan, Table, Tables},
    types::SubRevision,
};

/// The counts and sizes of all keys that share one prefix.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Sum {
    /// The number of keys with the prefix that currently exist. `bytes` is the total size of these keys and their
    /// values.
    keys: u64,
    bytes: u64,
    /// The number of stored revisions of keys with the prefix, including deletions. `stored_bytes` is their total size
    /// in bytes.
    revisions: u64,
    stored_bytes: u64,
}

/// Accumulates the totals for each key prefix while the stored revisions are scanned.
#[derive(Default)]
struct Sums {
    indices: BTreeMap<Vec<u8>, usize>,
    sums: Vec<Sum>,
    /// Maps the hash of each currently existing key to the index of its prefix in `sums`, and the size of the key and
    /// its value in bytes.
    live: BTreeMap<u128, (usize, u64)>,
}

impl Sums {
    /// Adds one stored revision of a key, which takes `stored_bytes`, to the totals of `prefix`. Revisions must be
    /// added in ascending order.
    fn add(&mut self, prefix: &[u8], kv: &KvRef<'_>, tombstone: bool, stored_bytes: u64) {
        let position = match self.indices.get(prefix) {
            Some(position) => *position,
            None => {
                self.indices.insert(prefix.to_vec(), self.sums.len());
                self.sums.push(Sum::default());
                self.sums.len() - 1
            }
        };
        let hash = xxh3_128(kv.key);
        let bytes = (kv.key.len() + kv.value.len()) as u64;
        let previous =
            if tombstone { self.live.remove(&hash) } else { self.live.insert(hash, (position, bytes)) };

        let sum = &mut self.sums[position];
        sum.revisions += 1;
        sum.stored_bytes += stored_bytes;
        if let Some((_, previous_bytes)) = previous {
            sum.keys -= 1;
            sum.bytes -= previous_bytes;
        }
        if !tombstone {
            sum.keys += 1;
            sum.bytes += bytes;
        }
    }

    /// Returns each prefix with its totals, sorted by stored bytes, largest first.
    fn sorted(self) -> Vec<(Vec<u8>, Sum)> {
        let mut all: Vec<_> = self
            .indices
            .into_iter()
            .map(|(prefix, position)| (prefix, self.sums[position].clone()))
            .collect();
        all.sort_by_key(|(_, sum)| std::cmp::Reverse(sum.stored_bytes));
        all
    }
}

/// Returns the prefix of `key` that consists of its first `depth` parts, each ending with `separator`. A separator at
/// the start of the key belongs to the first part.
fn prefix<'k>(key: &'k [u8], separator: &[u8], depth: usize) -> &'k [u8] {
    let mut end = 0;
    for _ in 0..depth {
        let from = if end == 0 && key.starts_with(separator) { separator.len() } else { end };
        let Some(at) = key[from..].windows(separator.len()).position(|part| part == separator) else { break };
        end = from + at + separator.len();
    }
    &key[..end]
}

fn sum_by_prefix(tables: &impl Tables, separator: &[u8], depth: usize) -> Result<Vec<(Vec<u8>, Sum)>, Fault> {
    let mut sums = Sums::default();
    tables.scan(Table::Rev, b"", None, &mut |row, bytes| {
        let undecodable = || Fault::corrupt(format!("failed to decode revision {row:02x?}"));
        let (_, tombstone) = SubRevision::from_key(row).ok_or_else(undecodable)?;
        let kv = KvRef::decode(bytes).map_err(|_| undecodable())?;
        let stored_bytes = (row.len() + bytes.len()) as u64;
        sums.add(prefix(kv.key, separator, depth), &kv, tombstone, stored_bytes);
        Ok(Scan::Continue)
    })?;
    Ok(sums.sorted())
}

pub fn keys(flags: &Flags) -> Outcome {
    // The table is the default, because this command is about comparing columns.
    let format = if flags.is_given("write-out") { format(flags)? } else { Format::Table };
    let separator = flags.text("separator");
    let depth = usize::try_from(flags.int("depth")).unwrap_or(0);
    if separator.is_empty() {
        return Err(Failure::args("--separator must not be empty"));
    }
    let source = Source::open(flags)?;
    let rows: Vec<_> = sum_by_prefix(&source, &words::bytes(separator), depth)?
        .iter()
        .map(|(prefix, sum)| {
            [
                Cell::text(prefix),
                Cell::number(sum.keys),
                Cell::size(sum.bytes),
                Cell::number(sum.revisions),
                Cell::size(sum.stored_bytes),
            ]
        })
        .collect();
    const COLUMNS: [Column; 5] = [
        Column("PREFIX", "Prefix", "prefix"),
        Column("KEYS", "Keys", "keys"),
        Column("SIZE", "Size", "size"),
        Column("REVISIONS", "Revisions", "revisions"),
        Column("STORED SIZE", "StoredSize", "storedSize"),
    ];
    show(report::print(format, &COLUMNS, Count::Many, &rows))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        storage::{Backend as _, MemBackend},
        table::Batch,
        types::Revision,
    };

    #[test]
    fn keys_are_grouped_by_their_first_parts() {
        for (key, depth, expect) in [
            ("/registry/pods/a", 1, "/registry/"),
            ("/registry/pods/a", 2, "/registry/pods/"),
            ("/registry/pods/a", 9, "/registry/pods/"),
            ("a/b", 1, "a/"),
            ("/a", 1, ""),
            ("plain", 1, ""),
            ("plain", 0, ""),
        ] {
            assert_eq!(prefix(key.as_bytes(), b"/", depth), expect.as_bytes(), "{key} {depth}");
        }
    }

    #[test]
    fn live_keys_and_stored_revisions_are_counted() {
        let tables = MemBackend::new();
        let mut batch = Batch::default();
        let mut put = |main: i64, key: &str, value: &str, tombstone: bool| {
            let kv = KvRef { key: key.as_bytes(), value: value.as_bytes(), ..KvRef::default() };
            let at = SubRevision { main: Revision(main), sub: 0 };
            batch.put(Table::Rev, at.to_key(tombstone), kv.encode().0);
        };
        put(2, "a/1", "12345", false);
        put(3, "a/1", "1", false);
        put(4, "a/2", "12", false);
        put(5, "a/2", "", true);
        put(6, "b/1", "", false);
        tables.write(batch).expect("it is in memory");
        let sums = sum_by_prefix(&tables, b"/", 1).expect("it can be read");
        let figures: Vec<_> = sums
            .iter()
            .map(|(prefix, sum)| (prefix.as_slice(), sum.keys, sum.bytes, sum.revisions))
            .collect();
        assert_eq!(figures, [(&b"a/"[..], 1, 4, 4), (b"b/", 1, 3, 1)]);
    }
}
