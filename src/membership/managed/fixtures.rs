//! Members and reports for the tests of this folder, in which member 1 probes.

use super::report::{Managed, Report, Running, Urls};
use crate::{
    membership::Member,
    types::{ClusterId, NodeId},
};

pub(super) fn member(id: u64) -> Member {
    Member { id: NodeId(id), peer_urls: vec![format!("http://m{id}")], ..Member::default() }
}

/// The report of a peer with these voters. It has removed member 1 unless it lists it.
pub(super) fn peer(id: u64, voters: &[u64], leads: bool) -> (Urls, Option<Report>) {
    let caller_removed = !voters.contains(&1);
    let managed = Some(Managed { id: NodeId(id), leads, caller_removed, ..Managed::default() });
    let members = voters.iter().copied().map(member).collect();
    let running = Running { cluster: ClusterId::default(), members, established: true, managed };
    (member(id).peer_urls, Some(Report::Running(running)))
}
