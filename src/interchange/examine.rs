//! Validates the contents of a backend or an etcd database, for `utl verify`. It decodes each row as the server would,
//! and cross-checks related rows, such as keys and their leases.

use std::sync::Arc;

use crate::{
    auth::AuthStore,
    error::Fault,
    lease::Book,
    membership::Roster,
    mvcc::{self, KvRef, SCHEDULED, Store, StoreOptions},
    state::{self, Alarms},
    table::{Scan, Table, Tables},
    types::{Revision, SubRevision},
    v2,
};

/// The result of validating one part of a backend or an etcd database, such as its keys or leases.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    /// The name of the part of the database that was validated, such as `keys` or `leases`.
    pub part: &'static str,
    /// A summary of the contents (such as a count) if they are valid, or else a description of the problem.
    pub result: Result<String, String>,
}

impl Finding {
    /// Creates the finding for the database part named `part` from the result of reading it: a summary, or the error.
    pub fn of(part: &'static str, result: Result<String, Fault>) -> Self {
        Self { part, result: result.map_err(|fault| fault.to_string()) }
    }

    fn wrong(part: &'static str, why: String) -> Self {
        Self { part, result: Err(why) }
    }
}

/// The maximum number of invalid rows that one validation reports individually. Further invalid revisions are only
/// counted.
const REPORTED_MAX: usize = 10;

/// Validates the keys, leases, users and roles, members, alarms, v2 store and applied index in `tables`. Returns the
/// findings for each of these parts.
pub fn examine<T: Tables>(tables: &Arc<T>) -> Vec<Finding> {
    let mut findings = examine_revisions(tables);
    let sound = findings.iter().all(|finding| finding.result.is_ok());
    match Book::load(tables) {
        Ok(leases) => {
            if sound {
                findings.extend(find_keys_without_lease(tables, &leases));
            }
            findings.push(Finding::of("leases", Ok(leases.len().to_string())));
        }
        Err(fault) => findings.push(Finding::of("leases", Err(fault))),
    }

    let auth = AuthStore::load(tables)
        .map(|auth| format!("authentication is {}", if auth.enabled() { "on" } else { "off" }));
    findings.push(Finding::of("users and roles", auth));
    let members = Roster::load(tables).map(|roster| roster.members().count().to_string());
    findings.push(Finding::of("members", members));
    findings.push(Finding::of("alarms", Alarms::load(tables).map(|_| "readable".to_owned())));
    match v2::Store::load(tables, true) {
        Ok(store) if !store.is_written() => {}
        Ok(store) => findings.push(Finding::of("v2 keys", Ok(store.keys().count().to_string()))),
        Err(fault) => findings.push(Finding::of("v2 keys", Err(fault))),
    }
    findings.push(Finding::of("applied", check_meta(tables)));
    findings
}

/// Reads every row of the `meta` table, and describes the applied index and term.
fn check_meta(tables: &impl Tables) -> Result<String, Fault> {
    tables.scan(Table::Meta, b"", None, &mut |_, _| Ok(Scan::Continue))?;
    let applied = state::position(tables)?.last;
    Ok(format!("index {}, term {}", applied.index, applied.term))
}

/// Validates every revision row in `tables`. Returns findings for the invalid rows, followed by a summary.
fn examine_revisions(tables: &impl Tables) -> Vec<Finding> {
    const PART: &str = "keys";
    let mut count = 0_u64;
    let mut newest = Revision(0);
    let mut broken = 0_usize;
    let mut findings = Vec::new();
    let compacted = mvcc::compaction_revision(tables, SCHEDULED).unwrap_or_else(|fault| {
        findings.push(Finding::of("compaction", Err(fault)));
        Revision(0)
    });
    let read = tables.scan(Table::Rev, b"", None, &mut |row, bytes| {
        count += 1;
        match check(row, bytes, compacted) {
            Ok(main) => newest = main,
            Err(why) => {
                broken += 1;
                if broken <= REPORTED_MAX {
                    findings.push(Finding::wrong(PART, why));
                }
            }
        }
        Ok(Scan::Continue)
    });
    if broken > REPORTED_MAX {
        findings.push(Finding::wrong(PART, format!("and {} more", broken - REPORTED_MAX)));
    }
    findings.push(Finding::of(PART, read.map(|()| format!("{count} revisions, the latest is {newest}"))));
    findings
}

/// Validates one revision row with the key `row` and the value `bytes`, and returns its main revision. `compacted` is
/// the scheduled compaction revision, up to which empty rows are allowed. The error names the client's key if the row
/// can be decoded.
pub(super) fn check(row: &[u8], bytes: &[u8], compacted: Revision) -> Result<Revision, String> {
    let (at, tombstone) =
        SubRevision::from_key(row).ok_or_else(|| format!("{row:02x?} is not a valid revision"))?;
    let SubRevision { main, sub } = at;
    let kv = KvRef::decode(bytes).map_err(|error| format!("revision {main}.{sub}: {error}"))?;
    let invalid =
        |why: &str| Err(format!("revision {main}.{sub}, key {:?}: {why}", String::from_utf8_lossy(kv.key)));

    // `--bump-revision` leaves an empty row at a compacted revision.
    let is_bump_row = bytes.is_empty() && main <= compacted;
    if kv.key.is_empty() && !is_bump_row {
        return invalid("key is empty");
    }
    if tombstone || bytes.is_empty() {
        return Ok(main);
    }
    if kv.modified != main {
        return invalid(&format!("stored mod revision is {}", kv.modified));
    }
    if kv.created.0 < 1 || kv.created > main || kv.version < 1 {
        return invalid("invalid create revision or version");
    }
    Ok(main)
}

/// Finds keys whose lease does not exist. Such keys would never expire.
fn find_keys_without_lease<T: Tables>(tables: &Arc<T>, leases: &Book) -> Vec<Finding> {
    const PART: &str = "leased keys";
    let config = StoreOptions { unread_bytes_max: 0, ..StoreOptions::default() };
    let store = match Store::open(tables.clone(), config) {
        Ok(store) => store,
        Err(fault) => return vec![Finding::of(PART, Err(fault))],
    };
    let mut count = 0_u64;
    let mut findings = Vec::new();
    store.leased(&mut |lease, key| {
        count += 1;
        if leases.get(lease).is_none() && findings.len() < REPORTED_MAX {
            let key = String::from_utf8_lossy(&key).into_owned();
            findings.push(Finding::wrong(PART, format!("lease {:x} of key {key:?} does not exist", lease.0)));
        }
    });
    if findings.is_empty() {
        findings.push(Finding::of(PART, Ok(count.to_string())));
    }
    findings
}
