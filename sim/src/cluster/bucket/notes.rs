//! Bookkeeping for the oracles of the continuous backup. The simulated object store records here what happened to its
//! objects and to each cluster that writes to it, and `run::archive` checks the backup against these records.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use kontiki::archive::TimelineId;

use crate::{
    base::units::{Address, Micros},
    cluster::truth::Truth,
};

/// What the backup oracles know about the simulated object store: who wrote which objects, and which objects were
/// damaged.
#[derive(Default)]
pub(crate) struct BackupRecords {
    /// The record of each cluster that uses the store, indexed by [`super::Bucket::cluster`].
    pub clusters: Vec<Record>,
    /// The number of the cluster that owns each timeline: the first one to write an object other than a claim marker
    /// there.
    pub owners: BTreeMap<TimelineId, usize>,
    /// The names of the stored objects that an injected fault has corrupted.
    pub damaged: BTreeSet<String>,
    pub(super) garbled: BTreeSet<String>,
    /// The timelines in which an injected fault corrupted or deleted objects after their upload. A timeline is listed
    /// once per fault.
    pub harmed: Vec<TimelineId>,
    /// The number of objects that members have deleted from the store.
    pub removals: u64,
    /// For each delta, by object name: the member that wrote it, and whether that member had listed or written a delta
    /// of the same timeline before.
    pub writers: BTreeMap<String, (Address, bool)>,
    /// Whether several copies of one cluster are running at the same time. A timeline then has no single owner.
    pub has_copies: bool,
    /// How often a member has been started with keys.
    pub(super) starts_with_keys: u64,
    pub violations: Vec<String>,
}

impl BackupRecords {
    /// Returns the record of the cluster that writes to `timeline`.
    pub fn owner(&self, timeline: TimelineId) -> &Record {
        &self.clusters[self.owners[&timeline]]
    }
}

/// What the backup oracles know about one cluster: the states that it really went through, and the faults that can
/// explain flaws in its backup.
#[derive(Default)]
pub(crate) struct Record {
    pub truth: Truth,
    /// For each member, the index up to which its WAL may legitimately lack entries, for example because it installed a
    /// snapshot.
    pub lost: BTreeMap<Address, u64>,
    pub wrong_clocks: Vec<WrongClock>,
    /// The pairs of a member and a timeline in which that member has listed or written a delta.
    pub(super) seen: BTreeSet<(Address, Option<TimelineId>)>,
}

/// A period during which members' wall clocks were wrong, with the largest error in each direction.
#[derive(Clone, Debug)]
pub(crate) struct WrongClock {
    pub behind_ms: u64,
    pub ahead_ms: u64,
    pub during: Range<Micros>,
    /// Whether the members were running when their clocks were set wrong, and had time to record that jump in the
    /// backup.
    pub start_is_seen: bool,
    /// Whether the members were running when their clocks were corrected, and had time to record that jump in the
    /// backup.
    pub end_is_seen: bool,
}
