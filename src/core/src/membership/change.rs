//! Configuration changes as they appear in Raft log entries: etcd's `ConfChange` and `ConfChangeV2`. Each committed
//! change is applied both to the roster and to Raft's configuration.

use bytes::Bytes;

use crate::types::NodeId;

/// The operation that one step of a configuration change performs on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChangeKind {
    /// Adds the member as a voter, or promotes it if it is a learner.
    AddVoter,
    /// Removes the member from the configuration.
    Remove,
    /// Updates the member's peer URLs in the roster. Raft's configuration does not change.
    Update,
    /// Adds the member as a learner, or demotes it if it is a voter.
    AddLearner,
}

/// One step of a configuration change: an operation on a single member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeStep {
    /// The operation to perform on the member.
    pub kind: ChangeKind,
    /// The member that the step affects. Id 0 makes the step a no-op.
    pub node: NodeId,
}

/// Whether a configuration change uses a joint configuration, and how that is left. This is etcd's
/// `ConfChangeTransition`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Transition {
    /// Uses a joint configuration only if the change has more than one step, and leaves it automatically.
    #[default]
    Auto,
    /// Always uses a joint configuration, and leaves it automatically.
    JointImplicit,
    /// Always uses a joint configuration, which lasts until an empty change is applied.
    JointExplicit,
}

/// A change of the configuration. In the log, `Single` is etcd's `ConfChange` and `Joint` its `ConfChangeV2`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A change of one step. This is the only kind that etcd servers write.
    Single {
        /// The request id that the proposer assigned, or 0 for bootstrap entries.
        id: u64,
        /// The operation, and the member that it affects.
        step: ChangeStep,
        /// The member's attributes for the roster, as etcd's JSON. Raft does not interpret them.
        context: Bytes,
    },
    /// A change of any number of steps. With no steps and [`Transition::Auto`], it leaves the joint configuration.
    Joint {
        /// Whether the change uses a joint configuration, and how that is left.
        transition: Transition,
        /// The operations on members, applied in order.
        steps: Vec<ChangeStep>,
        /// The `context` field of etcd's `ConfChangeV2`. Raft does not interpret it.
        context: Bytes,
    },
}
