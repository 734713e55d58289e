//! Tests Raft elections in an in-memory cluster with a member that can send but not receive. Without pre-vote, that
//! member campaigns forever and is granted votes, yet the others must still elect a leader.

use kontiki_core::{raft::Input, types::NodeId};
use models::raft_cluster::Cluster;

#[test]
fn send_only_candidate_with_a_fast_clock_does_not_block_elections() {
    for seed in 0..200 {
        let mut cluster = Cluster::new(3, 0, |options| (options.seed, options.pre_vote) = (seed, false));
        cluster.cut.extend([(NodeId(2), NodeId(1)), (NodeId(3), NodeId(1))]);
        let before = cluster.committed.len();
        let commits = [1, 2, 3, 1, 2, 3, 1, 2, 3, 1].repeat(300).into_iter().any(|id| {
            cluster.input(NodeId(id), Input::Tick).expect("taken");
            while !cluster.net.is_empty() {
                cluster.deliver(0);
            }
            cluster.committed.len() > before
        });
        assert!(commits, "seed {seed}");
    }
}
