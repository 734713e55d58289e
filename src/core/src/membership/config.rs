//! Raft's configuration: the sets of voters and learners, including joint configurations. It validates and applies
//! configuration changes for `raft`, and asserts that the quorums of consecutive configurations overlap.

use std::collections::BTreeSet;

use thiserror::Error;

use super::{Change, ChangeKind, ChangeStep, JointQuorum, Transition};
use crate::types::NodeId;

/// Why a change can't be made to a configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ConfigError {
    /// The configuration is joint, and must be left before another change is made.
    #[error("already in a joint configuration; leave it first")]
    Joint,
    /// There is no joint configuration to leave.
    #[error("not in a joint configuration")]
    NotJoint,
    /// More than one voter would change without a joint configuration in between.
    #[error("more than one voter would change at once without a joint configuration")]
    TooManyVoters,
    /// The configuration would have no voters, so nothing could be committed.
    #[error("no voter would be left")]
    NoVoters,
    /// This member is in sets that exclude each other, is in `learners_next` without being an outgoing voter, or has id
    /// 0.
    #[error("the configuration is inconsistent at member {0}")]
    Contradiction(NodeId),
}

/// Raft's sets of voters and learners. The configuration is joint while `outgoing` is not empty: elections and commits
/// then need both a majority of `incoming` and a majority of `outgoing` (Raft paper, section 6).
///
/// Invariants:
/// - A learner is in neither `incoming` nor `outgoing`.
/// - Every member of `learners_next` is in `outgoing` and not in `incoming`.
/// - If `outgoing` is empty, `learners_next` is empty and `auto_leave` is false.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Configuration {
    incoming: BTreeSet<NodeId>,
    outgoing: BTreeSet<NodeId>,
    learners: BTreeSet<NodeId>,
    learners_next: BTreeSet<NodeId>,
    auto_leave: bool,
}

impl Configuration {
    /// Creates a configuration, or fails if the sets contradict each other. All sets may be empty, because a joining
    /// member starts without knowing any members.
    pub fn new(
        incoming: BTreeSet<NodeId>,
        outgoing: BTreeSet<NodeId>,
        learners: BTreeSet<NodeId>,
        learners_next: BTreeSet<NodeId>,
        auto_leave: bool,
    ) -> Result<Self, ConfigError> {
        let config = Self { incoming, outgoing, learners, learners_next, auto_leave };
        config.check()?;
        Ok(config)
    }

    /// Creates a configuration that has these voters, has no learners, and is not joint.
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Self {
        Self { incoming: voters.into_iter().collect(), ..Self::default() }
    }

    fn check(&self) -> Result<(), ConfigError> {
        let nobody = NodeId(0);
        if self.members().any(|id| id == nobody) {
            return Err(ConfigError::Contradiction(nobody));
        }
        for &id in &self.learners {
            if self.incoming.contains(&id) || self.outgoing.contains(&id) || self.learners_next.contains(&id)
            {
                return Err(ConfigError::Contradiction(id));
            }
        }
        for &id in &self.learners_next {
            if self.incoming.contains(&id) || !self.outgoing.contains(&id) {
                return Err(ConfigError::Contradiction(id));
            }
        }
        if self.outgoing.is_empty() && self.auto_leave {
            return Err(ConfigError::NotJoint);
        }
        if self.incoming.is_empty() && !self.outgoing.is_empty() {
            return Err(ConfigError::NoVoters);
        }
        Ok(())
    }

    /// Returns the voters. In a joint configuration, these are the voters of the new configuration.
    pub fn incoming(&self) -> &BTreeSet<NodeId> {
        &self.incoming
    }

    /// Returns the voters of the old configuration while the configuration is joint, and otherwise an empty set.
    pub fn outgoing(&self) -> &BTreeSet<NodeId> {
        &self.outgoing
    }

    /// Returns the learners, which receive the log but do not vote.
    pub fn learners(&self) -> &BTreeSet<NodeId> {
        &self.learners
    }

    /// Returns the outgoing voters that become learners when the joint configuration is left.
    pub fn learners_next(&self) -> &BTreeSet<NodeId> {
        &self.learners_next
    }

    /// Whether the leader leaves the joint configuration automatically, without an explicit change.
    pub fn auto_leave(&self) -> bool {
        self.auto_leave
    }

    /// Whether this is a joint configuration, with both incoming and outgoing voters.
    pub fn is_joint(&self) -> bool {
        !self.outgoing.is_empty()
    }

    /// Whether `id` is an incoming or outgoing voter.
    pub fn is_voter(&self, id: NodeId) -> bool {
        self.incoming.contains(&id) || self.outgoing.contains(&id)
    }

    /// Whether `id` is a learner. Members of `learners_next` do not count.
    pub fn is_learner(&self, id: NodeId) -> bool {
        self.learners.contains(&id)
    }

    /// Whether `id` is a voter or a learner.
    pub fn contains(&self, id: NodeId) -> bool {
        self.is_voter(id) || self.is_learner(id)
    }

    /// Returns the ids of all voters and learners, in ascending order and without duplicates.
    pub fn members(&self) -> impl Iterator<Item = NodeId> + use<> {
        let mut all = self.voters();
        all.extend(&self.learners);
        all.extend(&self.learners_next);
        all.into_iter()
    }

    /// Returns the union of the incoming and outgoing voters.
    pub fn voters(&self) -> BTreeSet<NodeId> {
        self.incoming.union(&self.outgoing).copied().collect()
    }

    /// Returns the quorum rule of the configuration, for counting votes and computing the commit index.
    pub fn quorum(&self) -> JointQuorum<'_> {
        JointQuorum { incoming: &self.incoming, outgoing: &self.outgoing }
    }

    /// Returns the configuration that results from `change`. Every member computes the same result when it applies the
    /// entry.
    pub fn apply(&self, change: &Change) -> Result<Self, ConfigError> {
        let next = self.next(change)?;
        assert!(next.check().is_ok(), "valid change produced an invalid configuration");
        assert!(self.overlaps(&next), "quorums of consecutive configurations do not overlap");
        Ok(next)
    }

    /// Whether the quorums of this configuration and `next` are sure to intersect. That holds when entering a joint
    /// configuration keeps the voters as `outgoing`, when leaving one keeps `incoming`, and otherwise when at most one
    /// voter differs.
    fn overlaps(&self, next: &Self) -> bool {
        match (self.is_joint(), next.is_joint()) {
            (false, true) => next.outgoing == self.incoming,
            (true, _) => next.incoming == self.incoming && next.outgoing.is_empty(),
            (false, false) => self.incoming.symmetric_difference(&next.incoming).count() <= 1,
        }
    }

    fn next(&self, change: &Change) -> Result<Self, ConfigError> {
        match change {
            Change::Single { id: _, step, context: _ } => self.simple(&[*step]),
            Change::Joint { transition, steps, context: _ } => match transition {
                Transition::Auto if steps.is_empty() => self.leave_joint(),
                Transition::Auto if steps.len() == 1 => self.simple(steps),
                Transition::Auto | Transition::JointImplicit => self.enter_joint(true, steps),
                Transition::JointExplicit => self.enter_joint(false, steps),
            },
        }
    }

    /// Applies `steps` without a joint configuration. They may change any number of learners but at most one voter, so
    /// that every majority before the change overlaps every majority after it (Raft thesis, section 4.1).
    pub fn simple(&self, steps: &[ChangeStep]) -> Result<Self, ConfigError> {
        if self.is_joint() {
            return Err(ConfigError::Joint);
        }
        let mut next = self.clone();
        for step in steps {
            next.step(*step);
        }
        if self.incoming.symmetric_difference(&next.incoming).count() > 1 {
            return Err(ConfigError::TooManyVoters);
        }
        // A change without effect is legal even where there are no voters yet.
        if next.incoming.is_empty() && next != *self {
            return Err(ConfigError::NoVoters);
        }
        next.check()?;
        Ok(next)
    }

    /// Returns the joint configuration whose outgoing voters are the current voters, and whose incoming voters result
    /// from `steps`.
    pub fn enter_joint(&self, auto_leave: bool, steps: &[ChangeStep]) -> Result<Self, ConfigError> {
        if self.is_joint() {
            return Err(ConfigError::Joint);
        }
        if self.incoming.is_empty() {
            return Err(ConfigError::NoVoters);
        }
        let mut next = Self { outgoing: self.incoming.clone(), auto_leave, ..self.clone() };
        for step in steps {
            next.step(*step);
        }
        next.check()?;
        Ok(next)
    }

    /// Returns the configuration after leaving the joint one: the outgoing voters are dropped, and `learners_next`
    /// become learners.
    pub fn leave_joint(&self) -> Result<Self, ConfigError> {
        if !self.is_joint() {
            return Err(ConfigError::NotJoint);
        }
        let mut next = self.clone();
        next.outgoing.clear();
        next.auto_leave = false;
        next.learners.append(&mut next.learners_next);
        next.check()?;
        Ok(next)
    }

    fn step(&mut self, step: ChangeStep) {
        let id = step.node;
        if id == NodeId(0) {
            return;
        }
        match step.kind {
            ChangeKind::AddVoter => {
                self.forget(id);
                self.incoming.insert(id);
            }
            ChangeKind::AddLearner => {
                self.forget(id);
                // An outgoing voter can't become a learner until the joint configuration is left.
                if self.outgoing.contains(&id) {
                    self.learners_next.insert(id);
                } else {
                    self.learners.insert(id);
                }
            }
            ChangeKind::Remove => self.forget(id),
            ChangeKind::Update => {}
        }
    }

    fn forget(&mut self, id: NodeId) {
        self.incoming.remove(&id);
        self.learners.remove(&id);
        self.learners_next.remove(&id);
    }
}
