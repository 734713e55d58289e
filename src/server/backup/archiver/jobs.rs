//! The archiver's long-running jobs: uploading full snapshots, enforcing the retention, and rechecking archived
//! objects. They run one at a time, while the archiver continues to upload deltas.

use std::{io, sync::Arc};

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{cursor::NUMBER_SLACK, remote::Remote, retention::Expiry};
use crate::{
    archive::{
        CHUNK_BYTES, Fact, Filter, Listed, Object, Overlap, PAGE_MAX, SnapshotCheck, SnapshotName, Timeline,
        Upload,
    },
    error::Fault,
    interchange::{BackupStream, Plan},
    runtime::Runtime,
    server::integrity::CheckedMember,
    storage::Sha256,
    table::OneMoment,
    types::{Index, Revision},
};

/// The maximum number of objects that retention deletes concurrently.
const DELETES_MAX: usize = 16;

/// The number of bytes that a store is assumed to have in flight for one upload. It sizes the timeout for writing a
/// chunk or finishing the upload, either of which may wait for all those bytes.
const IN_FLIGHT_BYTES: u64 = 8 * CHUNK_BYTES;

/// A long-running job of the archiver, which runs concurrently with the uploads of deltas.
pub(super) enum Job<V> {
    /// Uploads a full snapshot under the given name, and reads it back. The other fields are the view of the backend to
    /// upload, and the revision up to which that view is compacted.
    Snapshot(SnapshotName, V, Revision),
    /// Reads back and verifies a snapshot that its writer left unverified.
    Verify(SnapshotName),
    Expire(Expiry),
    Recheck(Recheck),
}

/// The parameters of a job that checks that deltas lead from the snapshot `base` to the index `until`, and that no
/// other cluster has written any of them.
#[derive(Clone, Copy)]
pub(super) struct Recheck {
    pub base: SnapshotName,
    pub until: Index,
    /// Whether the recheck reads and checks the contents of the snapshot and its deltas, instead of only listing them.
    pub reads: bool,
    /// Whether the recheck searches the whole timeline for another cluster's deltas, instead of only the newest chain.
    /// Even an old delta of another cluster makes a restore fail.
    pub searches_all: bool,
}

/// The result of a finished archiver job.
pub(super) enum JobResult {
    Snapshot(Result<(), Fault>),
    Expiry(Result<(), Fault>),
    /// The snapshot at which the rechecked chain begins, and the result. The error is [`Fault::Corrupt`] if the chain
    /// is broken.
    Recheck(SnapshotName, Result<Histories, Fault>),
}

/// Whether a recheck found that the deltas of a timeline were written by one cluster or by two.
pub(super) enum Histories {
    One,
    Two,
}

/// Produces the object of a full snapshot, chunk by chunk: the backup and its SHA-256, passed through the encryptor.
struct SnapshotEncoder<V> {
    stream: BackupStream<V>,
    hash: Sha256,
    encryptor: Box<dyn Filter>,
}

impl<V: OneMoment> SnapshotEncoder<V> {
    /// Reads up to `bytes_max` of the backup. Returns the next chunk of the object, and the encoder unless that chunk
    /// is the last. The encoder is passed by value, because each step runs on the worker thread.
    fn next_chunk(mut self, bytes_max: usize) -> Result<(Bytes, Option<Self>), Fault> {
        let Some(plain) = self.stream.next_chunk(bytes_max)? else {
            self.encryptor.push(Bytes::from(self.hash.finalize()));
            self.encryptor.end();
            let chunk = self.encryptor.pull_all().map_err(cannot_encrypt)?;
            return Ok((chunk, None));
        };
        self.hash.update(&plain);
        self.encryptor.push(plain);
        let chunk = self.encryptor.pull_all().map_err(cannot_encrypt)?;
        Ok((chunk, Some(self)))
    }
}

fn cannot_encrypt(error: io::Error) -> Fault {
    Fault::io("encrypt a snapshot", error)
}

/// Runs the archiver's long jobs: full snapshots, retention and rechecks.
pub(super) struct Jobs<R: Runtime> {
    pub member: CheckedMember<R>,
    pub remote: Remote<R::Clock>,
    /// The maximum number of bytes of a snapshot that are read from the backend and uploaded in one step.
    pub chunk_bytes_max: usize,
}

impl<R: Runtime> Jobs<R> {
    pub async fn run<V: OneMoment + 'static>(&self, job: Job<V>) -> JobResult {
        match job {
            Job::Snapshot(name, view, compacted) => {
                JobResult::Snapshot(self.snapshot(name, view, compacted).await)
            }
            Job::Verify(name) => JobResult::Snapshot(self.verify(name).await),
            Job::Expire(expiry) => JobResult::Expiry(self.expire(expiry).await),
            Job::Recheck(recheck) => JobResult::Recheck(recheck.base, self.recheck(recheck).await),
        }
    }

    /// Checks that a chain of deltas in the archive is intact and was written by one cluster. It removes nothing,
    /// because a damaged object may be the only copy of some data.
    async fn recheck(
        &self,
        Recheck { base, until, reads, searches_all }: Recheck,
    ) -> Result<Histories, Fault> {
        let first = if searches_all { 0 } else { base.number.saturating_sub(NUMBER_SLACK) };
        let mut chain = Timeline::new(base.timeline);
        chain.deltas = self.remote.list_deltas(base.timeline, first).await?;
        if reads || searches_all {
            // The timeline moves to the worker thread, and comes back with the results.
            let (conflict, overlaps, returned) = self
                .remote
                .blocking(move || (chain.conflict(), Overlap::among(&chain.deltas, None), chain))
                .await?;
            chain = returned;
            if conflict.is_some() || self.remote.find_fork(overlaps, &mut Vec::new()).await.is_some() {
                return Ok(Histories::Two);
            }
        }

        if reads
            && self.remote.keys().can_read(base.key)
            && let Err(why) = self.read_again_if_damaged(base).await?
        {
            return Err(Fault::corrupt(format!("{base} is damaged ({why})")));
        }

        chain.deltas.retain(|name| name.end.index <= until);
        let mut reached = base.link();
        let mut path = chain.path(base.link()).into_iter();
        while let Some(name) = path.next() {
            let is_trusted = !reads || !self.remote.keys().can_read(name.key);
            let is_sound = is_trusted
                || self.remote.read_delta(name).await?.is_ok_and(|delta| !delta.contradicts(reached));
            if is_sound {
                reached = name.link();
            } else {
                tracing::warn!(delta = %name, "an object of the backup is damaged");
                // Another member's deltas may cover the same entries.
                chain.deltas.retain(|other| *other != name);
                path = chain.path(reached).into_iter();
            }
        }
        if reached.index < until {
            return Err(Fault::corrupt(format!(
                "no sound delta of {} follows entry {}",
                base.timeline, reached.index
            )));
        }
        Ok(Histories::One)
    }

    /// Uploads `view` as a full snapshot and verifies it, once a consistency check has confirmed the member's contents.
    /// If the check does not cover the view, nothing is uploaded, and the archiver's next round finds the snapshot
    /// still due.
    async fn snapshot<V: OneMoment + 'static>(
        &self,
        name: SnapshotName,
        view: V,
        compacted: Revision,
    ) -> Result<(), Fault> {
        if !self.member.confirm_contents(name.at.index, compacted).await? {
            return Ok(());
        }
        let bytes = self.upload(name, view).await?;
        self.verify(SnapshotName { bytes, ..name }).await
    }

    /// Streams `view` to the store as the snapshot `name`, and returns the size of the object in bytes.
    async fn upload<V: OneMoment + 'static>(&self, name: SnapshotName, view: V) -> Result<u64, Fault> {
        let encryptor = self.remote.keys().encryptor(&name, name.key)?;
        let remote = &self.remote;
        let name = name.to_string();
        let mut upload = remote.call("write", &name, 0, remote.store().upload(&name)).await?;
        match self.stream(&name, view, encryptor, &mut *upload).await {
            Ok(bytes) => {
                remote.call("write", &name, IN_FLIGHT_BYTES, upload.finish()).await?;
                Ok(bytes)
            }
            Err(fault) => {
                // An error is ignored, because the remains of an unfinished upload are not visible.
                let _ = remote.call("abort", &name, 0, upload.abort()).await;
                Err(fault)
            }
        }
    }

    async fn stream<V: OneMoment + 'static>(
        &self,
        name: &str,
        view: V,
        encryptor: Box<dyn Filter>,
        upload: &mut dyn Upload,
    ) -> Result<u64, Fault> {
        let remote = &self.remote;
        let bytes_max = self.chunk_bytes_max;
        let plan = remote.blocking(move || Plan::new(view)).await??;
        let mut next = Some(SnapshotEncoder {
            stream: BackupStream::new(Arc::new(plan)),
            hash: Sha256::new(),
            encryptor,
        });
        let mut bytes = 0;
        while let Some(encoder) = next {
            let (chunk, rest) = remote.blocking(move || encoder.next_chunk(bytes_max)).await??;
            let length = chunk.len() as u64;
            remote.call("write", name, IN_FLIGHT_BYTES, upload.write(chunk)).await?;
            remote.feed.uploaded_bytes.add(length);
            next = rest;
            bytes += length;
        }
        Ok(bytes)
    }

    async fn verify(&self, name: SnapshotName) -> Result<(), Fault> {
        self.check_or_remove(name).await?;
        self.remote.put(&name.verified_marker(), Bytes::new()).await?;
        tracing::info!(snapshot = %name, revision = %name.at.revision, bytes = name.bytes, "backed up a full snapshot");
        Ok(())
    }

    /// Reads a snapshot back and checks its SHA-256. If it is damaged, removes it from the store and returns an error.
    async fn check_or_remove(&self, name: SnapshotName) -> Result<(), Fault> {
        let Err(why) = self.read_again_if_damaged(name).await? else { return Ok(()) };
        self.remove(name).await?;
        Err(Fault::corrupt(format!("{name} was damaged in the store ({why}), and is removed")))
    }

    /// Reads a snapshot and checks its SHA-256; the inner error describes the damage. After a mismatch it reads again,
    /// to distinguish damage in the store from damage in transit.
    async fn read_again_if_damaged(&self, name: SnapshotName) -> Result<Result<(), &'static str>, Fault> {
        if self.check_once(name).await?.is_ok() { Ok(Ok(())) } else { self.check_once(name).await }
    }

    async fn check_once(&self, snapshot: SnapshotName) -> Result<Result<(), &'static str>, Fault> {
        let remote = &self.remote;
        let name = snapshot.to_string();
        // Use the size that the store reports, which may differ from the size that was written.
        let listing = remote.list_all(&snapshot.timeline.snapshots_dir()).await?;
        let Some(listed) = listing.iter().find(|listed| listed.name == name) else {
            return Err(Fault::corrupt(format!("{name} is missing from the store")));
        };
        let bytes = listed.bytes;

        let mut check = SnapshotCheck::new(remote.keys().decryptor(&snapshot, snapshot.key)?);
        for start in (0..bytes).step_by(CHUNK_BYTES as usize) {
            let range = start..bytes.min(start + CHUNK_BYTES);
            let chunk =
                remote.call("read", &name, CHUNK_BYTES, remote.store().get_range(&name, range)).await?;
            check = remote.blocking(move || check.push(chunk, &mut |_| Ok(())).map(|()| check)).await??;
        }
        check.finish(&mut |_| Ok(()))
    }

    async fn remove(&self, name: SnapshotName) -> Result<(), Fault> {
        // The marker goes first, because a marker without its snapshot counts as a lost snapshot.
        self.remote.delete(name.verified_marker()).await?;
        self.remote.delete(name.to_string()).await
    }

    /// Removes the expired snapshots, and then the deltas and clock records before the snapshot `retained`. In this
    /// order, every remaining snapshot still has its deltas if the job is interrupted.
    async fn expire(&self, Expiry { retained, older }: Expiry) -> Result<(), Fault> {
        // Without its key, the marker of its writer has to vouch for the snapshot.
        if !older.is_empty() && self.remote.keys().can_read(retained.key) {
            self.check_or_remove(retained).await?;
        }
        for name in &older {
            self.remove(*name).await?;
        }
        let deltas = self.remove_deltas_before(retained).await?;

        let about = self.remote.about(retained.timeline).await?;
        let (steps, skews) = about.clocks.expired(retained.at.index);
        for fact in skews.into_iter().map(Fact::Skew).chain(steps.into_iter().map(Fact::Step)) {
            self.remote.delete(fact.name_in(retained.timeline)).await?;
        }

        if deltas + older.len() > 0 {
            let snapshots = older.len();
            let restorable_from = retained.at.to_string();
            tracing::info!(
                snapshots,
                deltas,
                restorable_from,
                "removed what is older than the backup's retention"
            );
        }
        Ok(())
    }

    /// Removes the deltas that end before `snapshot`, a page at a time. Returns their number.
    async fn remove_deltas_before(&self, snapshot: SnapshotName) -> Result<usize, Fault> {
        let dir = snapshot.timeline.deltas_dir();
        let mut after = String::new();
        let mut removed = 0;
        loop {
            let mut expired = Vec::new();
            let collect_expired = |listed: Listed| {
                let Some(Object::Delta(name)) = Object::parse(&listed.name, 0) else { return true };
                if name.end.index < snapshot.at.index {
                    expired.push(listed.name);
                }
                name.number <= snapshot.number && expired.len() < PAGE_MAX
            };
            self.remote.list(&dir, after, collect_expired).await?;

            for names in expired.chunks(DELETES_MAX) {
                let deletes: Vec<_> = names.iter().map(|name| self.remote.delete(name.clone())).collect();
                try_join_all(deletes).await?;
            }
            removed += expired.len();
            let Some(last) = expired.pop() else { return Ok(removed) };
            after = last;
        }
    }
}
