//! All that a member and its features run with.

use std::{ops::Deref, sync::Arc};

use super::{MemberOptions, ReportedVersion};
use crate::{
    archive::Archive,
    node::NodeOptions,
    runtime::{IntegrityOptions, MemoryBudget},
};

/// The settings of a member. A new setting goes here: [`MemberOptions`] is released, and can't gain a field.
#[derive(Clone)]
#[non_exhaustive]
pub struct Settings {
    /// The released options, whose fields are read through `Deref`.
    pub options: MemberOptions,
    /// How much memory the member may use.
    pub memory: MemoryBudget,
    /// How the member checks its data, and whether it repairs itself.
    pub integrity: IntegrityOptions,
    /// Where the member keeps its continuous backup, if it has one.
    pub archive: Option<Archive>,
    /// Leadership moves to the voter with the highest priority.
    pub leader_priority: i64,
    /// The version of etcd that clients see.
    pub reported_version: ReportedVersion,
    /// Whether this is the learner of `ctl trial`. It proposes nothing but its name, and gives peers no `HashKV`, so that a
    /// difference in its data raises no CORRUPT alarm. Its peer port serves no clients.
    pub(crate) on_trial: bool,
    /// Lowers limits of the node that no flag sets, so that simulated runs reach them.
    pub lower_limits: Arc<dyn Fn(NodeOptions) -> NodeOptions + Send + Sync>,
}

impl From<MemberOptions> for Settings {
    /// The defaults of the flags for all else.
    fn from(options: MemberOptions) -> Self {
        Self {
            options,
            memory: MemoryBudget::default(),
            integrity: IntegrityOptions::default(),
            archive: None,
            leader_priority: 0,
            reported_version: ReportedVersion::default(),
            on_trial: false,
            lower_limits: Arc::new(|node| node),
        }
    }
}

impl Deref for Settings {
    type Target = MemberOptions;

    fn deref(&self) -> &MemberOptions {
        &self.options
    }
}

impl Settings {
    pub(crate) fn election_timeout(&self) -> std::time::Duration {
        std::time::Duration::from_millis(self.election_ticks * self.tick_ms)
    }
}
