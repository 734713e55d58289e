//! What a member concludes from the members' digests of the same moment: whether its contents are the majority's.

use std::collections::BTreeMap;

use crate::{
    membership::{Configuration, VoteResult},
    raft::StateHash,
    types::{Index, NodeId},
};

/// What the leader does about a member whose state hash differs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HashMismatch {
    /// It reports to the member that a quorum has outvoted it at this index. The member chooses a repair or an alarm.
    Outvoted(Index),
    /// It raises CORRUPT for the member.
    Alarm,
    /// Nothing: the member has that alarm.
    Known,
}

impl HashMismatch {
    pub fn of(outvoted_at: Option<Index>, decides_itself: bool, is_accused: bool) -> Self {
        match outvoted_at {
            Some(index) if decides_itself => Self::Outvoted(StateHash::unmarked(index)),
            _ if is_accused => Self::Known,
            _ => Self::Alarm,
        }
    }
}

/// A member's conclusion about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// A quorum has its contents.
    Agreed,
    /// A quorum has other contents.
    Outvoted,
    /// Voters differ, and no contents have a quorum. The members that have not answered may still make one.
    Split,
    /// Nothing differs among the voters, but too few have answered.
    Unknown,
}

impl Verdict {
    /// Judges `me` by the digests of the members that have answered, its own included.
    pub fn of(me: NodeId, config: &Configuration, digests: &BTreeMap<NodeId, u64>) -> Self {
        let Some(own) = digests.get(&me) else { return Self::Unknown };
        let has_quorum = |digest: &u64| {
            config.quorum().vote_result(|id| digests.get(&id).map(|its| its == digest)) == VoteResult::Won
        };
        let differs = |(id, digest): (&NodeId, &u64)| config.is_voter(*id) && digest != own;
        if has_quorum(own) {
            Self::Agreed
        } else if digests.values().any(has_quorum) {
            Self::Outvoted
        } else if config.is_voter(me) && digests.iter().any(differs) {
            Self::Split
        } else {
            Self::Unknown
        }
    }

    /// Whether the member acts on this verdict now. A voter that was silent may be back for the next check and decide a
    /// split, so CORRUPT is raised only if `all_responded`, or at the third of the `splits` in a row.
    pub fn is_settled(self, all_responded: bool, splits: u32) -> bool {
        self != Self::Split || all_responded || splits > 2
    }

    /// Whether all `digests` are equal, and their members are a quorum with those that are too `damaged` to make a digest.
    /// No better copy can be had then, so damaged members may repair themselves from these contents.
    pub fn is_unopposed(config: &Configuration, digests: &BTreeMap<NodeId, u64>, damaged: &[NodeId]) -> bool {
        let responds = |id| Some(digests.contains_key(&id) || damaged.contains(&id));
        digests.values().min() == digests.values().max()
            && config.quorum().vote_result(responds) == VoteResult::Won
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Member 1 judges. Each member has a letter for its digest, or `-` for silence; a learner's is a capital.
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
            let answered = all().filter(|(_, digest)| *digest != b'-');
            let digests = answered.map(|(id, digest)| (id, digest.to_ascii_lowercase().into())).collect();
            assert_eq!(
                Verdict::of(NodeId(1), &Configuration::of_voters(voters), &digests),
                expected,
                "{members}"
            );
        }
    }
}
