//! The state machine of self-repair: what a member may still do once it knows that its data is damaged, and what ends
//! that condition. `server::integrity` carries out the repair. The rule is that nothing a member does by itself leaves
//! the cluster worse off than stopping would.
//!
//! | [`Condition`] | the member | votes, acknowledges, serves | supplies snapshots for repairs | ended by |
//! |---|---|---|---|---|
//! | `Sound` | knows of no damage | yes | yes | finding damage |
//! | `LogDamaged` | has a damaged WAL, but all its entries are in memory or in the backend | yes | yes | a checkpoint |
//! | `Damaged` | has a file that fails its checksum | yes | no | stopping, once the others can do without it |
//! | `SelfFenced` | has stopped because of such damage | no | no | a repair; if no peer supplies a snapshot, a start from its own files |
//! | `Unreadable` | has files that startup rejects | no | no | a repair |
//! | `Outvoted` | has data that differs from a majority's | no | no | a repair, or an operator |
//! | `LostEntries` | lacks entries that it has acknowledged | no | no | a repair, or an operator |
//! | `OtherHistory` | has a different cluster history from its peers | no | no | an operator |
//! | `Replacing` | has begun to move its files aside | no | no | completing that repair |
//!
//! Only `SelfFenced` ends by waiting. It is not needed for safety, because startup checks the WAL and checksums protect
//! each read. A condition that leads to a repair is stored on disk. `LostEntries`, `OtherHistory` and `Replacing` are
//! stored even if no repair follows: the data files don't reveal them, and a start that did not know of them could lose
//! writes.

use serde::{Deserialize, Serialize};

use crate::{
    error::Advice,
    membership::{Member, majority},
    types::NodeId,
};

/// What a member knows about the integrity of its own data, ordered from best to worst. It determines whether the
/// member may vote and serve, and whether it needs a repair. The module's documentation describes each variant.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(hidden)]
pub enum Condition {
    #[default]
    Sound,
    LogDamaged,
    Damaged,
    #[serde(rename = "withdrawn")]
    SelfFenced,
    Unreadable,
    Outvoted,
    LostEntries,
    OtherHistory,
    Replacing,
}

/// An event that can change a member's data integrity [`Condition`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum RepairEvent {
    /// A scrubber pass has finished. `log` and `backend` say whether it found damage in the WAL and in the backend.
    Scrubbed { log: bool, backend: bool },
    /// A checkpoint has completed, so the damaged part of the WAL is no longer needed.
    Checkpointed,
    /// Damage was found that puts the member in this condition, unless it is in a worse one already.
    Found(Condition),
    /// The process has started, and has read the condition that was stored on disk.
    Started,
    /// An operator has started the member with `--force-new-cluster`.
    Forced,
    /// No peer has supplied a snapshot for the repair in time.
    NoSource,
    /// A snapshot for the repair, from the member's own cluster history, has been downloaded to its disk.
    Fetched,
    /// The downloaded snapshot has replaced the member's data files, which completes the repair.
    Replaced,
}

impl Condition {
    /// Returns the condition of the member `me` after it has lost entries that it had acknowledged to `leader`.
    pub fn after_lost_entries(me: NodeId, leader: NodeId, members: &[Member]) -> Self {
        let voters: Vec<_> =
            members.iter().filter(|member| !member.learner).map(|member| member.id).collect();
        // With two voters, the other one has every committed entry, and no election is won without its vote.
        let is_harmless = voters.len() == 2 && voters.contains(&me) && voters.contains(&leader);
        if is_harmless { Self::SelfFenced } else { Self::LostEntries }
    }

    /// Returns the condition after `event`. `repairs` is the value of `--auto-repair`.
    pub fn after(self, event: RepairEvent, repairs: bool) -> Self {
        match (self, event) {
            (_, RepairEvent::Found(found)) => self.max(found),
            (_, RepairEvent::Scrubbed { log, backend }) if self.is_in_service() => match (log, backend) {
                (false, false) => Self::Sound,
                (true, false) if repairs => Self::LogDamaged,
                (_, _) => Self::Damaged,
            },
            (Self::LogDamaged, RepairEvent::Checkpointed)
            | (Self::SelfFenced, RepairEvent::NoSource)
            | (Self::Replacing, RepairEvent::Replaced) => Self::Sound,
            // No vote or acknowledged entry was lost. The member finds the same problem again, and exits or raises
            // CORRUPT.
            (Self::SelfFenced | Self::Outvoted, RepairEvent::Started) if !repairs => Self::Sound,
            (_, RepairEvent::Forced) if self != Self::Replacing => Self::Sound,
            (_, RepairEvent::Fetched) if self.needs_snapshot() => Self::Replacing,
            (_, _) => self,
        }
    }

    /// Whether the member may vote, acknowledge entries and serve clients.
    pub fn is_in_service(self) -> bool {
        self <= Self::Damaged
    }

    /// Whether another member may repair itself from this member's backend.
    pub fn is_source(self) -> bool {
        self <= Self::LogDamaged
    }

    /// Whether the member is out of service in a way that a snapshot from another member can repair.
    pub fn needs_snapshot(self) -> bool {
        !self.is_in_service() && self != Self::OtherHistory
    }

    /// Whether the condition must be stored on disk, because a restart that did not know of it could lose acknowledged
    /// writes.
    pub fn must_be_stored(self) -> bool {
        self >= Self::LostEntries
    }
}

/// The health of another voter, as seen by a damaged member that must decide whether it can stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum PeerHealth {
    /// The voter is healthy, and can supply a snapshot for a repair.
    Source,
    /// The voter is connected, but can't supply a repair, because it runs etcd or an older Kontiki release.
    Connected,
    Damaged,
    /// The voter is connected, but has not applied the committed entries in time.
    Lagging,
    Unreachable,
}

/// What a running member does about its damaged data in [`Condition::Damaged`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Remedy {
    SelfFence,
    /// The member keeps serving despite the damage. The message says why it can't stop yet.
    Wait(&'static str),
    /// The other voters can never form a quorum without this member, so only an operator can help. The message is the
    /// advice.
    Alarm(&'static str),
}

/// The advice to the operator when no voter has intact, up-to-date data. It recommends `utl salvage`, because a damaged
/// backend can neither save a snapshot nor send one to a new member.
const SALVAGE: &str = "No voter has intact data that are up to date. Stop all members, write a backup with `kontiki utl salvage`, \
     which reports what is lost, and restore all members from that backup";

impl Remedy {
    /// Decides whether the damaged member `me` stops, waits or raises an alarm. `voters` is the number of voters,
    /// `others` has the other voters' health, and `repairs` is `--auto-repair`. Several damaged members stop in the
    /// order of their ids.
    pub fn of(me: NodeId, voters: usize, others: &[(NodeId, PeerHealth)], repairs: bool) -> Self {
        if others.len() < majority(voters) {
            let all_damaged = others.iter().all(|(_, health)| *health == PeerHealth::Damaged);
            return Self::Alarm(if all_damaged { SALVAGE } else { Advice::REPLACE_AND_DISARM });
        }

        let staying = others.iter().filter(|(id, health)| match health {
            PeerHealth::Source | PeerHealth::Connected => true,
            // A damaged member with a higher id stops only after this one.
            PeerHealth::Damaged => repairs && *id > me,
            PeerHealth::Lagging | PeerHealth::Unreachable => false,
        });
        let keep_quorum = staying.count() >= majority(voters);
        let any_voter_is = |wanted| others.iter().any(|(_, health)| *health == wanted);
        let has_source = any_voter_is(PeerHealth::Source);
        let has_connected = any_voter_is(PeerHealth::Connected);

        if keep_quorum && (!repairs || has_source) {
            Self::SelfFence
        } else if any_voter_is(PeerHealth::Unreachable) && !(keep_quorum && has_connected) {
            Self::Wait("the others have no quorum without it. Start the members that are down")
        } else if any_voter_is(PeerHealth::Damaged) && !has_source && !has_connected {
            Self::Wait(SALVAGE)
        } else if keep_quorum {
            Self::Wait("no healthy voter runs a release that can repair it. Replace this member")
        } else if repairs || any_voter_is(PeerHealth::Lagging) {
            Self::Wait(
                "the others have no quorum without it, until more of them have caught up or are repaired",
            )
        } else {
            Self::Wait(
                "the others have no quorum without it, because some are damaged, too. Replace the damaged members one at a time",
            )
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Condition::*, RepairEvent::*, *};

    const ALL: [Condition; 9] =
        [Sound, LogDamaged, Damaged, SelfFenced, Unreadable, Outvoted, LostEntries, OtherHistory, Replacing];

    #[test]
    fn only_a_repair_or_an_operator_ends_a_safety_condition() {
        let passes = [0, 1, 2, 3].map(|bits| Scrubbed { log: bits & 1 > 0, backend: bits & 2 > 0 });
        let events = [&passes[..], &ALL.map(Found), &[Checkpointed, Started, NoSource, Fetched]].concat();
        for condition in [LostEntries, OtherHistory, Replacing] {
            for (event, repairs) in events.iter().flat_map(|event| [(*event, true), (*event, false)]) {
                let next = condition.after(event, repairs);
                assert!(next.must_be_stored() && !next.is_in_service(), "{condition:?}, {event:?}: {next:?}");
            }
        }
        assert_eq!(LostEntries.after(Fetched, true).after(Replaced, true), Sound);
        assert_eq!(OtherHistory.after(Fetched, true).after(Replaced, true), OtherHistory);
        let forced = [LostEntries, OtherHistory, Replacing].map(|condition| condition.after(Forced, true));
        assert_eq!(forced, [Sound, Sound, Replacing]);
    }

    #[test]
    fn waiting_for_a_snapshot_ends_only_the_withdrawn_condition() {
        let ended = ALL.into_iter().filter(|condition| condition.after(NoSource, true) != *condition);
        assert_eq!(ended.collect::<Vec<_>>(), [SelfFenced]);
    }

    /// Each case has one character per voter: `*` is the damaged member that decides, and the others can supply a
    /// snapshot (`s`), or are connected (`c`), damaged (`d`), lagging (`l`) or unreachable (`-`).
    #[test]
    fn damaged_member_stops_only_if_the_others_keep_a_quorum() {
        for (voters, repairs, expected) in [
            ("*", true, "Alarm"),
            ("*s", true, "Alarm"),
            ("*ss", true, "SelfFence"),
            ("*sc", true, "SelfFence"),
            ("*s-", true, "Wait"),
            ("*cc", true, "Wait"),
            ("*cc", false, "SelfFence"),
            ("*ds", true, "SelfFence"),
            ("*ds", false, "Wait"),
            ("d*s", true, "Wait"),
            ("*dd", true, "Wait salvage"),
            ("*dl", true, "Wait salvage"),
            ("*d", true, "Alarm salvage"),
            ("*d-", true, "Wait Start the members"),
            ("*sl", true, "Wait caught up"),
            ("*ll", false, "Wait caught up"),
            ("d*sss", true, "SelfFence"),
            ("d*ss-", true, "Wait"),
        ] {
            let health = |(id, letter)| match letter {
                's' => Some((NodeId(id), PeerHealth::Source)),
                'c' => Some((NodeId(id), PeerHealth::Connected)),
                'd' => Some((NodeId(id), PeerHealth::Damaged)),
                'l' => Some((NodeId(id), PeerHealth::Lagging)),
                '-' => Some((NodeId(id), PeerHealth::Unreachable)),
                _ => None,
            };
            let others: Vec<_> = (0..).zip(voters.chars()).filter_map(health).collect();
            let me = NodeId(voters.find('*').expect("a member decides") as u64);
            let remedy = format!("{:?}", Remedy::of(me, voters.len(), &others, repairs));
            let (kind, advice) = expected.split_once(' ').unwrap_or((expected, ""));
            assert!(remedy.starts_with(kind) && remedy.contains(advice), "{voters}: {remedy}");
        }
    }
}
