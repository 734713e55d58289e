//! Records in the archive which snapshots are from members whose data may have differed from the cluster's.

use super::Uploader;
use crate::{
    archive::{Fact, SnapshotName},
    error::Fault,
    runtime::{PeerNet as _, Runtime},
    server::backup::archiver::cursor::Cursor,
    state::AlarmKind,
};

impl<R: Runtime> Uploader<R> {
    /// Notes the members that CORRUPT alarms name. An alarm may be gone before the store can be reached.
    pub(super) fn note_accused(&mut self) {
        let (applied, view) = (self.handle.applied(), self.handle.view());
        for alarm in view.alarms.iter().filter(|alarm| alarm.kind == AlarmKind::Corrupt) {
            self.suspects.insert(alarm.member, applied);
        }
    }

    pub(super) async fn record_suspects(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let orphan = self.orphaned_base(cursor);
        for (snapshot @ SnapshotName { writer, at, .. }, _) in cursor.snapshots.clone() {
            let is_accused = self.suspects.get(&writer).is_some_and(|until| at.index < *until);
            if (is_accused || orphan == Some(snapshot)) && !cursor.about.suspects(&snapshot) {
                self.timelines.record(cursor, Fact::Suspect(writer, at.index)).await?;
                tracing::warn!(
                    %snapshot,
                    "a member wrote this full snapshot before its repair, its CORRUPT alarm or its loss; restores avoid it"
                );
            }
        }
        Ok(())
    }

    /// The newest snapshot, if its writer is gone and no check has cleared it since. A member that finds its data outvoted
    /// stops without an alarm, and may never finish its repair.
    fn orphaned_base(&mut self, cursor: &Cursor) -> Option<SnapshotName> {
        let (handle, now, since) = (&self.handle, self.now(), self.state.writer_away_since.take());
        let base @ SnapshotName { writer, at, .. } = cursor.base()?;
        let has_quorum = self.feed.timing().cut_off_since(now).is_none();
        if writer == handle.id()
            || handle.has_agreed(writer, at.index)
            || !has_quorum
            || !self.role().uploads()
        {
            return None;
        } else if handle.view().roster.is_removed(writer) {
            return Some(base);
        }
        self.state.writer_away_since =
            handle.links().active_since(writer).is_none().then(|| since.unwrap_or(now));
        (now >= self.schedule.survey_after(self.state.writer_away_since?)).then_some(base)
    }
}
