//! What the oracles of the continuous backup know about the store, and about each cluster that writes to it.

use std::{
    collections::{BTreeMap, BTreeSet},
    ops::Range,
};

use kontiki::archive::TimelineId;

use crate::{
    base::units::{Address, Micros},
    cluster::truth::Truth,
};

/// See the module.
#[derive(Default)]
pub(crate) struct Notes {
    /// By [`super::Bucket::cluster`].
    pub clusters: Vec<Record>,
    /// The cluster that first wrote more than a claim to each timeline.
    pub owners: BTreeMap<TimelineId, usize>,
    /// The objects that are damaged.
    pub damaged: BTreeSet<String>,
    pub(super) garbled: BTreeSet<String>,
    /// A timeline for each time that a fault has damaged or deleted objects after their upload.
    pub harmed: Vec<TimelineId>,
    /// How often a member has removed something.
    pub removals: u64,
    /// Who wrote each delta, and whether it had seen any of its timeline before.
    pub writers: BTreeMap<String, (Address, bool)>,
    /// Whether copies of one cluster run at once. A timeline then has no single owner.
    pub has_copies: bool,
    pub violations: Vec<String>,
}

impl Notes {
    /// The record of the cluster that writes `timeline`.
    pub fn owner(&self, timeline: TimelineId) -> &Record {
        &self.clusters[self.owners[&timeline]]
    }
}

/// What is known of one cluster.
#[derive(Default)]
pub(crate) struct Record {
    pub truth: Truth,
    /// Up to which index each member has a reason to lack entries in its WAL.
    pub lost: BTreeMap<Address, u64>,
    pub wrong_clocks: Vec<WrongClock>,
    /// The timelines of which a member has listed or written a delta.
    pub(super) seen: BTreeSet<(Address, Option<TimelineId>)>,
}

/// A span in which members' wall clocks were off by up to so much.
#[derive(Clone, Debug)]
pub(crate) struct WrongClock {
    pub behind_ms: u64,
    pub ahead_ms: u64,
    pub during: Range<Micros>,
    /// Whether the members were running when the clocks were set wrong, and had the time to record that.
    pub start_is_seen: bool,
    /// The same for when the clocks were set right.
    pub end_is_seen: bool,
}
