//! Derives the oracles' `Settings` from a run's plan: the allowed clock drift, the time limits, and from when on which
//! members must serve. The run stores them in its history before the oracles check it.

use crate::{
    base::units::Micros,
    cluster::simulated::SimCluster,
    drivers::host::Host,
    history::{Call, Micros as Time, Settings},
    plan::Plan,
};

/// The fixed part of the time by which a lease may expire late in the liveness phase. The leader has to notice the
/// expiry, propose the revocation, and commit it.
const LEASE_LATE_MAX: Micros = 5_000_000;

/// The interval at which a leader proposes the next batch of revocations of expired leases.
const REVOKED_EVERY: Micros = 500_000;

/// Returns the oracles' settings for a run that ends at the time `end`, and whose cluster had the grace period `settle`
/// to recover from the faults.
pub(super) fn for_run<H: Host>(
    cluster: &SimCluster<H>,
    plan: &Plan,
    settle: Micros,
    end: Micros,
) -> Settings {
    let exempt = cluster.exempt_members();
    let mut calm_members = cluster.living();
    calm_members.retain(|member| cluster.id(*member).is_some() && !exempt.contains(member));
    let calm_nodes = calm_members.iter().filter_map(|member| cluster.id(*member)).map(|id| id.0).collect();
    let election = plan.knobs.election_timeout();
    // At worst, all leases that were ever granted expire at once, and are revoked batch by batch.
    let granted = cluster
        .record(|history| history.ops.iter().filter(|op| matches!(op.call, Call::LeaseGrant(_))).count());
    let revoke_batches = granted / plan.knobs.tuning.revokes_max;
    Settings {
        first_revision: cluster.first_revision(),
        clock_drift_ppm: 2 * plan.knobs.drift_ppm,
        lease_late_max: Time(LEASE_LATE_MAX + 4 * election + revoke_batches as Micros * REVOKED_EVERY),
        lease_checkpoint: Some(Time(plan.knobs.lease_checkpoint_ms * 1_000)),
        token_life_min: Time(plan.knobs.token_life().as_secs() * (1_000_000 - plan.knobs.drift_ppm)),
        calm_from: Some(Time(plan.calm_from)),
        settle_max: Time(settle),
        calm_op_max: Time(5_000_000),
        lag_max: 0,
        calm_nodes,
        calm_members,
        retention: (plan.knobs.retention_ms > 0).then_some(Time(plan.knobs.retention_ms * 1_000)),
        // A watch gets a progress notification after it has been idle for an interval, by a clock that may be slow.
        progress_max: Some(Time(3_000 * plan.knobs.watch_progress_ms + 2_000_000)),
        ended: Time(end),
        ..Settings::default()
    }
}
