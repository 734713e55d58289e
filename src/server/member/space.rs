//! Serves the `Defragment` RPC on a running member, and logs the alarms (such as NOSPACE) that the apply worker sees
//! raised or disarmed.

use tokio::sync::oneshot;

use super::{context::Shared, stats::GaugeGuard};
use crate::{
    error::{Fault, Refusal},
    runtime::{Clock as _, Runtime},
    state::Alarm,
    storage::Backend as _,
};

/// Defragments the backend while the member keeps serving. If the backend declines to start, the client gets `NoSpace`;
/// any other failure stops the member.
pub(super) async fn defragment<R: Runtime>(shared: &Shared<R>) -> Result<(), Refusal> {
    let _in_flight = GaugeGuard::of(&shared.stats.defrags);
    let clock = shared.runtime.clock();
    let state = shared.state();
    let start = clock.micros();
    let (ended, end) = oneshot::channel();
    // Sending fails if the client has given up.
    let started = state.tables().defragment(Box::new(move || _ = ended.send(())));
    if let Err(Fault::Refused(error)) = &started {
        tracing::warn!(error, "failed to defragment");
        return Err(Refusal::NoSpace);
    }
    shared.exits.check(started).ok_or(Refusal::Stopped)?;
    end.await.map_err(|_| Refusal::Stopped)?;
    shared.exits.check(state.tables().check()).ok_or(Refusal::Stopped)?;
    shared.stats.defrag_time.observe(clock.micros().saturating_sub(start) as f64);
    Ok(())
}

/// Logs the alarms that were raised or disarmed between the lists `before` and `now`, with etcd's messages.
pub(super) fn log_alarms(before: &[Alarm], now: &[Alarm]) {
    for alarm in now.iter().filter(|alarm| !before.contains(alarm)) {
        tracing::warn!(alarm = alarm.kind.name(), from = %alarm.member, advice = alarm.kind.advice(), "alarm raised");
    }
    for alarm in before.iter().filter(|alarm| !now.contains(alarm)) {
        tracing::warn!(alarm = alarm.kind.name(), from = %alarm.member, "alarm disarmed");
    }
}
