//! Decides how a running member stops when it finds its data damaged or diverged, and writes the repair marker that its
//! next start reads. The member calls this through `IntegrityHooks`.

use super::files::Damage;
use crate::{
    error::{Advice, Fault},
    membership::have_quorum_without,
    node::{Condition, RepairEvent},
    runtime::{PeerNet, Runtime},
    server::{
        integrity::findings::Integrity,
        member::{Handle, StopReason},
    },
    storage::wal::Identity,
};

/// Returns whether the member could repair itself: `--auto-repair` is on, the other voters can form a quorum, and some
/// peer may be able to supply a snapshot. A disconnected peer counts, because right after a start no peer has reported
/// its capabilities yet.
pub(crate) fn can_repair<R: Runtime>(handle: &Handle<R>) -> bool {
    let me = handle.id();
    let members = handle.members_known();
    let links = handle.links();
    if !handle.settings().integrity.repair || !have_quorum_without(me, members.iter()) {
        return false;
    }
    members
        .iter()
        .filter(|member| member.id != me)
        .any(|peer| links.capabilities(peer.id).answers_calls || links.active_since(peer.id).is_none())
}

/// Records that the member is in the damage state `found`, and writes the repair marker if the next start needs it.
/// Returns the reason with which the caller must stop the member.
pub(crate) fn self_fence<R: Runtime>(
    handle: &Handle<R>,
    integrity: &Integrity<R>,
    found: Condition,
    cause: String,
    advice: Advice,
) -> StopReason {
    let identity = Identity { node: handle.id(), cluster: handle.cluster() };
    let members = handle.members_known();
    let past = handle.record_of(handle.id());
    let can_repair = can_repair(handle);

    // The lock keeps a less severe condition from overwriting the marker.
    let mut findings = integrity.findings();
    let condition = findings.step(RepairEvent::Found(found));
    let repairs = condition.needs_snapshot() && can_repair;
    if !repairs && !condition.must_be_stored() {
        return StopReason::Corrupt { cause, advice };
    }
    let mut damage = Damage::new(condition, &cause, Some(identity), past, members.iter());
    damage.forced = handle.settings().force_new_cluster;
    match damage.write_or_block(&handle.runtime().disk(), handle.paths()) {
        Ok(()) if repairs => StopReason::Repair { cause },
        Ok(()) => damage.refusal(handle.paths()),
        Err(error) => {
            StopReason::Failed(Fault::corrupt(format!("{} No repair follows: {error}", advice.after(&cause))))
        }
    }
}
