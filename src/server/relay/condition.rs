//! What the monitor has found out about its member, for the calls and streams that depend on it.

use std::sync::Arc;

use tokio::sync::watch;

use super::target::Target;

/// How late a member's current check is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Delay {
    #[default]
    Tolerable,
    /// Calls that wait on the member go to the relay target, too.
    Stuck,
    /// The member applies nothing either, so its watches are mirrored.
    Stalled,
}

#[derive(Clone, Default)]
pub(super) struct Condition {
    /// Set while the member is degraded.
    pub target: Option<Arc<Target>>,
    pub delay: Delay,
    /// Whether passwords may go to the relay target. Otherwise a client that loses its token gets no new one from a stuck member.
    pub relays_logins: bool,
}

impl Condition {
    /// The relay target, if the member has at least this `delay`.
    pub fn target_from(&self, delay: Delay) -> Option<Arc<Target>> {
        self.target.clone().filter(|_| self.delay >= delay)
    }
}

pub(super) type Conditions = watch::Receiver<Condition>;

/// Waits until the member has a relay target. None if the relay is gone.
pub(super) async fn await_target(conditions: &mut Conditions) -> Option<Arc<Target>> {
    conditions.wait_for(|condition| condition.target.is_some()).await.ok()?.target.clone()
}
