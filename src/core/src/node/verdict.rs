//! Decides what follows from comparing the members' data. For a consistency check, it decides whether a member's digest
//! is the majority's. For a differing state hash, it decides whether the leader raises an alarm or leaves the choice to
//! the member.

use std::collections::BTreeMap;

use crate::{
    membership::{Configuration, VoteResult},
    raft::StateHash,
    types::{Index, NodeId},
};

/// What the leader does about a member whose state hash differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum HashMismatch {
    /// The leader tells the member that its state differs from a quorum's at this index. The member then chooses
    /// between a repair and an alarm.
    Outvoted(Index),
    /// The leader raises the CORRUPT alarm for the member.
    Alarm,
    /// The leader does nothing, because the member already has a CORRUPT alarm.
    Known,
}

impl HashMismatch {
    pub fn of(outvoted_at: Option<Index>, decides_itself: bool, has_alarm: bool) -> Self {
        match outvoted_at {
            Some(index) if decides_itself => Self::Outvoted(StateHash::unmarked(index)),
            _ if has_alarm => Self::Known,
            _ => Self::Alarm,
        }
    }
}

/// A member's conclusion about its own data, after comparing its digest with the other members' in a consistency check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Verdict {
    /// A quorum has the same digest as this member.
    Agreed,
    /// A quorum agrees on a digest that differs from this member's.
    Outvoted,
    /// The voters' digests differ, and none has a quorum. The members that have not responded may still complete one.
    Split,
    /// No conclusion is possible, usually because the digests agree so far, but too few voters have responded.
    Unknown,
}

impl Verdict {
    /// Returns the verdict on the data of member `me`, given the digests of all members that have responded, including
    /// its own.
    pub fn of(me: NodeId, config: &Configuration, digests: &BTreeMap<NodeId, u64>) -> Self {
        let Some(own) = digests.get(&me) else { return Self::Unknown };
        let has_quorum = |digest: &u64| {
            config.quorum().vote_result(|id| digests.get(&id).map(|other| other == digest)) == VoteResult::Won
        };
        let any_voter_differs = digests.iter().any(|(id, digest)| config.is_voter(*id) && digest != own);
        if has_quorum(own) {
            Self::Agreed
        } else if digests.values().any(has_quorum) {
            Self::Outvoted
        } else if config.is_voter(me) && any_voter_differs {
            Self::Split
        } else {
            Self::Unknown
        }
    }

    /// Whether the member acts on this verdict now. A voter that did not respond may decide a split at the next
    /// consistency check, so a split raises CORRUPT only if `all_responded`, or if it is at least the third in a row,
    /// as counted by `splits`.
    pub fn is_settled(self, all_responded: bool, splits: u32) -> bool {
        self != Self::Split || all_responded || splits > 2
    }

    /// Whether all `digests` are equal, and their members form a quorum together with those that are too `damaged` to
    /// compute a digest. No better copy is available then, so damaged members may repair themselves from this data.
    pub fn is_unopposed(config: &Configuration, digests: &BTreeMap<NodeId, u64>, damaged: &[NodeId]) -> bool {
        let all_equal = digests.values().min() == digests.values().max();
        let responses =
            config.quorum().vote_result(|id| Some(digests.contains_key(&id) || damaged.contains(&id)));
        all_equal && responses == VoteResult::Won
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each case has one character per member: a letter for its digest (uppercase for a learner), or `-` for no
    /// response. The verdict is that of the first member.
    #[test]
    fn only_a_quorum_of_voters_decides() {
        for (members, expected) in [
            ("a", Verdict::Agreed),
            ("aa-", Verdict::Agreed),
            ("aab", Verdict::Agreed),
            ("abb", Verdict::Outvoted),
            ("abbb-", Verdict::Outvoted),
            ("Abb-", Verdict::Outvoted),
            ("ab", Verdict::Split),
            ("abc", Verdict::Split),
            ("ab-", Verdict::Split),
            ("ab-B", Verdict::Split),
            ("aabb", Verdict::Split),
            ("abb--", Verdict::Split),
            ("a--", Verdict::Unknown),
            ("a--B", Verdict::Unknown),
            ("Aab-", Verdict::Unknown),
            ("-bb", Verdict::Unknown),
        ] {
            let all = || (1..).map(NodeId).zip(members.bytes());
            let voters = all().filter(|(_, digest)| !digest.is_ascii_uppercase()).map(|(id, _)| id);
            let responded = all().filter(|(_, digest)| *digest != b'-');
            let digests = responded.map(|(id, digest)| (id, digest.to_ascii_lowercase().into())).collect();
            assert_eq!(
                Verdict::of(NodeId(1), &Configuration::of_voters(voters), &digests),
                expected,
                "{members}"
            );
        }
    }
}
