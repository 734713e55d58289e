//! Builds members and probe reports for the unit tests of managed membership. In these tests, member 1 is the one that
//! probes.

use super::report::{Managed, Report, Running, Urls};
use crate::{
    membership::Member,
    types::{ClusterId, NodeId},
};

pub(super) fn member(id: u64) -> Member {
    Member { id: NodeId(id), peer_urls: vec![format!("http://m{id}")], ..Member::default() }
}

/// Returns the URLs and the report of a running peer whose cluster has these voters. Unless `voters` contains 1, the
/// peer reports that it has removed the probing member.
pub(super) fn peer(id: u64, voters: &[u64], leads: bool) -> (Urls, Option<Report>) {
    let caller_removed = !voters.contains(&1);
    let managed = Some(Managed { id: NodeId(id), leads, caller_removed, ..Managed::default() });
    let members = voters.iter().copied().map(member).collect();
    let running = Running { cluster: ClusterId::default(), members, established: true, managed };
    (member(id).peer_urls, Some(Report::Running(running)))
}
