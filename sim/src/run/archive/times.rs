//! Judges a restore to a time by true time: it has no later entry, and lacks no earlier change.

use kontiki::archive::{Caveat, Restored, UnixMillis};

use crate::{
    base::units::Micros,
    check::Excuse,
    cluster::{
        bucket::{Record, WrongClock},
        clock::{TRUE_RATE, true_time},
        truth::Rest,
        world::World,
    },
    drivers::host::Host,
};

/// A leader may date an entry so much later than it was committed, on its own clock.
const APPLY_LAG_MS: u64 = 2_000;

/// Members don't record smaller errors of their clocks. They measure them by monotonic clocks that may drift.
const UNRECORDED_MS: u64 = 2_200;

/// Whether the archive must know that the clock may have been wrong.
pub(super) fn is_recorded(clock: &WrongClock) -> bool {
    clock.end_is_seen && clock.behind_ms + clock.ahead_ms > UNRECORDED_MS
}

/// Notes the greatest errors of the wall clocks in an ordinary run. They count for the whole run.
pub(super) fn note_clocks<H: Host>(world: &World<H>) {
    let Some(bucket) = world.bucket() else { return };
    let errors = world.addresses().into_iter().filter_map(|member| Some(world.clock(member)?.wall_errors()));
    let (behind_ms, ahead_ms) = errors.fold((0, 0), |most, one| (most.0.max(one.0), most.1.max(one.1)));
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

/// By how many milliseconds the clock that has dated an entry, first `applied` then, may have been behind and ahead
/// without a record in the archive.
fn errors(record: &Record, applied: Micros) -> (u64, u64) {
    let is_near = |clock: &&WrongClock| {
        clock.during.start <= applied + APPLY_LAG_MS * 1000 && applied <= clock.during.end
    };
    let near = record.wrong_clocks.iter().filter(is_near).filter(|clock| !is_recorded(clock));
    near.fold((0, 0), |most, clock| (most.0.max(clock.behind_ms), most.1.max(clock.ahead_ms)))
}

/// Returns the excuse, if the restore needs one. `rest` is that of the restored tables.
pub(super) fn judge(
    record: &Record,
    time: UnixMillis,
    restored: &Restored,
    rest: &Rest,
    drift_ppm: u64,
) -> Result<Option<Excuse>, String> {
    let (truth, Restored { at, caveats, .. }) = (&record.truth, restored);
    if let Some(caveat) = caveats.iter().find(|caveat| matches!(caveat, Caveat::SetBack(..))) {
        if record.wrong_clocks.is_empty() {
            return Err(format!("all clocks were right, and it says: {caveat}"));
        } else if record.wrong_clocks.iter().any(|clock| !clock.end_is_seen) {
            return Ok(Some(Excuse::RestoreWarnsOfClock));
        }
    }
    let applied =
        truth.applied_at(at.index.0).ok_or_else(|| format!("nobody has applied entry {}", at.index))?;
    if true_time(applied).0 > time.0 + errors(record, applied).0 {
        return Err(format!("it has entry {}, which was applied at {}", at.index, true_time(applied)));
    }
    let lag_ms = APPLY_LAG_MS * TRUE_RATE / (TRUE_RATE - drift_ppm);
    let next =
        truth.written_after(at.revision).into_iter().chain(truth.changed_after(at.index.0, rest)).min();
    let next = next.filter(|next| true_time(*next).0 + lag_ms < time.0);
    let Some(missing) = next.filter(|next| true_time(*next).0 + lag_ms + errors(record, *next).1 < time.0)
    else {
        return Ok((next.is_some() || true_time(applied) > time).then_some(Excuse::UnrecordedClock));
    };
    if caveats.iter().any(|caveat| matches!(caveat, Caveat::AfterEnd(..) | Caveat::Between(..))) {
        return Ok(Some(Excuse::RestoreWarnsOfGap));
    }
    Err(format!("it ends at entry {}, and lacks a change of {}", at.index, true_time(missing)))
}
