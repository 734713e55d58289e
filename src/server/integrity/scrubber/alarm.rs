//! Acts on the result of comparing a member's data with its peers'. Depending on the scrubber's verdict, the member
//! stops for a repair, raises a CORRUPT alarm, or disarms its own alarm.

use super::compare::Compared;
use crate::{
    auth::Who,
    error::{Advice, Fault},
    node::{Condition, Verdict},
    runtime::{PeerNet, Runtime},
    server::{
        api::LocalMember as _,
        integrity::{
            calls::{CALL_TIMEOUT, Call},
            checked::CheckedMember,
            repair::can_repair,
        },
    },
    state::{Alarm, AlarmAction, AlarmKind, Command},
    types::NodeId,
};

/// When a member may disarm a CORRUPT alarm that it raises for itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Until {
    /// The alarm is disarmed when a consistency check finds that the member's data match the majority's.
    Agreed,
    /// The alarm is disarmed only after the member has been repaired and a consistency check has then confirmed its
    /// data.
    Repair,
}

pub(super) fn corrupt_alarm(member: NodeId) -> Alarm {
    Alarm { member, kind: AlarmKind::Corrupt }
}

/// Runs the task that notifies each member whose state hash differs from a quorum's. If that is this member, it stops
/// for a repair or raises CORRUPT. The task does not wait for a scrubber pass.
pub(in super::super) async fn act_on_state_hashes<R: Runtime>(handle: CheckedMember<R>) {
    let integrity = &handle.integrity;
    loop {
        integrity.outvoted.notified().await;
        let outvoted = std::mem::take(&mut integrity.findings().outvoted);
        for (member, index) in outvoted {
            if member != handle.id() {
                // A failed call is harmless: the node reports the mismatch again while it lasts.
                let _ = handle.call(member, Call::Outvoted { index: index.0 }, CALL_TIMEOUT).await;
            } else if index >= integrity.findings().opened_at {
                // Equal digests would not prove that a state hash mismatch is gone.
                handle.outvoted(&format!("state hash at index {index}"), Until::Repair).await;
            }
        }
    }
}

impl<R: Runtime> CheckedMember<R> {
    pub(super) async fn act_on_comparison(&self, compared: &Compared) {
        let Compared { verdict, what, differing, .. } = compared;
        match verdict {
            Verdict::Agreed => {
                self.disarm_own_alarm().await;
                self.raise_alarms_for_older_peers(differing, what).await;
            }
            Verdict::Outvoted => self.outvoted(what, Until::Agreed).await,
            Verdict::Split => {
                let others = differing.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", ");
                let why =
                    format!("this member's {what} differs from that of {others}; {}", Advice::NO_MAJORITY);
                self.raise_own_alarm(&why, Until::Agreed).await;
            }
            Verdict::Unknown => {}
        }
    }

    /// Handles the finding that this member's data differ from a quorum's: stops for a repair if one is possible, and
    /// otherwise raises CORRUPT. `what` names the compared value for the log.
    async fn outvoted(&self, what: &str, until: Until) {
        if can_repair(self) {
            self.stop_as_outvoted(what).await;
            return;
        }
        let why = format!(
            "this member's {what} differs from the majority's, and it does not repair itself: that needs --auto-repair, \
             and another member of this release. {}",
            Advice::REPLACE_AND_DISARM
        );
        self.raise_own_alarm(&why, until).await;
    }

    pub(super) async fn stop_as_outvoted(&self, what: &str) {
        let cause =
            format!("found data inconsistency with peers: this member's {what} differs from the majority's");
        self.transfer_and_stop(Condition::Outvoted, cause, Advice::Replace).await;
    }

    /// Transfers leadership if this member leads, and then stops it in the damage state `found`. A repair follows if
    /// one is possible.
    pub(super) async fn transfer_and_stop(&self, found: Condition, cause: String, advice: Advice) {
        self.transfer_leadership().await;
        self.stop_as_damaged(found, cause, advice);
    }

    /// Raises a CORRUPT alarm for this member, and logs `why`. Returns whether the alarm is active.
    pub(super) async fn raise_own_alarm(&self, why: &str, until: Until) -> bool {
        if self.has_corrupt_alarm() {
            return true;
        }
        tracing::error!("raising a CORRUPT alarm: {why}");
        if let Err(error) = self.set_owns_alarm(until == Until::Agreed) {
            tracing::warn!(%error, "failed to note the alarm; it will have to be disarmed by hand");
        }
        self.set_alarm(AlarmAction::Activate, self.id()).await
    }

    /// Disarms the CORRUPT alarm for this member if the member raised it itself, or has since been repaired. Alarms
    /// that others raised stay active.
    async fn disarm_own_alarm(&self) {
        let may_disarm =
            self.has_corrupt_alarm() && self.condition().is_source() && self.integrity.ledger().owns_alarm;
        if may_disarm && self.set_alarm(AlarmAction::Deactivate, self.id()).await {
            tracing::info!("this member's data is the majority's; disarmed its CORRUPT alarm");
            // If this write fails, the next alarm is also disarmed after a successful check.
            let _ = self.set_owns_alarm(false);
        }
    }

    /// Raises CORRUPT for each member in `differing` that does not check its own data, because it runs etcd or an
    /// earlier release. As in etcd, only the leader does this.
    async fn raise_alarms_for_older_peers(&self, differing: &[NodeId], what: &str) {
        for &member in differing {
            if self.links().capabilities(member).answers_calls {
                continue;
            }
            if self.leads() && !self.view().alarms.contains(&corrupt_alarm(member)) {
                let advice = Advice::REPLACE_AND_DISARM;
                tracing::error!(%member, "raising a CORRUPT alarm: the member's {what} differs from the majority's. {advice}");
                self.set_alarm(AlarmAction::Activate, member).await;
            }
        }
    }

    fn set_owns_alarm(&self, owns_alarm: bool) -> Result<(), Fault> {
        self.update_ledger(|ledger| ledger.owns_alarm = owns_alarm)
    }

    async fn set_alarm(&self, action: AlarmAction, member: NodeId) -> bool {
        self.propose(Who::member(), Command::Alarm { action, alarm: corrupt_alarm(member) }).await.is_ok()
    }
}
