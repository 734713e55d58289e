//! Persists the state machine's position in [`Table::Meta`]: the index and term of the last applied entry, with the
//! configuration and the state hash there. These rows are written atomically with each apply batch, and tell a
//! restarting member where to resume.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3;

use crate::{
    error::Fault,
    membership::Configuration,
    raft::Entry,
    table::{Batch, Table, Tables, Write},
    types::{Index, NodeId, Term},
};

/// The prefix of the keys that Kontiki adds to etcd's meta table. Backups omit these rows.
pub const OWN_META_PREFIX: &[u8] = b"kontiki_";

/// etcd's key for the meta row that holds the applied index, as 8 big-endian bytes.
#[doc(hidden)]
pub const INDEX_KEY: &[u8] = b"consistent_index";
const TERM_KEY: &[u8] = b"term";
const CONFIG_KEY: &[u8] = b"confState";
/// The key of Kontiki's meta row that holds the state hash, as 8 big-endian bytes.
const HASH_KEY: &[u8] = b"kontiki_state_hash";
/// The key of the meta row that replaces [`HASH_KEY`] once the state hash has been restarted. It holds the applied
/// index, then the hash. Earlier releases don't update this row, and the index reveals when it is stale.
const RESTARTED_HASH_KEY: &[u8] = b"kontiki_restarted_hash";

/// The index and term of the last entry applied to the backend, with the state hash and Raft configuration at that
/// entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Meta {
    pub applied: Index,
    pub term: Term,
    /// The state hash at the applied index. `None` if another program wrote the backend's data, and the hash has not
    /// been restarted since.
    pub hash: Option<u64>,
    /// Whether a consistency check has restarted the state hash, so that it does not cover the log from its first
    /// entry.
    pub restarted: bool,
    pub config: Configuration,
}

impl Meta {
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let applied = Index(read_u64(tables, INDEX_KEY)?.unwrap_or_default());
        let term = Term(read_u64(tables, TERM_KEY)?.unwrap_or_default());
        let stored_hash = read_u64(tables, HASH_KEY)?;
        let config = match tables.get(Table::Meta, CONFIG_KEY)? {
            Some(json) => parse_config(&json)?,
            None => Configuration::default(),
        };

        if let Some(hash) = restarted_hash(tables, applied)? {
            return Ok(Self { applied, term, hash: Some(hash), restarted: true, config });
        }
        // The state hash of an empty backend is 0.
        let hash = if stored_hash.is_none() && applied == Index(0) { Some(0) } else { stored_hash };
        Ok(Self { applied, term, hash, restarted: false, config })
    }

    /// Restarts the state hash at the last applied entry, seeding it with that entry's index so that all members agree.
    pub fn restart_hash(&mut self, batch: &mut Batch) {
        self.hash = Some(self.applied.0);
        self.restarted = true;
        batch.delete(Table::Meta, HASH_KEY);
    }

    /// Asserts that the backend's applied index equals this one, meaning that the caller wrote the previous batch, and
    /// to this backend.
    pub fn check_written(&self, tables: &impl Tables) -> Result<(), Fault> {
        let written = Index(read_u64(tables, INDEX_KEY)?.unwrap_or_default());
        assert!(
            written == self.applied,
            "applied index is {}, but the backend is at {written}",
            self.applied
        );
        Ok(())
    }

    /// Returns a corruption error if `entry` has a lower term than the last applied entry. Terms never decrease along a
    /// log, so such an entry is not from the log that produced the backend.
    pub fn check_term(&self, entry: &Entry) -> Result<(), Fault> {
        if entry.term >= self.term {
            return Ok(());
        }
        Err(Fault::corrupt(format!(
            "WAL entry {} has term {}, but the backend applied an entry of term {}: the WAL and the backend \
             do not belong together, as if one of them came from another data directory",
            entry.index, entry.term, self.term
        )))
    }

    /// Adds the meta rows for the applied index, term and state hash to `batch`, and the configuration if
    /// `config_changed`.
    pub fn store(&self, config_changed: bool, batch: &mut Batch) {
        batch.put(Table::Meta, INDEX_KEY, self.applied.0.to_be_bytes().to_vec());
        batch.put(Table::Meta, TERM_KEY, self.term.0.to_be_bytes().to_vec());
        match self.hash {
            Some(hash) if self.restarted => {
                let row = [self.applied.0, hash].map(u64::to_be_bytes).concat();
                batch.put(Table::Meta, RESTARTED_HASH_KEY, row);
            }
            Some(hash) => batch.put(Table::Meta, HASH_KEY, hash.to_be_bytes().to_vec()),
            None => {}
        }
        if config_changed {
            let json = encode_config(&self.config);
            let decoded = parse_config(&json);
            assert!(
                decoded.is_ok_and(|decoded| decoded == self.config),
                "configuration does not decode to what was encoded"
            );
            batch.put(Table::Meta, CONFIG_KEY, json);
        }
    }

    /// Advances the applied index and term to an entry, and folds the entry's backend `writes` into the state hash.
    pub fn extend(&mut self, index: Index, term: Term, writes: &[Write]) {
        if let Some(hash) = self.hash {
            let mut hasher = Xxh3::with_seed(hash);
            hasher.update(&index.0.to_le_bytes());
            hasher.update(&term.0.to_le_bytes());
            for write in writes {
                let (kind, table, key, value) = match write {
                    // Members that came from etcd may differ in password hashes and authorization revision, so omit
                    // those values; see `digest`.
                    Write::Put(table @ (Table::Auth | Table::AuthUsers), key, _) if self.restarted => {
                        (0, *table, key, b"".as_slice())
                    }
                    Write::Put(table, key, value) => (0u8, *table, key, value.as_ref()),
                    Write::Delete(table, key) => (1, *table, key, b"".as_slice()),
                    Write::DeleteRange(table, start, end) => (2, *table, start, end.as_ref()),
                };
                hasher.update(&[kind, table as u8]);
                // The lengths show where a key ends and a value begins.
                hasher.update(&(key.len() as u64).to_le_bytes());
                hasher.update(key);
                hasher.update(&(value.len() as u64).to_le_bytes());
                hasher.update(value);
            }
            self.hash = Some(hasher.digest());
        }
        assert!(index > self.applied && term >= self.term, "applied index or term regressed");
        self.applied = index;
        self.term = term;
    }
}

/// Reads the state hash from the row [`RESTARTED_HASH_KEY`]. Returns `None` if there is no such row, or if it was not
/// written at the index `applied`.
fn restarted_hash(tables: &impl Tables, applied: Index) -> Result<Option<u64>, Fault> {
    let Some(row) = tables.get(Table::Meta, RESTARTED_HASH_KEY)? else { return Ok(None) };
    let Some(hash) = row.strip_prefix(&applied.0.to_be_bytes()) else { return Ok(None) };
    let Ok(hash) = hash.try_into() else { return Ok(None) };
    Ok(Some(u64::from_be_bytes(hash)))
}

fn read_u64(tables: &impl Tables, key: &[u8]) -> Result<Option<u64>, Fault> {
    let Some(bytes) = tables.get(Table::Meta, key)? else { return Ok(None) };
    match bytes.as_ref().try_into() {
        Ok(bytes) => Ok(Some(u64::from_be_bytes(bytes))),
        Err(_) => Err(Table::Meta.unreadable(key, &format!("{} bytes, expected 8", bytes.len()))),
    }
}

/// Raft's configuration in the JSON form of etcd's `ConfState`. Empty lists are omitted; `auto_leave` never is.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
struct ConfigJson {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    voters: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    voters_outgoing: Vec<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    learners_next: Vec<u64>,
    auto_leave: bool,
}

fn ids_to_json(ids: &BTreeSet<NodeId>) -> Vec<u64> {
    ids.iter().map(|id| id.0).collect()
}

fn ids_from_json(ids: Vec<u64>) -> BTreeSet<NodeId> {
    ids.into_iter().map(NodeId).collect()
}

fn encode_config(config: &Configuration) -> Vec<u8> {
    let json = ConfigJson {
        voters: ids_to_json(config.incoming()),
        learners: ids_to_json(config.learners()),
        voters_outgoing: ids_to_json(config.outgoing()),
        learners_next: ids_to_json(config.learners_next()),
        auto_leave: config.auto_leave(),
    };
    serde_json::to_vec(&json).expect("failed to encode the configuration as JSON")
}

fn parse_config(json: &[u8]) -> Result<Configuration, Fault> {
    let json: ConfigJson = serde_json::from_slice(json)
        .map_err(|error| Table::Meta.unreadable(CONFIG_KEY, &error.to_string()))?;
    Configuration::new(
        ids_from_json(json.voters),
        ids_from_json(json.voters_outgoing),
        ids_from_json(json.learners),
        ids_from_json(json.learners_next),
        json.auto_leave,
    )
    .map_err(|error| Table::Meta.unreadable(CONFIG_KEY, &error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configuration_is_encoded_as_etcd_json() {
        let json = |config: &Configuration| String::from_utf8(encode_config(config)).expect("JSON is text");
        let config = Configuration::of_voters([NodeId(7), NodeId(2)]);
        assert_eq!(json(&config), r#"{"voters":[2,7],"auto_leave":false}"#);
        assert_eq!(parse_config(json(&config).as_bytes()).expect("its own"), config);
        assert!(parse_config(b"{\"voters\":[0]}").is_err());
        assert!(parse_config(b"{").is_err());
    }
}
