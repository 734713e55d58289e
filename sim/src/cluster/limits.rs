//! Lowers the limits in a member's `NodeOptions`, for runs with the `small_limits` scenario option. In production these
//! limits are fixed or follow from the memory budget, and a short run would never come near them.

use kontiki::node::NodeOptions;

use crate::base::rng::Rng;

/// Lowers the node's limits on log bytes, proposals, reads, state hashes and lease checkpoints. Each limit is lowered
/// with a probability of one half, to a small value drawn from `seed`.
pub(super) fn lower(node: &mut NodeOptions, seed: u64) {
    let rng = Rng::of(seed, "node limits");
    let draw = |low, high, usual| if rng.chance(500_000) { rng.log_between(low, high) } else { usual };
    let count = |low, high, usual: usize| draw(low, high, usual as u64) as usize;
    node.snapshot_bytes = draw(1 << 10, 64 << 10, node.snapshot_bytes);
    node.catchup_bytes = draw(1 << 8, 64 << 10, node.catchup_bytes);
    node.state_hashes_max = count(32, 128, node.state_hashes_max);
    node.expirer.checkpoint_leases_max = count(1, 4, node.expirer.checkpoint_leases_max);
    node.proposals_max = count(24, 64, node.proposals_max);
    node.reads_max = count(24, 64, node.reads_max);
    node.raft.reads_max = count(8, 32, node.raft.reads_max);
    node.raft.uncommitted_bytes_max = count(4 << 10, 64 << 10, node.raft.uncommitted_bytes_max);
}
