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
    types::Index,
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

    let backend = runtime.read_backend(&paths.backend).ok().flatten();
    let (applied, roster) = stored::newest_roster(&disk, paths, backend.as_ref());
    drop(backend);
    let log = wal::salvage_members(&disk, paths, applied).unwrap_or_default();
    let is_contiguous = log
        .entries
        .range(applied.next()..)
        .zip(applied.0 + 1..)
        .all(|((index, _), expected)| index.0 == expected);
    let is_log_complete = is_contiguous && !log.open_end && log.last_index() > Index(0);
    let entries: Vec<_> = log.entries.into_values().collect();
    let members = UnappliedMembership::of(&roster, applied, Index(u64::MAX), &entries, usize::MAX).members;
    let identity = wal::identity(&disk, &paths.wal);

    // The local member list is reliable only if no log entry can be missing. Otherwise the peers supply the list.
    if is_log_complete
        && let Some(own) = identity
        && members.iter().any(|member| member.id == own.node)
        && !have_quorum_without(own.node, members.iter())
    {
        return None;
    }

    let published = identity.and_then(|own| roster.member(own.node)).is_some_and(Member::has_published);
    let past =
        MemberRecord { history: Known::read(&disk, paths, applied).id(), applied: applied.0, published };
    // Without its id, the member must not wait for itself at a URL that it once had.
    let peers = members
        .iter()
        .filter(|member| identity.is_some() || (members.len() > 1 && member.name != options.name));
    let mut damage = Damage::new(Condition::Unreadable, cause, identity, past, peers);
    for (name, urls) in &options.cluster {
        if *name != options.name {
            damage.contacts.push(urls.clone());
        }
    }
    damage.contacts.retain(|urls| urls.iter().all(|url| !options.peer_urls.contains(url)));
    if damage.contacts.is_empty() { None } else { Some(damage) }
}
