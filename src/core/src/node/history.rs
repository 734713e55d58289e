//! Identifies the cluster's history (its sequence of committed entries), and decides what a member does if its peers
//! have a different history id.
//!
//! The cluster id is derived from flags. So a cluster that is bootstrapped or restored again has the same id, and
//! passes through the same terms and indices with different entries. Without a history id, Raft would splice the two
//! logs or overwrite one.

use std::fmt;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::{
    membership::majority,
    types::{NodeId, Revision},
};

/// The part of a history id that changes with each bootstrap or restore. The high 32 bits are the store's revision when
/// the history began, and the low 32 bits are a hash of its first command. Each half is 0 while it is unknown.
///
/// The revision is known before the first command. It keeps a member that has just bootstrapped or restored from
/// applying the log of a history that began with different data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct Origin(pub u64);

impl Origin {
    /// Returns the origin of a history that begins at `revision` and has no command yet.
    pub const fn at(revision: Revision) -> Self {
        Self((revision.0 as u64) << 32)
    }

    /// Whether the two origins differ in a half (revision or command hash) that both know. Members with contradicting
    /// origins exchange no Raft messages.
    pub fn contradicts(self, other: Self) -> bool {
        known_and_different(self.revision(), other.revision())
            || known_and_different(self.command_hash(), other.command_hash())
    }

    /// Returns the low 32 bits of the store's revision when the history began, or 0 if that is unknown.
    fn revision(self) -> u32 {
        (self.0 >> 32) as u32
    }

    /// Returns the hash of the history's first command, or 0 if that is unknown.
    fn command_hash(self) -> u32 {
        self.0 as u32
    }
}

/// Whether the same half of two origins is known in both, and differs.
fn known_and_different(own: u32, other: u32) -> bool {
    own != 0 && other != 0 && own != other
}

/// Identifies a cluster's history, its sequence of committed entries. Unlike the cluster id, it changes with each
/// bootstrap, restore or `--force-new-cluster`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct HistoryId {
    /// The part of the id that changes with each bootstrap or restore.
    pub origin: Origin,
    /// How many times `--force-new-cluster` was used since the bootstrap or restore. Forcing removes all other members,
    /// which keeps the branches of the history apart.
    pub forks: u64,
    /// A random number chosen at the last `--force-new-cluster`, or 0 if there was none.
    pub branch: u64,
}

impl HistoryId {
    pub const fn new(origin: Origin) -> Self {
        Self { origin, forks: 0, branch: 0 }
    }

    /// Returns the id of the history whose first command is `command`, applied to a store at `revision`. The command
    /// differs between bootstraps because it contains a request id, which is random or, from etcd, based on the startup
    /// time.
    pub fn of_first_command(revision: Revision, command: &[u8]) -> Self {
        // A hash of 0 would mean that the command is unknown.
        let command_hash = (xxh3_64(command) as u32).max(1);
        Self::new(Origin(Origin::at(revision).0 | u64::from(command_hash)))
    }

    /// Parses a history id in its `Display` format. Returns `None` if the text is malformed.
    pub fn parse(text: &str) -> Option<Self> {
        let parts: Vec<_> = text.split('-').collect();
        let origin = Origin(u64::from_str_radix(parts.first()?, 16).ok()?);
        match parts[..] {
            [_] => Some(Self::new(origin)),
            [_, forks, branch] => {
                let forks = forks.parse().ok()?;
                let branch = u64::from_str_radix(branch, 16).ok()?;
                Some(Self { origin, forks, branch })
            }
            _ => None,
        }
    }

    /// Returns the id of the history that `--force-new-cluster` branches off from this one.
    pub const fn forked(self, random: u64) -> Self {
        Self { forks: self.forks.saturating_add(1), branch: random, ..self }
    }
}

impl fmt::Display for HistoryId {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.forks {
            0 => write!(out, "{:016x}", self.origin.0),
            forks => write!(out, "{:016x}-{forks}-{:016x}", self.origin.0, self.branch),
        }
    }
}

/// What an applied state records about one member: the history id, the applied index, and whether the member has
/// published itself. A member compares its own record with the cluster's to detect a different history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[doc(hidden)]
pub struct MemberRecord {
    /// The history id, or `None` if the member that holds the state has not learned it yet, or runs a release without
    /// history ids.
    pub history: Option<HistoryId>,
    pub applied: u64,
    /// Whether the member has published its client URLs.
    pub published: bool,
}

/// How the cluster's current state relates to the history that a member has stored.
#[derive(Clone, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Relation {
    Continues,
    /// The cluster's state belongs to the history from which this member was forced, or the peer that reported it has
    /// not learned of the `--force-new-cluster` yet.
    BeforeFork,
    /// The cluster's state belongs to a different history. The message describes the evidence.
    Other(String),
}

impl MemberRecord {
    /// Whether two members have applied the same log to different data: they were restored to different revisions, and
    /// connected before they could detect that. A quorum then confirms both states, so neither proves the other wrong.
    pub fn shares_only_log(&self, other: &Self) -> bool {
        let Some(own) = self.history else { return false };
        let Some(other) = other.history else { return false };
        own.origin != other.origin && own.origin.command_hash() == other.origin.command_hash()
    }

    /// Compares this member's own record with the cluster's. `present` must come from a state that a quorum confirmed
    /// as the newest after `self` was read.
    pub fn relation_to(&self, present: &Self) -> Relation {
        if let Some(own) = self.history
            && let Some(cluster) = present.history
        {
            let is_sibling_branch = own.forks == cluster.forks && own.branch != cluster.branch;
            if own.origin != cluster.origin || is_sibling_branch {
                return Relation::Other(format!("its history is {own}, and theirs is {cluster}"));
            }
            if cluster.forks < own.forks {
                return Relation::BeforeFork;
            }
        }

        if present.applied < self.applied {
            return Relation::Other(format!(
                "it has applied index {}, and they are at {}",
                self.applied, present.applied
            ));
        }
        let lacks_history_id = self.history.is_none() || present.history.is_none();
        if lacks_history_id && self.published && !present.published {
            return Relation::Other("it has served clients, and they have never seen it start".into());
        }
        Relation::Continues
    }
}

/// What a member does when some of its peers belong to a different cluster history.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum HistoryConflict {
    /// The member continues, and ignores the peers that have a different history.
    Ignores,
    /// The voters that share the member's history are too few for a quorum. The member stops, unless a leader shows
    /// that its list of voters is outdated.
    LacksQuorum,
    /// The member has a quorum, but the peers that count it as part of a different history outnumber its own voters: it
    /// has bootstrapped again from flags that omit them. It must stay down, or it would serve clients until those peers
    /// reach it again.
    Outnumbered,
}

impl HistoryConflict {
    pub fn of(voters: &[NodeId], foreign: &[NodeId]) -> Self {
        let own_voters = voters.iter().filter(|id| !foreign.contains(id)).count();
        if voters.is_empty() {
            Self::Ignores
        } else if own_voters < majority(voters.len()) {
            Self::LacksQuorum
        } else if foreign.len() > own_voters {
            Self::Outnumbered
        } else {
            Self::Ignores
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_indices_prove_no_common_history() {
        let first = HistoryId::of_first_command(Revision(1), b"first");
        let again = HistoryId::of_first_command(Revision(1), b"again");
        let forced = first.forked(7);
        for (own, history, applied, published, expected) in [
            (Some(first), Some(first), 10, true, "Continues"),
            (Some(first), Some(first), 9, true, "Other"),
            (Some(first), Some(again), 10, true, "Other"),
            (Some(first), Some(forced), 20, true, "Continues"),
            (Some(forced), Some(first), 20, true, "BeforeFork"),
            (Some(forced), Some(first.forked(8)), 20, true, "Other"),
            (Some(first), None, 20, true, "Continues"),
            (Some(first), None, 20, false, "Other"),
            (None, Some(again), 20, false, "Other"),
        ] {
            let past = MemberRecord { history: own, applied: 10, published: true };
            let relation = format!("{:?}", past.relation_to(&MemberRecord { history, applied, published }));
            assert!(relation.starts_with(expected), "{own:?} and {history:?}: {relation}");
        }
    }

    #[test]
    fn origins_conflict_only_in_parts_that_both_know() {
        let empty = Origin::at(Revision(1));
        let restored = Origin::at(Revision(12));
        let origin = |revision, command| HistoryId::of_first_command(Revision(revision), command).origin;
        let first = origin(1, b"first");
        let again = origin(1, b"again");
        for (one, other, expected) in [
            (first, first, false),
            (first, again, true),
            (first, empty, false),
            (first, restored, true),
            (first, origin(12, b"first"), true),
            (empty, restored, true),
            (first, Origin::default(), false),
        ] {
            assert_eq!(
                (one.contradicts(other), other.contradicts(one)),
                (expected, expected),
                "{one:?}, {other:?}"
            );
        }
    }

    #[test]
    fn same_log_on_different_data_is_distinguished_from_another_log() {
        let past = |(revision, command): (i64, &[u8; 5])| MemberRecord {
            history: Some(HistoryId::of_first_command(Revision(revision), command)),
            ..MemberRecord::default()
        };
        let others = [(2, b"first"), (3, b"first"), (3, b"again")].map(past);
        assert_eq!(others.map(|other| others[0].shares_only_log(&other)), [false, true, false]);
    }

    #[test]
    fn member_stops_if_peers_of_another_history_outnumber_its_own() {
        let of = |voters: &[u64], foreign: &[u64]| {
            let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect::<Vec<_>>();
            HistoryConflict::of(&ids(voters), &ids(foreign))
        };
        assert_eq!(of(&[1, 2, 3], &[3]), HistoryConflict::Ignores);
        assert_eq!(of(&[1, 2, 3], &[2, 3]), HistoryConflict::LacksQuorum);
        assert_eq!(of(&[1, 2, 3], &[4, 5]), HistoryConflict::Ignores);
        assert_eq!(of(&[1], &[2]), HistoryConflict::Ignores);
        assert_eq!(of(&[1], &[2, 3]), HistoryConflict::Outnumbered);
    }
}
