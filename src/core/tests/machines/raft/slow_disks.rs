//! Tests that Raft elects a leader and keeps committing when fsyncs are slow, even slower than the election timeout of
//! ten ticks. It uses an in-memory cluster in which each slow fsync takes a given number of ticks.

use std::collections::BTreeMap;

use kontiki_core::{
    raft::{Input, Payload, RoleKind},
    types::{NodeId, Term},
};
use models::raft_cluster::Cluster;

/// The cluster layouts to test, with one character per voter: `s` has a slow disk, `f` has a fast disk, and `-` is
/// down.
const SHAPES: &[&str] =
    &["s", "ss", "sf", "sss", "ssf", "sff", "ss-", "sf-", "ssss", "sssss", "sss--", "sff--"];

struct TimedCluster {
    cluster: Cluster,
    shape: &'static str,
    sync_ticks: u64,
    now: u64,
    /// Each member's fsync in flight: the tick at which it completes, and how many writes it covers.
    syncs: BTreeMap<NodeId, (u64, usize)>,
}

impl TimedCluster {
    fn new(shape: &'static str, seed: u64, pre_vote: bool) -> Self {
        let cluster = Cluster::new(shape.len() as u64, 0, |options| {
            (options.seed, options.pre_vote) = (seed, pre_vote)
        });
        let mut timed = Self { cluster, shape, sync_ticks: 0, now: 0, syncs: BTreeMap::new() };
        for id in timed.members('-') {
            timed.cluster.node(id).raft = None;
        }
        timed
    }

    fn members(&self, kind: char) -> Vec<NodeId> {
        self.shape.match_indices(kind).map(|(at, _)| NodeId(at as u64 + 1)).collect()
    }

    fn slow_down(&mut self, sync_ticks: u64) {
        self.sync_ticks = sync_ticks;
        for id in self.members('s') {
            self.cluster.node(id).held = true;
        }
    }

    fn leader(&self) -> Option<(Term, NodeId)> {
        let rafts = self.cluster.nodes.values().filter_map(|node| node.raft.as_ref());
        rafts.filter(|raft| raft.role() == RoleKind::Leader).map(|raft| (raft.term(), raft.id())).max()
    }

    /// Advances each member by one tick and delivers all messages. On every fifth tick, the leader gets a proposal.
    fn tick(&mut self) {
        self.now += 1;
        if let Some((_, leader)) = self.leader()
            && self.now.is_multiple_of(5)
        {
            self.cluster.input(leader, Input::Propose(vec![Payload::Empty])).expect("it leads");
        }
        for id in (1..=self.shape.len() as u64).map(NodeId) {
            self.sync(id);
            self.cluster.input(id, Input::Tick).expect("taken");
            while !self.cluster.net.is_empty() {
                self.cluster.deliver(0);
            }
        }
    }

    fn sync(&mut self, id: NodeId) {
        if let Some(&(end, writes)) = self.syncs.get(&id) {
            if self.now < end {
                return;
            }
            self.syncs.remove(&id);
            for _ in 0..writes {
                self.cluster.persist(id);
            }
        }
        let writes = &self.cluster.node(id).writes;
        if writes.iter().any(|write| write.id.is_some()) {
            // The disks differ a little, so that their fsyncs drift apart.
            self.syncs.insert(id, (self.now + self.sync_ticks + id.0 % 3, writes.len()));
        }
    }

    fn commits_within(&mut self, ticks: u64) -> bool {
        let before = self.cluster.committed.len();
        (0..ticks).any(|_| {
            self.tick();
            self.cluster.committed.len() > before
        })
    }
}

/// Returns the test cases as (cluster layout, ticks per fsync, seed): each of `SHAPES` with each fsync duration and
/// `seeds` seeds.
fn cases(seeds: u64) -> impl Iterator<Item = (&'static str, u64, u64)> {
    cases_of(SHAPES, seeds)
}

fn cases_of(shapes: &[&'static str], seeds: u64) -> impl Iterator<Item = (&'static str, u64, u64)> {
    let disks = shapes.iter().flat_map(|shape| [6, 12, 30].map(|sync| (*shape, sync)));
    disks.flat_map(move |(shape, sync)| (0..seeds).map(move |seed| (shape, sync, seed)))
}

#[test]
fn leader_is_elected_despite_slow_fsyncs() {
    for case @ (shape, sync, seed) in cases(20) {
        let mut timed = TimedCluster::new(shape, seed, true);
        timed.slow_down(sync);
        assert!(timed.commits_within(20 + 7 * sync), "{case:?}");
    }
}

#[test]
fn leader_is_elected_despite_slow_fsyncs_without_pre_vote() {
    for case @ (shape, sync, seed) in cases(20) {
        let mut timed = TimedCluster::new(shape, seed, false);
        timed.slow_down(sync);
        assert!(timed.commits_within(100 * sync), "{case:?}");
    }
}

#[test]
fn voter_with_a_stale_log_does_not_cause_endless_split_votes() {
    let shapes = cases_of(&["sss", "ssss", "sssss", "sfs", "sfss", "sfsss", "sfsfs"], 50);
    for (case @ (shape, sync, seed), pre_vote) in shapes.flat_map(|case| [(case, false), (case, true)]) {
        let mut timed = TimedCluster::new(shape, seed, pre_vote);
        let leader = NodeId(1);
        timed.cluster.input(leader, Input::Campaign).expect("taken");
        timed.tick();
        timed.cluster.cut.insert((leader, NodeId(2)));
        assert!(timed.commits_within(5));
        timed.cluster.node(leader).raft = None;
        timed.slow_down(sync);
        assert!(timed.commits_within(100 * sync), "{case:?}, pre-vote: {pre_vote}");
    }
}

#[test]
fn leadership_moves_at_most_once_and_only_to_a_fast_disk() {
    for case @ (shape, sync, seed) in cases(3) {
        let mut timed = TimedCluster::new(shape, seed, true);
        timed.cluster.input(NodeId(1), Input::Campaign).expect("taken");
        timed.tick();
        timed.slow_down(sync);
        while timed.now < 600 {
            assert!(timed.commits_within(20 + 5 * sync), "{case:?}");
        }
        let (term, leader) = timed.leader().expect("a leader");
        let moves = shape.len() > 2 && shape.contains('f');
        assert_eq!((term.0, timed.members('f').contains(&leader)), (2 + u64::from(moves), moves), "{case:?}");
    }
}
