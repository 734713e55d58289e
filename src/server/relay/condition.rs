//! The member's health as the relay sees it: whether it has a relay target, and how far behind it is. `monitor`
//! publishes it, and the routing of calls, mirrored watches and lease renewals subscribe to it.

use std::sync::Arc;

use tokio::sync::watch;

use super::target::Target;

/// How long the member's current health check, a linearizable read barrier, has been overdue. Each level moves more
/// traffic to the relay target.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Delay {
    #[default]
    Tolerable,
    /// The health check is so late that calls already waiting on this member are also sent to the relay target.
    Blocked,
    /// The health check is very late and the member applies no writes either, so its watches are also mirrored from the
    /// relay target.
    Stalled,
}

#[derive(Clone, Default)]
pub(super) struct Condition {
    /// The healthy peer that serves this member's clients. Set only while this member is degraded.
    pub target: Option<Arc<Target>>,
    pub delay: Delay,
    /// Whether passwords may be sent to the relay target. If not, a client that loses its token can't log in again
    /// while this member is stalled.
    pub relays_logins: bool,
}

impl Condition {
    /// Returns the relay target, but only if this member's health check is delayed by at least `delay`.
    pub fn target_from(&self, delay: Delay) -> Option<Arc<Target>> {
        if self.delay >= delay { self.target.clone() } else { None }
    }
}

pub(super) type Conditions = watch::Receiver<Condition>;

/// Waits until this member has a relay target, and returns it. Returns `None` if the relay has shut down.
pub(super) async fn await_target(conditions: &mut Conditions) -> Option<Arc<Target>> {
    let condition = conditions.wait_for(|condition| condition.target.is_some()).await.ok()?;
    condition.target.clone()
}
