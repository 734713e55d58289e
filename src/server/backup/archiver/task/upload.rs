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
        backlog::{Mark, Provenance, ProvenanceCheck, Stamp},
        cursor::Cursor,
        jobs::Job,
    },
    storage::Backend as _,
    types::Index,
};

/// Encodes the delta `name`, with one run for each of the `marks` that has entries in it.
fn encode(name: &DeltaName, entries: &[Entry], marks: &[Mark]) -> Bytes {
    let mut runs = Vec::new();
    let mut rest = entries;
    for mark in marks {
        let last = mark.last.index.min(name.end.index);
        let count = rest.partition_point(|entry| entry.index <= last);
        if count == 0 {
            continue;
        }
        let Stamp { revision, earliest_time: earliest, latest_time: time, .. } = mark.stamp;
        runs.push(Run { entries: &rest[..count], revision, earliest, time });
        rest = &rest[count..];
    }
    archive::encode(name, &runs)
}

/// Returns the link and the point of the last request in `entries`, or `None` if there is none. A delta ends there,
/// because other entries don't change the revision.
fn last_request(entries: &[Entry], marks: &[Mark]) -> Option<(Link, Point)> {
    let link = entries.iter().rev().find_map(Link::of)?;
    let mark = marks.iter().find(|mark| mark.last.index >= link.index)?;
    Some((link, Point { index: link.index, ..mark.point() }))
}

fn entries_gone_error(why: &str) -> Fault {
    Fault::Refused(format!("entries were gone from the WAL before the store could take them: {why}"))
}

/// Returns the object for the delta `name` with the contents `plain`.
fn encrypt(keys: &BackupKeys, name: &DeltaName, plain: Bytes) -> Result<Bytes, Fault> {
    let encryptor = keys.encryptor(name, name.key)?;
    filter_whole(encryptor, plain).map_err(|error| Fault::io("encrypt a delta", error))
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
        while let Some(after) = self.next_delta_after(cursor) {
            let Some(marks) = self.feed.backlog().delta(after.index, until) else {
                return Err(entries_gone_error("a snapshot has replaced them"));
            };
            let entries = match self.timelines.log.read(after.index.next(), &marks).await {
                Err(Fault::Corrupt(why)) => {
                    self.feed.backlog().record_lost(after.index);
                    return Err(entries_gone_error(&why));
                }
                read => read?,
            };
            let Some((last, end)) = last_request(&entries, &marks) else {
                let idle_until = marks.last().map_or(after.index, |mark| mark.last.index);
                self.feed.backlog().skip_upload(after.index, idle_until);
                break;
            };

            let key = self.upload_key(cursor).await?;
            let name = self.name(cursor, key, after, last, end);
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

    /// Returns the entry after which the timeline's next delta begins, or `None` if there is none to continue from.
    fn next_delta_after(&self, cursor: &Cursor) -> Option<Link> {
        match cursor.tail {
            Some(tail) => Some(tail.link()),
            None => self.first_claim(cursor),
        }
    }

    /// Returns the earliest claimed entry of an empty timeline, if it is still in this member's cache. The first delta
    /// starts after that entry, so two members that begin the timeline at once leave no gap between them.
    fn first_claim(&self, cursor: &Cursor) -> Option<Link> {
        let claim = *cursor.about.claims.iter().min()?;
        let backlog = self.feed.backlog();
        let is_recent = cursor.is_empty()
            && backlog.provenance(claim) == ProvenanceCheck::Known(Provenance::Own)
            && backlog.cached_entries(claim.index, claim.index).is_some();
        if is_recent { Some(claim) } else { None }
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
        // A clock step must be in the archive before any delta that this clock has timestamped since.
        self.record_clocks(cursor).await?;
        self.remote.put(&text, bytes.clone()).await?;
        cursor.add_delta(name);

        // If the bytes differ, `check_tail` reads the delta again, and removes it if it is damaged.
        let stored = self.remote.call("read", &text, name.bytes, self.remote.store().get(&text)).await?;
        if stored == bytes {
            cursor.checked_delta = Some(name);
        }
        self.timelines.check_tail(cursor).await?;
        if ends_plain_chain {
            // Release 0.5 sees no encrypted object. This heartbeat keeps it from taking the last plain one for the end.
            self.timelines.record(cursor, Fact::Heartbeat(name.end)).await?;
        }

        self.timelines.remember(cursor);
        self.update_status(cursor);
        self.state.tail = cursor.tail;
        self.state.last_write_at = self.now();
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
        let Some(announced) = self.state.chain_announced_at else { return Ok(self.announce_chain().await) };
        let Some(head) = head else { return Ok(self.announce_chain().await) };

        let others = if in_doubt { self.handle.view().roster.members().count().saturating_sub(1) } else { 0 };
        if !surveyed {
            return Ok(false);
        }
        let resumes = cursor.tail.is_some();
        let begin_at = self.schedule.begin_at(self.role(), announced, others as u64, resumes);
        if begin_at > self.now() {
            return Ok(false);
        }

        self.upload_key(&cursor).await?;
        if !self.timelines.claim(&mut cursor, head).await? {
            // The other cluster may have backed off too, so retry after a random delay.
            let pause = self.handle.runtime().entropy().next_u64() % self.schedule.lag();
            self.state.chain_announced_at = Some(self.now().after(pause));
            return Ok(false);
        }

        if let Some(cause) = self.describe_gap_before(&cursor) {
            self.report_gap(&cause);
        }
        self.record(&mut cursor).await?;
        self.snapshot(&mut cursor, true).await?;
        self.timelines.adopt(&cursor).await;
        Ok(true)
    }

    /// Proposes the entry that prepares a new chain, and starts the wait for the other members. Returns whether the
    /// proposal has succeeded.
    async fn announce_chain(&mut self) -> bool {
        let is_announced = self.handle.announce().await;
        self.state.chain_announced_at = if is_announced { Some(self.now()) } else { None };
        is_announced
    }

    /// Returns a message that explains why history is missing before a chain that begins now, or `None` if nothing is
    /// missing.
    fn describe_gap_before(&self, cursor: &Cursor) -> Option<String> {
        if let Some(last) = cursor.tail {
            return Some(format!("entries after {} were gone before they could be backed up", last.end));
        }
        let has_left_timeline = self.timelines.own().is_some_and(|own| own != cursor.id);
        if !has_left_timeline {
            return None;
        }
        match cursor.about.parent {
            None => Some("this member's timeline is gone, or has another cluster's history".into()),
            Some(parent) if parent.history == self.timelines.history() => {
                Some("a copy of this cluster's data directories has written to its timeline".into())
            }
            Some(parent) if parent.at.revision < self.handle.state().store().revision() => Some(format!(
                "the changes after {} were not backed up before a new timeline began",
                parent.at
            )),
            Some(_) => None,
        }
    }

    /// Takes a view of the backend, and starts the job that uploads it as a full snapshot. First it uploads a delta
    /// that ends at the snapshot's index, so that the other members learn where the snapshot is and which member takes
    /// it.
    pub(super) async fn snapshot(&mut self, cursor: &mut Cursor, begins_chain: bool) -> Result<(), Fault> {
        // Commit another entry, so that this snapshot sorts after the one it replaces whatever the clock says.
        let head = self.feed.backlog().head();
        let has_newer_entry =
            head.is_some_and(|head| cursor.base().is_none_or(|base| head.index > base.at.index));
        if !has_newer_entry && !self.handle.announce().await {
            return Err(Fault::Refused("a full snapshot needs a quorum".into()));
        }

        let feed = self.feed.clone();
        let inspected = self
            .handle
            .inspect_machine(move |machine| {
                (machine.tables().snapshot(), machine.store().compacted(), feed.backlog().pin_head())
            })
            .await;
        let (view, compacted, head) = inspected.map_err(|refusal| Fault::Refused(refusal.to_string()))?;
        let (link, revision) =
            head.ok_or_else(|| Fault::Refused("the member has just installed a snapshot".into()))?;
        let view = view?;
        let at = Point { index: link.index, revision, time: self.time() };

        if !begins_chain || cursor.is_empty() {
            self.upload_until(cursor, link.index).await?;
        }
        let writer = self.handle.id();
        let key = self.upload_key(cursor).await?;
        let tail_announces_snapshot =
            cursor.tail.is_some_and(|tail| tail.link() == link && tail.writer == writer && tail.key == key);
        if !tail_announces_snapshot {
            let name = self.name(cursor, key, link, link, at);
            let bytes = encrypt(self.remote.keys(), &name, archive::encode(&name, &[]))?;
            self.put(cursor, name, bytes).await?;
        }

        // If a job is still running, a later round finds that the snapshot is missing.
        if !self.state.is_job_running {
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
    pub(super) async fn write_heartbeat_if_due(&mut self, cursor: &mut Cursor) -> Result<(), Fault> {
        let now = self.now();
        let time = self.time();
        let Some(tail) = cursor.tail else { return Ok(()) };
        if cursor.checked_delta != Some(tail) {
            return Ok(());
        }
        if now < self.schedule.heartbeat_after(self.state.last_write_at) || self.feed.age(now) > 0 {
            return Ok(());
        }
        self.state.last_write_at = now;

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
