//! Prepares the repair of a member whose data directory is too damaged to start from. It recovers the member's identity
//! and its peers' URLs from whichever files are still readable.

use super::files::Damage;
use crate::{
    membership::{Member, have_quorum_without},
    node::{Condition, MemberRecord},
    runtime::Runtime,
    server::{
        member::{UnappliedMembership, history_file::Known, stored},
        settings::MemberOptions,
    },
    storage::{Disk as _, Paths, wal},
    types::{Index, NodeId},
};

/// Builds the repair marker for a data directory that fails to start, without modifying any file. Returns `None` if the
/// member can't be repaired from other members.
pub(super) fn of_directory<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    cause: &str,
) -> Option<Damage> {
    let disk = runtime.disk();
    if disk.exists(&paths.founding).unwrap_or(true) {
        // The member has never taken part in the cluster.
        return None;
    }
    let (applied, roster) =
        stored::newest_roster(&disk, paths, runtime.read_backend(&paths.backend).ok().flatten().as_ref());
    let log = wal::salvage_members(&disk, paths, applied).unwrap_or_default();
    let is_whole = log.entries.range(applied.next()..).zip(applied.0 + 1..).all(|((at, _), due)| at.0 == due)
        && !log.open_end
        && log.last_index() > Index(0);
    let entries: Vec<_> = log.entries.into_values().collect();
    let members = UnappliedMembership::of(&roster, applied, Index(u64::MAX), &entries, usize::MAX).members;
    let identity = wal::identity(&disk, &paths.wal);
    let is_listed = |me: NodeId| members.iter().any(|member| member.id == me);
    // The local member list is reliable only if no log entry can be missing. Otherwise the peers supply the list.
    if is_whole
        && identity.is_some_and(|own| is_listed(own.node) && !have_quorum_without(own.node, members.iter()))
    {
        return None;
    }
    // Without its id, the member must not wait for itself at a URL that it once had.
    let may_be_other =
        |member: &&Member| identity.is_some() || members.len() > 1 && member.name != options.name;
    let published = identity.and_then(|own| roster.member(own.node)).is_some_and(Member::has_published);
    let past =
        MemberRecord { history: Known::read(&disk, paths, applied).id(), applied: applied.0, published };
    let mut damage =
        Damage::new(Condition::Unreadable, cause, identity, past, members.iter().filter(may_be_other));
    damage.contacts.extend(
        options.cluster.iter().filter(|(name, _)| **name != options.name).map(|(_, urls)| urls.clone()),
    );
    damage.contacts.retain(|urls| urls.iter().all(|url| !options.peer_urls.contains(url)));
    (!damage.contacts.is_empty()).then_some(damage)
}
