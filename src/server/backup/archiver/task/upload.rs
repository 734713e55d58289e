//! The part of the archiver's loop that writes to the archive: it uploads deltas, begins chains and full snapshots, and
//! records the timeline's metadata and heartbeats.

use bytes::Bytes;

use super::Uploader;
use crate::{
    archive::{self, BackupKeys, DeltaName, Fact, KeyId, Link, Point, Run, SnapshotName, filter_whole},
    error::Fault,
    raft::Entry,
    runtime::{Entropy as _, Runtime},
    server::backup::archiver::{
        backlog::{Mark, Provenance, Stamp},
        cursor::Cursor,
        jobs::Job,
    },
    storage::Backend as _,
    types::Index,
};

fn encode(name: &DeltaName, mut entries: &[Entry], marks: &[Mark]) -> Bytes {
    let run = |mark: &Mark| {
        let count = entries.partition_point(|entry| entry.index <= mark.last.index.min(name.end.index));
        let Stamp { revision, earliest, time, .. } = mark.stamp;
        Some(Run {
            entries: entries.split_off(..count).filter(|run| !run.is_empty())?,
            revision,
            earliest,
            time,
        })
    };
    archive::encode(name, &marks.iter().filter_map(run).collect::<Vec<_>>())
}

/// Returns the object for the delta `name` with the contents `plain`.
fn encrypt(keys: &BackupKeys, name: &DeltaName, plain: Bytes) -> Result<Bytes, Fault> {
    filter_whole(keys.encryptor(name, name.key)?, plain).map_err(|error| Fault::io("encrypt a delta", error))
}

impl<R: Runtime> Uploader<R> {
    pub(super) async fn upload_all(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let applied = self.feed.backlog().applied();
        self.upload_until(cursor, applied).await
    }

    /// Uploads deltas with the entries after the timeline's newest delta, up to the last batch that ends at or before
    /// `until`.
    async fn upload_until(&mut self, cursor: &mut Cursor, until: Index) -> Result<(), Fault> {
        self.timelines.check_tail(cursor).await?;
        let gone = |why| {
            Fault::Refused(format!("entries were gone from the WAL before the store could take them: {why}"))
        };
        while let Some(after) = cursor.tail.map(|tail| tail.link()).or_else(|| self.first_claim(cursor)) {
            let marks = self.feed.backlog().delta(after.index, until);
            let marks = marks.ok_or_else(|| gone("a snapshot has replaced them".into()))?;
            let entries = match self.timelines.log.read(after.index.next(), &marks).await {
                Err(Fault::Corrupt(why)) => {
                    self.feed.backlog().mark_lost(after.index);
                    return Err(gone(why));
                }
                read => read?,
            };
            // A delta ends with a request. Other entries don't change the revision.
            let last = entries.iter().rev().find_map(Link::of);
            let run = last.and_then(|last| marks.iter().find(|mark| mark.last.index >= last.index));
            let Some((last, run)) = last.zip(run) else {
                self.feed
                    .backlog()
                    .skip_upload(after.index, marks.last().map_or(after.index, |mark| mark.last.index));
                break;
            };
            let key = self.upload_key(cursor).await?;
            let name = self.name(cursor, key, after, last, Point { index: last.index, ..run.point() });
            let keys = self.remote.keys().clone();
            let bytes = self
                .remote
                .blocking(move || encrypt(&keys, &name, encode(&name, &entries, &marks)))
                .await??;
            self.put(cursor, name, bytes).await?;
        }
        self.update_status(cursor);
        Ok(())
    }

    /// Returns the earliest claimed entry of an empty timeline, if it is still in this member's cache. The first delta
    /// starts after that entry, so two members that begin the timeline at once leave no gap between them.
    fn first_claim(&self, cursor: &Cursor) -> Option<Link> {
        let claim = *cursor.about.claims.iter().min()?;
        let backlog = self.feed.backlog();
        let is_recent = cursor.is_empty()
            && backlog.provenance(claim) == Ok(Provenance::Own)
            && backlog.cached(claim.index, claim.index).is_some();
        is_recent.then_some(claim)
    }

    fn name(&self, cursor: &Cursor, key: Option<KeyId>, after: Link, last: Link, end: Point) -> DeltaName {
        let timeline = cursor.id;
        let writer = self.handle.id();
        DeltaName {
            timeline,
            number: cursor.next_number(),
            after,
            end,
            digest: last.digest,
            writer,
            key,
            bytes: 0,
        }
    }

    /// Writes the delta `name` to the store, reads it back to check it, and records it in `cursor`. A follower that
    /// does this takes over the uploads from the leader.
    async fn put(&mut self, cursor: &mut Cursor, name: DeltaName, bytes: Bytes) -> Result<(), Fault> {
        let text = name.to_string();
        let name = DeltaName { bytes: bytes.len() as u64, ..name };
        let ends_plain_chain = name.key.is_some() && cursor.tail.is_some_and(|tail| tail.key.is_none());
        self.record_clocks(cursor).await?;
        self.remote.put(&text, bytes.clone()).await?;
        cursor.add_delta(name);
        let stored = self.remote.call("read", &text, name.bytes, self.remote.store().get(&text)).await?;
        if stored == bytes {
            cursor.checked = Some(name);
        }
        self.timelines.check_tail(cursor).await?;
        if ends_plain_chain {
            // Release 0.5 sees no encrypted object. This heartbeat keeps it from taking the last plain one for the end.
            self.timelines.record(cursor, Fact::Heartbeat(name.end)).await?;
        }
        self.timelines.remember(cursor);
        self.update_status(cursor);
        self.state.tail = cursor.tail;
        self.state.written = self.now();
        if !self.role().uploads() {
            tracing::info!("the leader does not upload the backup; this member stands in for it");
            self.state.is_substitute = true;
        }
        Ok(())
    }

    /// Begins a new chain with a full snapshot, once the other members have had time to continue the old chain. Returns
    /// whether it made progress.
    ///
    /// First the member proposes its own attributes, as at startup. That proves that it is up to date, and gives all
    /// members an entry by which to recognize the chain. If another member can continue the old chain, it uploads that
    /// entry, and no new chain is begun.
    pub(super) async fn begin(
        &mut self,
        mut cursor: Cursor,
        in_doubt: bool,
        surveyed: bool,
    ) -> Result<bool, Fault> {
        self.state.survey_at = self.now();
        let head = self.feed.backlog().head();
        let Some((announced, (head, _))) = self.state.announced.zip(head) else {
            self.state.announced = self.handle.announce().await.then(|| self.now());
            return Ok(self.state.announced.is_some());
        };
        let others = if in_doubt { self.handle.view().roster.members().count().saturating_sub(1) } else { 0 };
        let last = cursor.tail;
        if !surveyed
            || self.schedule.begin_at(self.role(), announced, others as u64, last.is_some()) > self.now()
        {
            return Ok(false);
        }
        self.upload_key(&cursor).await?;
        if !self.timelines.claim(&mut cursor, head).await? {
            // The other cluster may have backed off too, so retry after a random delay.
            let pause = self.handle.runtime().entropy().next_u64() % self.schedule.lag();
            self.state.announced = Some(self.now().after(pause));
            return Ok(false);
        }
        if let Some(cause) = self.gap_before(&cursor) {
            self.report_gap(&cause);
        }
        self.record(&mut cursor).await?;
        self.snapshot(&mut cursor, true).await?;
        self.timelines.adopt(&cursor).await;
        Ok(true)
    }

    /// Returns a message that explains why history is missing before a chain that begins now, or `None` if nothing is
    /// missing.
    fn gap_before(&self, cursor: &Cursor) -> Option<String> {
        if let Some(last) = cursor.tail {
            return Some(format!("entries after {} were gone before they could be backed up", last.end));
        }
        self.timelines.own().filter(|own| *own != cursor.id)?;
        match cursor.about.parent {
            None => Some("this member's timeline is gone, or has another cluster's history".into()),
            Some(parent) if parent.history == self.timelines.history() => {
                Some("a copy of this cluster's data directories has written to its timeline".into())
            }
            Some(parent) => (parent.at.revision < self.handle.state().store().revision()).then(|| {
                format!("the changes after {} were not backed up before a new timeline began", parent.at)
            }),
        }
    }

    /// Takes a view of the backend, and starts the job that uploads it as a full snapshot. First it uploads a delta
    /// that ends at the snapshot's index, so that the other members learn where the snapshot is and which member takes
    /// it.
    pub(super) async fn snapshot(&mut self, cursor: &mut Cursor, begins_chain: bool) -> Result<(), Fault> {
        // Commit another entry, so that this snapshot sorts after the one it replaces whatever the clock says.
        let head = self.feed.backlog().head().map(|(link, _)| link.index);
        if head <= cursor.base().map(|base| base.at.index) && !self.handle.announce().await {
            return Err(Fault::Refused("a full snapshot needs a quorum".into()));
        }
        let feed = self.feed.clone();
        let taken = self
            .handle
            .inspect_machine(move |machine| {
                (machine.tables().snapshot(), machine.store().compacted(), feed.backlog().pin_head())
            })
            .await;
        let (view, compacted, head) = taken.map_err(|refusal| Fault::Refused(refusal.to_string()))?;
        let (link, revision) =
            head.ok_or_else(|| Fault::Refused("the member has just installed a snapshot".into()))?;
        let view = view?;
        let at = Point { index: link.index, revision, time: self.time() };
        if !begins_chain || cursor.is_empty() {
            self.upload_until(cursor, link.index).await?;
        }
        let writer = self.handle.id();
        let key = self.upload_key(cursor).await?;
        if cursor.tail.is_none_or(|tail| (tail.link(), tail.writer, tail.key) != (link, writer, key)) {
            let name = self.name(cursor, key, link, link, at);
            let bytes = encrypt(self.remote.keys(), &name, archive::encode(&name, &[]))?;
            self.put(cursor, name, bytes).await?;
        }
        // If a job is still running, a later round finds that the snapshot is missing.
        if !self.state.job_runs {
            let number = cursor.tail.map_or(0, |tail| tail.number);
            let name =
                SnapshotName { timeline: cursor.id, number, at, digest: link.digest, writer, key, bytes: 0 };
            self.send(Job::Snapshot(name, view, compacted));
        }
        Ok(())
    }

    /// Writes the metadata that the timeline still lacks: its marker in `timelines/`, the history id, and the note that
    /// the cluster has v2 keys.
    pub(super) async fn record(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        self.timelines.mark(cursor.id).await?;
        if let Some(history) = self.timelines.history()
            && cursor.about.history.is_none()
        {
            self.timelines.record(cursor, Fact::History(history)).await?;
        }
        if !cursor.about.has_v2_keys && self.handle.has_v2_keys() {
            self.timelines.record(cursor, Fact::V2Keys).await?;
            self.handle.warn_of_v2_keys("the continuous backup");
        }
        Ok(())
    }

    /// Writes a heartbeat object if one is due, to record that the idle cluster is alive and has no changes after the
    /// newest delta. Only the newest two heartbeats are kept.
    pub(super) async fn heartbeat(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let now = self.now();
        let time = self.time();
        let Some(tail) = cursor.tail.filter(|tail| cursor.checked == Some(*tail)) else { return Ok(()) };
        if now < self.schedule.heartbeat_after(self.state.written) || self.feed.age(now) > 0 {
            return Ok(());
        }
        self.state.written = now;
        // Remove first any heartbeat that a wrong clock has dated in the future.
        cursor.about.heartbeats.sort_by_key(|heartbeat| heartbeat.time <= time);
        while let [oldest, _, ..] = cursor.about.heartbeats[..] {
            if let Err(error) = self.remote.delete(Fact::Heartbeat(oldest).name_in(cursor.id)).await {
                // If retention is off, the member may lack the permission to remove objects.
                tracing::debug!(%error, "failed to replace the backup's heartbeat");
                return Ok(());
            }
            cursor.about.heartbeats.remove(0);
        }
        self.timelines.record(cursor, Fact::Heartbeat(Point { time, ..tail.end })).await
    }
}
