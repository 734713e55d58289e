//! Checks a restore to a point in time against the simulator's true time. The restore must contain no later entry and
//! lack no earlier change, within the allowances for wrong clocks and apply lag. `restores` calls this for each restore
//! with a time as its target.

use kontiki::archive::{Caveat, Restored, UnixMillis};

use crate::{
    base::units::Micros,
    check::Exemption,
    cluster::{
        bucket::{Record, WrongClock},
        clock::{TRUE_RATE, true_time},
        simulated::SimCluster,
        truth::MetaState,
    },
    drivers::host::Host,
};

/// How much later than its commit an entry may be timestamped by the leader, in milliseconds on the leader's clock.
const APPLY_LAG_MS: u64 = 2_000;

/// The largest wall clock error, in milliseconds, that members need not record in the archive. It includes a margin,
/// because they measure errors with monotonic clocks that may drift.
const UNRECORDED_MS: u64 = 2_200;

/// Whether the archive must contain a record of this clock error: the error was large enough, and the members were
/// running when it was corrected.
pub(super) fn is_recorded(clock: &WrongClock) -> bool {
    clock.end_is_seen && clock.behind_ms + clock.ahead_ms > UNRECORDED_MS
}

/// Stores the largest errors of the members' wall clocks for the archive's oracles, as one error that lasts the whole
/// run. Only ordinary runs need this; a backup scenario records each error itself.
pub(super) fn note_clocks<H: Host>(cluster: &SimCluster<H>) {
    let Some(bucket) = cluster.bucket() else { return };
    let (behind_ms, ahead_ms) = cluster.wall_errors();
    if behind_ms + ahead_ms > 0 {
        let clock = WrongClock {
            behind_ms,
            ahead_ms,
            during: 0..Micros::MAX,
            start_is_seen: false,
            end_is_seen: false,
        };
        bucket.record(|record| record.wrong_clocks = vec![clock]);
    }
}

/// By how many milliseconds the timestamp of an entry may be too early, and too late.
#[derive(Default)]
struct TimestampError {
    behind_ms: u64,
    ahead_ms: u64,
}

/// Returns how wrong the timestamp of an entry may be, because of clock errors that the archive does not record.
/// `applied` is the true time at which the entry was first applied.
fn timestamp_error(record: &Record, applied: Micros) -> TimestampError {
    let mut error = TimestampError::default();
    for clock in &record.wrong_clocks {
        let is_near = clock.during.start <= applied + APPLY_LAG_MS * 1000 && applied <= clock.during.end;
        if is_near && !is_recorded(clock) {
            error.behind_ms = error.behind_ms.max(clock.behind_ms);
            error.ahead_ms = error.ahead_ms.max(clock.ahead_ms);
        }
    }
    error
}

/// Checks that a restore to `time` has no later entry and lacks no earlier change. `rest` is the restored state other
/// than keys, such as leases and users. Returns the exemption that the restore needs in order to pass, if any, or a
/// violation as the error.
pub(super) fn judge(
    record: &Record,
    time: UnixMillis,
    restored: &Restored,
    rest: &MetaState,
    drift_ppm: u64,
) -> Result<Option<Exemption>, String> {
    let truth = &record.truth;
    let Restored { at, caveats, .. } = restored;
    if let Some(caveat) = caveats.iter().find(|caveat| matches!(caveat, Caveat::SetBack(..))) {
        if record.wrong_clocks.is_empty() {
            return Err(format!("all clocks were right, and it says: {caveat}"));
        }
        if record.wrong_clocks.iter().any(|clock| !clock.end_is_seen) {
            return Ok(Some(Exemption::RestoreWarnsOfClock));
        }
    }

    let applied =
        truth.applied_at(at.index.0).ok_or_else(|| format!("nobody has applied entry {}", at.index))?;
    if true_time(applied).0 > time.0 + timestamp_error(record, applied).behind_ms {
        return Err(format!("it has entry {}, which was applied at {}", at.index, true_time(applied)));
    }

    let lag_ms = APPLY_LAG_MS * TRUE_RATE / (TRUE_RATE - drift_ppm);
    let next_change =
        truth.written_after(at.revision).into_iter().chain(truth.changed_after(at.index.0, rest)).min();
    let Some(missing) = next_change.filter(|changed_at| true_time(*changed_at).0 + lag_ms < time.0) else {
        // Nothing is missing. The last entry may be too late, but only within the clock error that was allowed above.
        if true_time(applied) > time {
            return Ok(Some(Exemption::UnrecordedClock));
        }
        return Ok(None);
    };
    if true_time(missing).0 + lag_ms + timestamp_error(record, missing).ahead_ms >= time.0 {
        return Ok(Some(Exemption::UnrecordedClock));
    }
    if caveats.iter().any(|caveat| matches!(caveat, Caveat::AfterEnd(..) | Caveat::Between(..))) {
        return Ok(Some(Exemption::RestoreWarnsOfGap));
    }
    Err(format!("it ends at entry {}, and lacks a change of {}", at.index, true_time(missing)))
}
