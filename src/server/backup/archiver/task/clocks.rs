//! The part of the archiver's loop that records clock problems in the archive: steps of this member's wall clock, and
//! differences from the clock that timestamped the entries. A restore to a point in time uses these records.

use super::Uploader;
use crate::{
    archive::{CLOCK_RECORDS_MAX, ClockSkew, Fact, SKEW_MS},
    error::Fault,
    runtime::Runtime,
    server::backup::archiver::cursor::Cursor,
    types::Index,
};

impl<R: Runtime> Uploader<R> {
    /// Compares the timestamp of each new delta with the time at which this member applied the delta's last entry.
    /// Queues a clock skew record if the difference has changed by more than `SKEW_MS`.
    pub(super) fn compare_clocks(&mut self, cursor: &Cursor) {
        let member = self.handle.id();
        let state = &mut self.state;
        let recorded = cursor.about.clocks.skews_at(Index(u64::MAX)).find(|skew| skew.member == member);
        for delta in cursor.recent.iter().filter(|delta| delta.entries() > 0) {
            let no_skew = ClockSkew { member, from: Index(0), millis: 0 };
            let latest = state.skews.back().copied().or(recorded).unwrap_or(no_skew);
            if delta.end.index <= state.clocks_compared_through.max(latest.from)
                || state.skews.len() >= CLOCK_RECORDS_MAX
            {
                continue;
            }
            state.clocks_compared_through = delta.end.index;

            let Some(own) = self.feed.backlog().mark_covering(delta.end.index) else { continue };
            let Some(millis) = own.stamp.ahead_of(delta.end.time) else { continue };
            if millis.abs_diff(latest.millis) > SKEW_MS {
                let from = delta.after.index.max(latest.from).next();
                state.skews.push_back(ClockSkew { member, from, millis });
            }
        }
    }

    /// Writes this member's queued clock steps and clock skews to the archive, and logs a warning about them.
    pub(super) async fn record_clocks(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        self.feed.observe(&mut self.feed.timing(), &self.remote.clock);
        loop {
            let Some(step) = self.feed.timing().steps.front().copied() else { break };
            self.record_if_it_fits(cursor, Fact::Step(step)).await?;
            self.feed.timing().steps.pop_front();
            tracing::warn!(
                by_ms = step.millis,
                "this member's clock was set; a restore by time may ask for a revision"
            );
        }
        while let Some(&skew) = self.state.skews.front() {
            self.record_if_it_fits(cursor, Fact::Skew(skew)).await?;
            self.state.skews.pop_front();
            if skew.millis != 0 {
                tracing::warn!(
                    ahead_ms = skew.millis,
                    "this member's clock disagrees with the backup's times; synchronize the members' clocks"
                );
            }
        }
        Ok(())
    }

    /// Writes a record that ends the clock skew of a member that was removed from the cluster, and so can't write that
    /// record itself.
    pub(super) async fn end_orphaned_skew(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let view = self.handle.view();
        let end = cursor.settled_index();
        let orphan =
            cursor.about.clocks.skews_at(Index(u64::MAX)).find(|skew| {
                skew.millis != 0 && view.roster.members().all(|member| member.id != skew.member)
            });
        let Some(ClockSkew { member, from, .. }) = orphan else { return Ok(()) };
        let ending = ClockSkew { member, from: from.max(end).next(), millis: 0 };
        self.record_if_it_fits(cursor, Fact::Skew(ending)).await
    }

    async fn record_if_it_fits(&mut self, cursor: &mut Cursor, fact: Fact) -> Result<(), Fault> {
        if cursor.about.clocks.is_full() { Ok(()) } else { self.timelines.record(cursor, fact).await }
    }
}
