//! Prevents two embedded members in one process from using the same data or WAL directory.
//!
//! The WAL's file lock can't do that: like etcd's, it is held by the process, and so excludes only other processes.

use std::{collections::BTreeSet, path::PathBuf};

use crate::{
    error::Fault,
    server::settings::Config,
    storage::{OsDisk, Paths, placement::resolve},
    sync::{Mutex, lock},
};

static IN_USE: Mutex<BTreeSet<PathBuf>> = Mutex::new(BTreeSet::new());

/// An embedded member's exclusive claim, within this process, on its data and WAL directories. Dropping it releases
/// them.
pub(super) struct Claim(BTreeSet<PathBuf>);

impl Claim {
    pub fn new(config: &Config) -> Result<Self, Fault> {
        let paths = Paths::new(&config.data_dir, config.wal_dir.as_deref());

        let dirs = BTreeSet::from([resolve(&OsDisk, &paths.data)?, resolve(&OsDisk, &paths.wal)?]);
        let mut in_use = lock(&IN_USE);
        if let Some(dir) = in_use.intersection(&dirs).next() {
            return Err(Fault::Refused(format!(
                "{} is in use by another member in this process: stop that member first, or use another directory",
                dir.display()
            )));
        }
        in_use.extend(dirs.iter().cloned());
        Ok(Self(dirs))
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        lock(&IN_USE).retain(|dir| !self.0.contains(dir));
    }
}
