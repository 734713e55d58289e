//! Derives the initial cluster from the contents of a discovery registry. This module does no I/O: `service.rs` reads
//! the registry and carries out the decisions.
//!
//! The operator stores the expected cluster size in the registry, and each member then adds its own entry. The earliest
//! members, up to that size, bootstrap the cluster; later ones are rejected. All members read the same entries in the
//! same order, so all reach the same result.

use std::collections::BTreeMap;

use thiserror::Error;

use crate::membership::urls::Url;

/// One member's registration in a discovery registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The id of the registered member, in hexadecimal.
    pub(super) member: String,
    /// The revision or v2 index at which the registration was created. It orders the members by time of registration.
    pub(super) created: i64,
    /// The member's name and peer URLs as in `--initial-cluster`: one `name=url` for each URL, separated by commas.
    pub(super) urls: String,
}

/// The contents of a discovery registry as last read: the expected cluster size and the registered members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Registry {
    /// The expected number of initial members, as the unparsed value of the registry's size key. `None` if that key is
    /// missing.
    pub(super) size: Option<String>,
    pub(super) entries: Vec<Entry>,
}

/// The next step for a member after it has read the discovery registry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// Add this member's entry to the registry.
    Register,
    /// Wait for more members to register. The value is how many are still missing.
    Wait(usize),
    /// Bootstrap the cluster. The string lists its initial members in the format of `--initial-cluster`.
    Found(String),
}

/// Why the contents of a discovery registry don't yield an initial cluster. The messages are etcd's.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[allow(missing_docs)]
pub(super) enum RegistryError {
    #[error("discovery: size key not found")]
    NoSize,
    #[error("discovery: size key is bad")]
    BadSize,
    #[error("discovery: cluster is full")]
    Full,
    #[error("discovery: invalid peer URL")]
    BadUrl,
    #[error("discovery: found duplicate name")]
    SameName,
}

impl Registry {
    /// Decides whether the member with the id `me` registers, waits for others or bootstraps the cluster. `me` is
    /// `None` for a proxy, which never registers.
    pub(super) fn next(mut self, me: Option<&str>) -> Result<Next, RegistryError> {
        let size_text = self.size.as_deref().ok_or(RegistryError::NoSize)?;
        let size = match size_text.parse::<usize>() {
            Ok(size) if size > 0 => size,
            _ => return Err(RegistryError::BadSize),
        };

        self.entries.sort_by_key(|entry| entry.created);
        if let Some(me) = me {
            match self.entries.iter().position(|entry| entry.member == me) {
                Some(position) if position < size => {}
                None if self.entries.len() < size => return Ok(Next::Register),
                Some(_) | None => return Err(RegistryError::Full),
            }
        }
        if self.entries.len() < size {
            return Ok(Next::Wait(size - self.entries.len()));
        }
        self.entries.truncate(size);

        let mut member_by_name = BTreeMap::new();
        for entry in &self.entries {
            for pair in entry.urls.split(',') {
                let (name, url) = pair.split_once('=').ok_or(RegistryError::BadUrl)?;
                Url::parse(url).map_err(|_| RegistryError::BadUrl)?;
                let first_with_name = *member_by_name.entry(name).or_insert(&entry.member);
                if first_with_name != &entry.member {
                    return Err(RegistryError::SameName);
                }
            }
        }
        let urls: Vec<_> = self.entries.iter().map(|entry| entry.urls.as_str()).collect();
        Ok(Next::Found(urls.join(",")))
    }
}

#[cfg(test)]
mod tests {
    use std::error::Error;

    use goldenscript::Command;

    use super::*;

    /// Runs the golden script for the decisions of `Registry::next`. The script has one command:
    ///
    /// ```text
    /// next ID size=SIZE [ID="NAME=URL,..."]...    prints the next step of member ID; entries are oldest first
    /// ```
    struct Runner;

    impl goldenscript::Runner for Runner {
        fn run(&mut self, command: &Command) -> Result<String, Box<dyn Error>> {
            let [me, written @ ..] = command.args.as_slice() else { return Err("who?".into()) };
            let mut registry = Registry::default();
            for (argument, created) in written.iter().zip(1..) {
                match argument.key.as_deref() {
                    Some("size") => registry.size = Some(argument.value.clone()),
                    Some(member) => {
                        registry.entries.push(Entry {
                            member: member.into(),
                            created,
                            urls: argument.value.clone(),
                        });
                    }
                    None => return Err("whose entry is it?".into()),
                }
            }
            // A discovery service may list the entries in any order.
            registry.entries.reverse();
            Ok(match registry.next(Some(&me.value)) {
                Ok(Next::Register) => "registers".into(),
                Ok(Next::Wait(missing)) => format!("waits for {missing} more"),
                Ok(Next::Found(cluster)) => format!("bootstraps {cluster}"),
                Err(error) => format!("refused: {error}"),
            })
        }
    }

    #[test]
    fn scripts() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/src/server/discovery/scripts/registry");
        goldenscript::run(&mut Runner, path).expect("the script runs");
    }
}
