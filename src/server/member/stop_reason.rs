//! The reasons for which a member stops or fails to start. Any worker reports a `StopReason` through `Exits`, and the
//! member's owner decides from it what follows, such as a repair. [`Exit`] is the public form.

use tokio::sync::mpsc;

use crate::{
    error::{Advice, Fault},
    types::NodeId,
};

/// The last sentence of the error message with which a member stops for a self-repair.
pub(crate) const AT_NEXT_START: &str = "The member repairs itself from the others when it starts again";

/// The part of the error message that follows the member id, for a damaged member that was removed from the cluster
/// while it was down.
pub(crate) const REMOVED_BEFORE_REPAIR: &str = "was removed from the cluster before it could repair itself";

/// Why a member stopped.
#[derive(Debug)]
pub enum Exit {
    /// The member was asked to stop.
    Stopped,
    /// The member was removed from its cluster.
    Removed,
    /// A failure that stops the member, such as a disk error.
    Fault(Fault),
}

/// Why a member stopped, in enough detail to decide what happens next, such as a repair. Converting it to an [`Exit`]
/// reduces that detail to a message for the operator.
#[derive(Debug)]
#[allow(private_interfaces, missing_docs, reason = "only the feature `internals` exports it")]
pub enum StopReason {
    /// The member was asked to stop.
    Stopped,
    /// The member was removed from its cluster.
    Removed,
    /// The damaged member was removed from the cluster while it was down, so no peer will repair it.
    RemovedBeforeRepair(NodeId),
    /// The peers did not admit this member, which has no data, to the cluster. The text gives the reason.
    NotAdmitted(String),
    /// Discovery found that the cluster already has all of its members.
    ClusterFull(Fault),
    /// Stored data is damaged. `advice` is shown to the operator unless a self-repair follows.
    Corrupt { cause: String, advice: Advice },
    /// The member stopped because its data is damaged, and repairs itself when it starts again.
    Repair { cause: String },
    /// A write has failed because the disk is full. The member can start again at once, as after a crash.
    OutOfSpace(Fault),
    /// A failure that no other variant covers. No self-repair follows.
    Failed(Fault),
}

impl StopReason {
    /// Converts a fatal error to a stop reason. Corruption becomes `Corrupt` with `advice`, a full disk becomes
    /// `OutOfSpace`, and any other error becomes `Failed`.
    pub(crate) fn of(fault: Fault, advice: Advice) -> Self {
        match fault {
            Fault::Corrupt(cause) => Self::Corrupt { cause, advice },
            Fault::Io { .. } if fault.is_out_of_space() => Self::OutOfSpace(fault),
            Fault::Io { .. } | Fault::Refused(_) => Self::Failed(fault),
        }
    }

    /// Converts a fatal backend error to a stop reason. For corruption, the advice is to replace the member.
    pub fn of_backend(fault: Fault) -> Self {
        Self::of(fault, Advice::Replace)
    }

    /// Converts a fatal error to a stop reason, for a start that failed before it wrote anything to the data directory.
    pub fn unchanged(fault: Fault) -> Self {
        Self::of(fault, Advice::ReplaceUnchanged)
    }

    /// Returns whether the member stops cleanly, on request or after its removal, so that its responses until then can
    /// be trusted.
    pub fn is_orderly(&self) -> bool {
        matches!(self, Self::Stopped | Self::Removed)
    }

    /// Returns whether a server process starts again by itself after its member has stopped for this reason.
    pub(crate) fn starts_again(&self) -> bool {
        matches!(self, Self::Repair { .. } | Self::OutOfSpace(_))
    }

    /// Makes a full disk a plain failure, for a start that has not done its one-time actions. A process that starts
    /// again would skip them.
    pub(crate) fn without_restart(self) -> Self {
        match self {
            Self::OutOfSpace(fault) => Self::Failed(fault),
            other => other,
        }
    }

    /// Converts the stop reason to the error that the operator sees, including advice.
    pub fn into_fault(self) -> Fault {
        match self {
            Self::Stopped => Fault::Refused("the member was stopped".into()),
            Self::Removed => Fault::Refused("the member was removed from its cluster".into()),
            Self::RemovedBeforeRepair(id) => Fault::Refused(format!(
                "member {id} {REMOVED_BEFORE_REPAIR}: move its data directory (and its --wal-dir) aside, and add it again (member add)"
            )),
            Self::NotAdmitted(why) => Fault::Refused(why),
            Self::Corrupt { cause, advice } => Fault::Corrupt(advice.after(&cause)),
            Self::Repair { cause } => Fault::Corrupt(format!("{cause}. {AT_NEXT_START}")),
            Self::ClusterFull(fault) | Self::OutOfSpace(fault) | Self::Failed(fault) => fault,
        }
    }

    /// Converts the stop reason to an error without the advice for corruption, for a command that gives its own advice.
    pub fn into_cause(self) -> Fault {
        match self {
            Self::Corrupt { cause, .. } => Fault::Corrupt(cause),
            other => other.into_fault(),
        }
    }
}

impl From<Fault> for StopReason {
    fn from(fault: Fault) -> Self {
        Self::of(fault, Advice::Replace)
    }
}

impl From<StopReason> for Exit {
    fn from(reason: StopReason) -> Self {
        match reason {
            StopReason::Stopped => Self::Stopped,
            StopReason::Removed => Self::Removed,
            other => Self::Fault(other.into_fault()),
        }
    }
}

/// The channel through which any worker reports that the member must stop, and why. Only the first report has an
/// effect.
#[derive(Clone, Debug)]
pub(super) struct Exits(mpsc::UnboundedSender<StopReason>);

impl Exits {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<StopReason>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    pub fn report(&self, reason: impl Into<StopReason>) {
        // Nobody receives this after the first report.
        let _ = self.0.send(reason.into());
    }

    /// Returns the value of a successful backend operation. On an error, reports it as the reason to stop and returns
    /// `None`.
    pub fn check<T>(&self, result: Result<T, Fault>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(fault) => {
                self.report(StopReason::of_backend(fault));
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_is_added_only_for_the_operator() {
        let reason = || StopReason::of_backend(Fault::corrupt("the backend is corrupt (a checksum)"));
        assert_eq!(reason().into_cause().to_string(), "the backend is corrupt (a checksum)");
        let text = reason().into_fault().to_string();
        assert!(
            text.starts_with("the backend is corrupt (a checksum). If the other members are healthy"),
            "{text}"
        );
        assert!(text.ends_with("`kontiki utl salvage` saves what is left as a backup."), "{text}");
    }

    #[test]
    fn public_exit_reports_a_pending_repair() {
        let cause = || "damage".to_owned();
        assert!(Exit::from(StopReason::Repair { cause: cause() }).awaits_repair());
        assert!(!Exit::from(StopReason::Corrupt { cause: cause(), advice: Advice::Replace }).awaits_repair());
    }
}
