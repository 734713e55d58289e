//! Rolls a follower's disk back to before entries that it has acknowledged. Its leader knows what it had, so the
//! follower must notice the loss and repair itself (the rule `repair/unnoticed`).
//!
//! Raft is safe only if a member keeps its votes, and a committed entry stays on a majority. So the disk is rolled back
//! only within one term, and at a moment when all other voters have all its entries.

use judge::judged;
use kontiki::server::api::MemberApi as _;

use super::Nemesis;
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::{probe::Event, simulated::End},
    drivers::host::Host,
    history::{Fact, LogFact},
    plan::Who,
};

const POLL_INTERVAL: Micros = 20_000;

impl<H: Host> Nemesis<H> {
    /// Copies a follower's disk, awaits `writes`, restarts the follower on the copy, and waits until it has caught up.
    /// Returns `None` if that would not be safe.
    pub(crate) async fn roll_back_after(&self, writes: impl Future<Output = ()>) -> Option<()> {
        let cluster = &self.cluster;
        let member = self.resolve_target(Who::Follower)?;
        if !cluster.integrity_options().repair {
            return None;
        }
        let process = cluster.process(member);
        let term = cluster.term(member)?;
        let last_kept = cluster.last_durable_entry(member).filter(|last| last.term == term)?;
        if !cluster.has_entries_after_snapshot(member) {
            // The oracles would take a start from a snapshot alone for the end of a repair.
            return None;
        }
        let image = cluster.disk_image(member)?;
        if !cluster.has_sound_data(member) {
            return None;
        }
        writes.await;

        let lost = self.common_last_entry().await?;
        let is_unchanged = cluster.process(member) == process
            && cluster.term(member) == Some(term)
            && cluster.has_sound_data(member);
        let leader = cluster.leader()?;
        if leader == member || cluster.term(leader) != Some(term) {
            return None;
        }
        if !is_unchanged || lost == last_kept || cluster.voters().len() < 3 || !self.may_lose(member) {
            return None;
        }

        cluster.probe.count("disk rolled back");
        cluster.probe.event(|| Event::Fault {
            member,
            text: format!("its disk is rolled back from {lost:?} to {last_kept:?}"),
        });
        let repairs = cluster.repair_count(member);
        cluster.crash(member, End::Power);
        cluster.roll_back(member, image);
        cluster.start(member);

        let caught_up = async {
            while cluster.is_damaged(member) && self.applied_index(member) < Some(lost.index) {
                cluster.host.sleep(POLL_INTERVAL).await;
            }
        };
        cluster.eventually(caught_up).await?;
        if cluster.repair_count(member) == repairs && self.applied_index(member) < Some(lost.index) {
            // An operator has replaced the member.
            return None;
        }
        // A leader that is cut off stays in its term, although the others have elected another.
        let has_later_term = cluster.addresses().into_iter().any(|other| cluster.term(other) > Some(term));
        let has_same_leader = cluster.term(leader) == Some(term) && !has_later_term;
        self.judge_recovery(
            member,
            repairs,
            has_same_leader && self.has_leader_counted_on(member, last_kept),
        );
        Some(())
    }

    /// Returns the applied index of `member`, or `None` if it is not serving.
    fn applied_index(&self, member: Address) -> Option<u64> {
        let handle = self.cluster.handle(member)?;
        Some(handle.status().applied.0)
    }

    /// Waits for up to an election timeout until all voters' durable logs end with the same committed entry, and
    /// returns that entry.
    async fn common_last_entry(&self) -> Option<LogFact> {
        let cluster = &self.cluster;
        let until = (cluster.host.now() + cluster.knobs.election_timeout()).min(self.calm_from);
        while cluster.host.now() < until {
            let last = cluster.last_durable_entry(cluster.leader()?)?;
            let is_common = cluster.voters().into_iter().all(|voter| {
                cluster.last_durable_entry(voter) == Some(last)
                    && self.applied_index(voter) == Some(last.index)
            });
            if is_common {
                return Some(last);
            }
            cluster.host.sleep(cluster.knobs.write_time()).await;
        }
        None
    }

    /// Returns whether the leader has shown that it knows `member` to have entries after `last_kept`. Their
    /// acknowledgements may have been lost on the way.
    fn has_leader_counted_on(&self, member: Address, last_kept: LogFact) -> bool {
        let Some(id) = self.cluster.id(member) else { return false };
        self.cluster.record(|history| {
            let mut to_member =
                history.messages.iter().filter(|sent| sent.to == id.0 && sent.term == last_kept.term);
            to_member
                .any(|sent| matches!(sent.fact, Fact::Heartbeat { commit, .. } if commit > last_kept.index))
        })
    }

    /// Checks that `member`, which has its lost entries again, got them by a repair. It had `repairs` before.
    fn judge_recovery(&self, member: Address, repairs: u64, leader_knows: bool) {
        let cluster = &self.cluster;
        cluster.note_caught_up(member);
        // Only a leader that got the member's acknowledgements can tell it what it has lost.
        if Exemption::UnnoticedLoss.applies(!leader_knows) {
            return;
        }
        judged!("repair/unnoticed");
        if cluster.repair_count(member) == repairs {
            cluster.fail(format!("repair/unnoticed: member {member} had lost acknowledged entries, and went on without a repair"));
        }
    }
}
