//! Draws small values for the server's internal limits (`Tuning`) in a plan. With their production values, a run of a
//! minute would never reach these limits.

use kontiki::server::settings::Tuning;

use crate::base::rng::Rng;

/// A limit on the size of Raft append messages below this many bytes counts as small: each append then carries only an
/// entry or two.
const SMALL_APPEND_BYTES: usize = 1_024;

/// The minimum number of Raft append messages allowed in flight when their size limit is below `SMALL_APPEND_BYTES`.
const SMALL_INFLIGHT_MIN: usize = 32;

/// Draws the server's internal limits: either all as in production, or about half of them small. Small limits cause
/// ranges in many chunks, values that don't fit the cache, appends of one entry, and snapshots in many frames.
pub fn tuning(rng: &Rng) -> Tuning {
    let mut tuning = Tuning::default();
    if rng.chance(400_000) {
        return tuning;
    }
    let maybe_shrink = |limit: &mut usize, low: u64, high: u64| {
        if rng.chance(500_000) {
            *limit = rng.log_between(low, high) as usize;
        }
    };
    maybe_shrink(&mut tuning.values_bytes_max, 1, 16 << 10);
    maybe_shrink(&mut tuning.unread_bytes_max, 1, 4 << 10);
    maybe_shrink(&mut tuning.chunk_keys_max, 1, 32);
    maybe_shrink(&mut tuning.chunk_bytes_max, 1, 8 << 10);
    maybe_shrink(&mut tuning.append_bytes_max, 1, 16 << 10);
    maybe_shrink(&mut tuning.inflight_max, 1, 16);
    maybe_shrink(&mut tuning.inflight_bytes_max, 1, 64 << 10);
    maybe_shrink(&mut tuning.committed_bytes_max, 1, 16 << 10);
    maybe_shrink(&mut tuning.run_entries_max, 1, 64);
    maybe_shrink(&mut tuning.history_revisions_max, 16, 64);
    maybe_shrink(&mut tuning.history_bytes_max, 4 << 10, 16 << 10);
    maybe_shrink(&mut tuning.stream_bytes_max, 1_024, 256 << 10);
    maybe_shrink(&mut tuning.frames_max, 8, 64);
    maybe_shrink(&mut tuning.snapshot_frame_bytes_max, 1, 64 << 10);
    maybe_shrink(&mut tuning.revokes_max, 8, 64);
    maybe_shrink(&mut tuning.fragment_bytes_max, 64, 4 << 10);
    maybe_shrink(&mut tuning.backup_piece_bytes_max, 1, 64 << 10);
    // With one entry per append and one append in flight, slow links would carry about three entries a second: too few
    // to finish.
    if tuning.append_bytes_max < SMALL_APPEND_BYTES {
        tuning.inflight_max = tuning.inflight_max.max(SMALL_INFLIGHT_MIN);
        tuning.inflight_bytes_max = tuning.inflight_bytes_max.max(SMALL_INFLIGHT_MIN * SMALL_APPEND_BYTES);
    }
    if rng.chance(500_000) {
        tuning.apply_lag_max = rng.log_between(64, 4_096);
    }
    tuning
}
