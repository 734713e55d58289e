//! Rolls a follower's disk back to before entries that it has acknowledged. Its leader knows what it had, so the follower
//! must notice the loss and repair itself (the rule `repair/unnoticed`).
//!
//! Raft is safe only if a member keeps its votes, and a committed entry stays on a majority. So the disk is rolled back
//! only within one term, and at a moment when all other voters have all its entries.

use judge::judged;
use kontiki::server::api::MemberApi as _;

use super::Nemesis;
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::{probe::Event, world::End},
    drivers::host::Host,
    history::{Fact, LogFact},
    plan::Who,
};

const POLL_INTERVAL: Micros = 20_000;

impl<H: Host> Nemesis<H> {
    /// Copies a follower's disk, awaits `writes`, restarts the follower on the copy, and waits until it has caught up.
    /// Returns `None` if that would not be safe.
    pub(crate) async fn roll_back_after(&self, writes: impl Future<Output = ()>) -> Option<()> {
        let world = &self.world;
        let member = self.resolve_target(Who::Follower)?;
        if !world.integrity().repair {
            return None;
        }
        let process = world.process(member);
        let term = world.term(member)?;
        let last_kept = world.last_durable_entry(member).filter(|last| last.term == term)?;
        if !world.has_entries_after_snapshot(member) {
            // The oracles would take a start from a snapshot alone for the end of a repair.
            return None;
        }
        let image = world.disk_image(member)?;
        if !world.has_sound_data(member) {
            return None;
        }
        writes.await;

        let lost = self.common_last_entry().await?;
        let is_unchanged = world.process(member) == process
            && world.term(member) == Some(term)
            && world.has_sound_data(member);
        let leader = world.leader()?;
        if leader == member || world.term(leader) != Some(term) {
            return None;
        }
        if !is_unchanged || lost == last_kept || world.voters().len() < 3 || !self.may_lose(member) {
            return None;
        }

        world.probe.count("disk rolled back");
        world.probe.event(|| Event::Fault {
            member,
            text: format!("its disk is rolled back from {lost:?} to {last_kept:?}"),
        });
        let repairs = world.repairs(member);
        world.crash(member, End::Power);
        world.roll_back(member, image);
        world.start(member);

        let caught_up = async {
            while world.is_damaged(member) && self.applied_index(member) < Some(lost.index) {
                world.host.sleep(POLL_INTERVAL).await;
            }
        };
        world.eventually(caught_up).await?;
        if world.repairs(member) == repairs && self.applied_index(member) < Some(lost.index) {
            // An operator has replaced the member.
            return None;
        }
        // A leader that is cut off stays in its term, although the others have elected another.
        let has_later_term = world.addresses().into_iter().any(|other| world.term(other) > Some(term));
        let has_same_leader = world.term(leader) == Some(term) && !has_later_term;
        self.judge_recovery(
            member,
            repairs,
            has_same_leader && self.has_leader_counted_on(member, last_kept),
        );
        Some(())
    }

    /// Returns the applied index of `member`, or `None` if it is not serving.
    fn applied_index(&self, member: Address) -> Option<u64> {
        let handle = self.world.handle(member)?;
        Some(handle.status().applied.0)
    }

    /// Waits for up to an election timeout until all voters' durable logs end with the same committed entry, and returns
    /// that entry.
    async fn common_last_entry(&self) -> Option<LogFact> {
        let world = &self.world;
        let until = (world.host.now() + world.knobs.election()).min(self.calm_from);
        while world.host.now() < until {
            let last = world.last_durable_entry(world.leader()?)?;
            let is_common = world.voters().into_iter().all(|voter| {
                world.last_durable_entry(voter) == Some(last) && self.applied_index(voter) == Some(last.index)
            });
            if is_common {
                return Some(last);
            }
            world.host.sleep(world.knobs.write_time()).await;
        }
        None
    }

    /// Returns whether the leader has shown that it knows `member` to have entries after `last_kept`. Their
    /// acknowledgements may have been lost on the way.
    fn has_leader_counted_on(&self, member: Address, last_kept: LogFact) -> bool {
        let Some(id) = self.world.id(member) else { return false };
        self.world.record(|history| {
            let mut to_member =
                history.messages.iter().filter(|sent| sent.to == id.0 && sent.term == last_kept.term);
            to_member
                .any(|sent| matches!(sent.fact, Fact::Heartbeat { commit, .. } if commit > last_kept.index))
        })
    }

    /// Checks that `member`, which has its lost entries again, got them by a repair. It had `repairs` before.
    fn judge_recovery(&self, member: Address, repairs: u64, leader_knows: bool) {
        let world = &self.world;
        world.note_caught_up(member);
        // Only a leader that got the member's acknowledgements can tell it what it has lost.
        if Exemption::UnnoticedLoss.applies(!leader_knows) {
            return;
        }
        judged!("repair/unnoticed");
        if world.repairs(member) == repairs {
            world.fail(format!("repair/unnoticed: member {member} had lost acknowledged entries, and went on without a repair"));
        }
    }
}
