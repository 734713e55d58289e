//! Lowers the limits in a member's `NodeOptions`, for runs with the `small_limits` scenario option. In production these
//! limits are fixed or follow from the memory budget, and a short run would never come near them.

use kontiki::node::NodeOptions;

use crate::base::rng::Rng;

/// Lowers the node's limits on log bytes, proposals, reads, state hashes and lease checkpoints. Each limit is lowered
/// with a probability of one half, to a small value drawn from `seed`.
pub(super) fn lower(node: &mut NodeOptions, seed: u64) {
    let rng = Rng::of(seed, "node limits");
    let draw_bytes = |low, high, usual| if rng.chance(500_000) { rng.log_between(low, high) } else { usual };
    node.snapshot_bytes = draw_bytes(1 << 10, 64 << 10, node.snapshot_bytes);
    node.catchup_bytes = draw_bytes(1 << 8, 64 << 10, node.catchup_bytes);
    maybe_lower(&rng, &mut node.state_hashes_max, 32, 128);
    maybe_lower(&rng, &mut node.expirer.checkpoint_leases_max, 1, 4);
    maybe_lower(&rng, &mut node.proposals_max, 24, 64);
    maybe_lower(&rng, &mut node.reads_max, 24, 64);
    maybe_lower(&rng, &mut node.raft.reads_max, 8, 32);
    maybe_lower(&rng, &mut node.raft.uncommitted_bytes_max, 4 << 10, 64 << 10);
}

/// With a probability of one half, replaces `limit` with a value in `low..=high`.
pub(super) fn maybe_lower(rng: &Rng, limit: &mut usize, low: u64, high: u64) {
    if rng.chance(500_000) {
        *limit = rng.log_between(low, high) as usize;
    }
}
