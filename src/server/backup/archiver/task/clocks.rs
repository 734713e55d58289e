//! Records in the archive when the clock that has dated its entries may have been wrong.

use super::Uploader;
use crate::{
    archive::{ClockError, DeltaName, Fact, SKEW_MS},
    error::Fault,
    runtime::Runtime,
    server::backup::archiver::cursor::Cursor,
    types::{Instant, Revision},
};

/// How many errors a timeline has at most.
const CLOCK_ERRORS_MAX: usize = 256;

impl<R: Runtime> Uploader<R> {
    /// Compares the time of a new tail with when this member has applied that entry.
    pub(super) fn compare_clocks(&mut self, tail: DeltaName) {
        let stamp = self.feed.backlog().stamp_of(tail.end.index);
        let Some(own) = stamp.filter(|own| own.time.0 <= own.earliest.0 + SKEW_MS && tail.entries() > 0)
        else {
            return;
        };
        let (time, from) = (tail.end.time.0, self.feed.known().revision);
        let agrees = own.earliest.0 <= time + SKEW_MS && time <= own.time.0 + SKEW_MS;
        let behind_ms = if agrees { 0 } else { own.time.0 as i64 - time as i64 };
        self.state.skew =
            Some(ClockError { witness: self.handle.id(), from, until: ClockError::OPEN, behind_ms });
    }

    /// Writes what this member has noticed, and removes what is older than all snapshots.
    pub(super) async fn record_clocks(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let witness = self.handle.id();
        if let Some(skew) = self.state.skew {
            let open = cursor
                .about
                .clock_errors()
                .find(|error| (error.witness, error.until) == (witness, skew.until));
            match (open, cursor.tail) {
                (Some(open), Some(tail)) if skew.behind_ms == 0 => {
                    self.timelines
                        .record(cursor, Fact::Clock(ClockError { until: tail.end.revision, ..open }))
                        .await?;
                }
                (None, _) if skew.behind_ms != 0 => self.record_error(cursor, skew).await?,
                _ => {}
            }
            self.state.skew = None;
        }
        // A step matters only once this member's clock has dated something.
        while self.state.written > Instant(0) {
            let Some((from, until, behind_ms)) = self.feed.timing().steps.front().copied() else { break };
            self.record_error(cursor, ClockError { witness, from, until, behind_ms }).await?;
            self.feed.timing().steps.pop_front();
        }
        let oldest = cursor.snapshots.first().map_or(Revision(0), |(name, _)| name.at.revision);
        let expired = cursor.about.clock_errors().find(|error| error.until < oldest);
        if let Some(expired) = expired.filter(|_| self.role().uploads()) {
            for until in [ClockError::OPEN, expired.until] {
                self.remote.delete(Fact::Clock(ClockError { until, ..expired }).name_in(cursor.id)).await?;
            }
        }
        Ok(())
    }

    async fn record_error(&mut self, cursor: &mut Cursor, error: ClockError) -> Result<(), Fault> {
        if cursor.about.clock_errors().count() < CLOCK_ERRORS_MAX {
            self.timelines.record(cursor, Fact::Clock(error)).await?;
            tracing::warn!(
                behind_ms = error.behind_ms,
                from_revision = %error.from,
                "the backup's times disagree with this member's clock; synchronize the members' clocks"
            );
        }
        Ok(())
    }
}
