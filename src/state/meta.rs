//! The rows of [`Table::Meta`] that say which entry the tables have applied last.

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

/// In the meta table, keys with this prefix are Kontiki's own. Backups leave them out.
pub const OWN_META_PREFIX: &[u8] = b"kontiki_";

/// etcd's name of the row with the applied index; 8 bytes, big endian.
pub(crate) const INDEX_KEY: &[u8] = b"consistent_index";
const TERM_KEY: &[u8] = b"term";
const CONFIG_KEY: &[u8] = b"confState";
/// Kontiki's own row, with the state hash; 8 bytes, big endian.
const HASH_KEY: &[u8] = b"kontiki_state_hash";
/// In its place once the hash was started anew: the applied index, then the hash. An earlier release does not keep this
/// row up, which the index shows.
const RESTARTED_HASH_KEY: &[u8] = b"kontiki_restarted_hash";

/// The last entry that the tables have applied, and the state hash and configuration there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Meta {
    pub applied: Index,
    pub term: Term,
    /// None if another program made the tables.
    pub hash: Option<u64>,
    /// Whether the hash was started anew since the first entry.
    pub restarted: bool,
    pub config: Configuration,
}

impl Meta {
    pub fn load(tables: &impl Tables) -> Result<Self, Fault> {
        let applied = Index(number(tables, INDEX_KEY)?.unwrap_or_default());
        let term = Term(number(tables, TERM_KEY)?.unwrap_or_default());
        let hash = number(tables, HASH_KEY)?;
        let config = match tables.get(Table::Meta, CONFIG_KEY)? {
            Some(json) => parse_config(&json)?,
            None => Configuration::default(),
        };
        // The hash of empty tables is 0.
        let hash = hash.or((applied == Index(0)).then_some(0));
        let restarted = tables.get(Table::Meta, RESTARTED_HASH_KEY)?.and_then(|row| {
            row.strip_prefix(&applied.0.to_be_bytes())?.try_into().ok().map(u64::from_be_bytes)
        });
        Ok(Self { applied, term, hash: restarted.or(hash), restarted: restarted.is_some(), config })
    }

    /// Starts the hash anew after the last applied entry.
    pub fn restart_hash(&mut self, batch: &mut Batch) {
        (self.hash, self.restarted) = (Some(self.applied.0), true);
        batch.delete(Table::Meta, HASH_KEY);
    }

    /// Checks that the tables hold what was applied before: the last batch was written, and to these tables.
    pub fn check_written(&self, tables: &impl Tables) -> Result<(), Fault> {
        let written = Index(number(tables, INDEX_KEY)?.unwrap_or_default());
        assert!(
            written == self.applied,
            "applied index is {}, but the backend is at {written}",
            self.applied
        );
        Ok(())
    }

    /// Terms never go down along a log. So an entry of an older term is not of the log that made the tables.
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

    /// Adds the rows to the batch that brings the tables to this entry.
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
            let json = config_json(&self.config);
            let read = parse_config(&json);
            assert!(
                read.is_ok_and(|read| read == self.config),
                "configuration does not decode to what was encoded"
            );
            batch.put(Table::Meta, CONFIG_KEY, json);
        }
    }

    /// Adds an entry and its writes to the hash.
    pub fn extend(&mut self, index: Index, term: Term, writes: &[Write]) {
        if let Some(hash) = self.hash {
            let mut hasher = Xxh3::with_seed(hash);
            hasher.update(&index.0.to_le_bytes());
            hasher.update(&term.0.to_le_bytes());
            for write in writes {
                let (kind, table, key, value) = match write {
                    // Members that came from etcd may have other password hashes and revisions: see `digest`.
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

fn number(tables: &impl Tables, key: &[u8]) -> Result<Option<u64>, Fault> {
    let Some(bytes) = tables.get(Table::Meta, key)? else { return Ok(None) };
    match bytes.as_ref().try_into() {
        Ok(bytes) => Ok(Some(u64::from_be_bytes(bytes))),
        Err(_) => Err(Table::Meta.unreadable(key, &format!("{} bytes, expected 8", bytes.len()))),
    }
}

/// etcd's JSON of a `ConfState`: empty lists are left out, `auto_leave` never is.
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

fn config_json(config: &Configuration) -> Vec<u8> {
    let ids = |set: &BTreeSet<NodeId>| set.iter().map(|id| id.0).collect();
    let json = ConfigJson {
        voters: ids(config.incoming()),
        learners: ids(config.learners()),
        voters_outgoing: ids(config.outgoing()),
        learners_next: ids(config.learners_next()),
        auto_leave: config.auto_leave(),
    };
    serde_json::to_vec(&json).expect("failed to encode the configuration as JSON")
}

fn parse_config(json: &[u8]) -> Result<Configuration, Fault> {
    let json: ConfigJson = serde_json::from_slice(json)
        .map_err(|error| Table::Meta.unreadable(CONFIG_KEY, &error.to_string()))?;
    let ids = |list: Vec<u64>| list.into_iter().map(NodeId).collect();
    Configuration::new(
        ids(json.voters),
        ids(json.voters_outgoing),
        ids(json.learners),
        ids(json.learners_next),
        json.auto_leave,
    )
    .map_err(|error| Table::Meta.unreadable(CONFIG_KEY, &error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_configuration_is_etcds_json() {
        let json = |config: &Configuration| String::from_utf8(config_json(config)).expect("JSON is text");
        let config = Configuration::of_voters([NodeId(7), NodeId(2)]);
        assert_eq!(json(&config), r#"{"voters":[2,7],"auto_leave":false}"#);
        assert_eq!(parse_config(json(&config).as_bytes()).expect("its own"), config);
        assert!(parse_config(b"{\"voters\":[0]}").is_err());
        assert!(parse_config(b"{").is_err());
    }
}
