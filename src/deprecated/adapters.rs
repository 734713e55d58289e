//! Released functions for starting a member and handling its exit, implemented on top of the private `StopReason`.
//!
//! The public [`Exit`] keeps only the text of a `StopReason`, not its variant. So this is the only place that matches
//! on Kontiki's own error messages.

use std::sync::Arc;

use crate::{
    error::Fault,
    runtime::Runtime,
    server::{
        Exit, Running,
        managed::{Manager, Transport},
        member::{AT_NEXT_START, REMOVED_BEFORE_REPAIR, StopReason},
        settings::{MemberOptions, Settings},
    },
    types::NodeId,
};

/// Substrings that identify an error message as that of a `StopReason::NotAdmitted`, with which a member is denied
/// entry to its cluster.
const NOT_ADMITTED: [&str; 4] = [
    "error validating peerURLs",
    "cannot fetch cluster info",
    "has already been bootstrapped",
    "has been removed from the cluster",
];

/// Starts a member on `runtime`. A member with damaged data first repairs itself from its peers, if the runtime enables
/// self-repair. It waits for those peers without a timeout.
#[allow(deprecated)]
pub async fn start<R: Runtime>(runtime: R, options: MemberOptions) -> Result<Running<R>, Fault> {
    let limits = runtime.clone();
    let settings = Settings {
        memory: runtime.memory(),
        integrity: runtime.integrity(),
        archive: runtime.archive(),
        lower_limits: Arc::new(move |node| limits.lower_limits(node)),
        ..Settings::from(options)
    };
    Running::start(runtime, settings, Default::default()).await.map_err(StopReason::into_fault)
}

impl Exit {
    /// Returns whether the member stopped because its data are corrupt and it will repair them from its peers at the
    /// next start.
    pub fn awaits_repair(&self) -> bool {
        matches!(self, Self::Fault(Fault::Corrupt(text)) if text.ends_with(AT_NEXT_START))
    }
}

impl<R: Runtime, T: Transport> Manager<R, T> {
    /// Returns whether a managed member should restart immediately. Call it after the server has stopped by itself or
    /// failed to start. A member that was removed from the cluster while serving does not restart, because the operator
    /// may be about to stop it.
    pub fn finish(&self, exit: &Exit) -> Result<bool, Fault> {
        self.starts_over(&match exit {
            Exit::Stopped => StopReason::Stopped,
            Exit::Removed => StopReason::Removed,
            Exit::Fault(Fault::Refused(why)) if why.contains(REMOVED_BEFORE_REPAIR) => {
                StopReason::RemovedBeforeRepair(NodeId::default())
            }
            Exit::Fault(Fault::Refused(why)) if NOT_ADMITTED.iter().any(|text| why.contains(text)) => {
                StopReason::NotAdmitted(why.clone())
            }
            Exit::Fault(Fault::Refused(why)) => StopReason::Failed(Fault::Refused(why.clone())),
            Exit::Fault(fault) => StopReason::Failed(Fault::corrupt(fault.to_string())),
        })
    }
}
