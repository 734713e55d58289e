//! Records in the archive which snapshots are from members whose data may have differed from the cluster's.

use super::Uploader;
use crate::{
    archive::{Fact, SnapshotName},
    error::Fault,
    runtime::Runtime,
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
        for (snapshot, _) in cursor.snapshots.clone().into_iter().rev() {
            let SnapshotName { writer, at, .. } = snapshot;
            if self.suspects.get(&writer).is_some_and(|until| at.index < *until)
                && !cursor.about.suspects(&snapshot)
            {
                self.timelines.record(cursor, Fact::Suspect(writer, at.index)).await?;
                tracing::warn!(
                    %snapshot,
                    "a member wrote full snapshots up to this one before its repair or its CORRUPT alarm; restores avoid them"
                );
            }
        }
        Ok(())
    }

    /// Whether the newest snapshot should be replaced. A member may have been removed for an alarm that nobody has recorded.
    pub(super) fn has_suspect_base(&self, cursor: &Cursor) -> bool {
        let is_removed = |base: &SnapshotName| self.handle.view().roster.is_removed(base.writer);
        cursor.base().is_some_and(|base| cursor.about.suspects(&base) || is_removed(&base))
    }
}
