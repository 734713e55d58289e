//! The archiver's long work, beside which deltas go on: full snapshots, retention, and rechecks.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::try_join_all;

use super::{cursor::NUMBER_SLACK, remote::Remote, retention::Expiry};
use crate::{
    archive::{
        Fact, Listed, Object, Overlap, PAGE_MAX, PIECE_BYTES, SnapshotCheck, SnapshotName, Timeline, Upload,
    },
    error::Fault,
    interchange::{Plan, Sweep},
    runtime::Runtime,
    server::integrity::CheckedMember,
    storage::Sha256,
    table::OneMoment,
    types::{Index, Revision},
};

/// How many objects are removed at once.
const DELETES_MAX: usize = 16;

/// A write may wait for all that a store has in flight, and so may the end of an upload.
const IN_FLIGHT_BYTES: u64 = 8 * PIECE_BYTES;

/// One piece of long work.
pub(super) enum Job<V> {
    /// Upload this view of the backend, which is compacted up to this revision, and read it back.
    Snapshot(SnapshotName, V, Revision),
    /// Read back a snapshot whose writer did not.
    Verify(SnapshotName),
    Expire(Expiry),
    Recheck(Recheck),
}

/// Checks that deltas lead from a snapshot to an index, and that no other cluster has written any.
#[derive(Clone, Copy)]
pub(super) struct Recheck {
    pub base: SnapshotName,
    pub until: Index,
    /// Whether the chain's objects are read, and not only listed.
    pub reads: bool,
    /// Whether another cluster's deltas are sought in the whole timeline. A restore refuses for an old one, too.
    pub searches_all: bool,
}

/// How a job has ended.
pub(super) enum Done {
    Snapshot(Result<(), Fault>),
    Expiry(Result<(), Fault>),
    /// [`Fault::Corrupt`] if the chain is broken.
    Recheck(SnapshotName, Result<Histories, Fault>),
}

/// How many clusters have written the deltas that a recheck has seen.
pub(super) enum Histories {
    One,
    Two,
}

/// Does the jobs.
pub(super) struct Jobs<R: Runtime> {
    pub member: CheckedMember<R>,
    pub remote: Remote<R::Clock>,
    /// How much of the backend is read at a time.
    pub piece_bytes_max: usize,
}

impl<R: Runtime> Jobs<R> {
    pub async fn run<V: OneMoment + 'static>(&self, job: Job<V>) -> Done {
        match job {
            Job::Snapshot(name, view, compacted) => {
                Done::Snapshot(self.snapshot(name, view, compacted).await)
            }
            Job::Verify(name) => Done::Snapshot(self.verify(name).await),
            Job::Expire(expiry) => Done::Expiry(self.expire(expiry).await),
            Job::Recheck(recheck) => Done::Recheck(recheck.base, self.recheck(recheck).await),
        }
    }

    /// It removes nothing: a damaged object may be the only copy of something.
    async fn recheck(
        &self,
        Recheck { base, until, reads, searches_all }: Recheck,
    ) -> Result<Histories, Fault> {
        let first = if searches_all { 0 } else { base.number.saturating_sub(NUMBER_SLACK) };
        let mut chain = Timeline::new(base.timeline);
        chain.deltas = self.remote.list_deltas(base.timeline, first).await?;
        if reads || searches_all {
            let compare = move || (chain.conflict(), Overlap::among(&chain.deltas, None), chain);
            let (conflict, overlaps);
            (conflict, overlaps, chain) = self.remote.blocking(compare).await?;
            if conflict.is_some() || self.remote.find_fork(overlaps, &mut Vec::new()).await.is_some() {
                return Ok(Histories::Two);
            }
        }
        if reads {
            self.read_again_if_damaged(base)
                .await?
                .map_err(|why| Fault::corrupt(format!("{base} is damaged ({why})")))?;
        }
        chain.deltas.retain(|name| name.end.index <= until);
        let (mut reached, mut path) = (base.link(), chain.path(base.link()).into_iter());
        while let Some(name) = path.next() {
            if !reads || self.remote.read_delta(name).await?.is_ok_and(|delta| !delta.contradicts(reached)) {
                reached = name.link();
            } else {
                tracing::warn!(delta = %name, "an object of the backup is damaged");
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

    /// A view that the check does not cover is dropped. The next round finds that the snapshot is still due.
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

    /// Returns the object's length.
    async fn upload<V: OneMoment + 'static>(&self, name: SnapshotName, view: V) -> Result<u64, Fault> {
        let (remote, name) = (&self.remote, name.to_string());
        let mut upload = remote.call("write", &name, 0, remote.store().upload(&name)).await?;
        match self.stream(&name, view, &mut *upload).await {
            Ok(bytes) => remote.call("write", &name, IN_FLIGHT_BYTES, upload.finish()).await.map(|()| bytes),
            Err(fault) => {
                // What an upload leaves behind is not visible.
                let _ = remote.call("abort", &name, 0, upload.abort()).await;
                Err(fault)
            }
        }
    }

    async fn stream<V: OneMoment + 'static>(
        &self,
        name: &str,
        view: V,
        upload: &mut dyn Upload,
    ) -> Result<u64, Fault> {
        let (remote, bytes_max) = (&self.remote, self.piece_bytes_max);
        let plan = remote.blocking(move || Plan::new(view)).await??;
        let (mut reading, mut bytes) = (Some((Sweep::new(Arc::new(plan)), Sha256::new())), 0);
        while let Some((mut sweep, mut hash)) = reading {
            let step = move || {
                let Some(piece) = sweep.next_piece(bytes_max)? else {
                    return Ok((None, Bytes::from(hash.finalize())));
                };
                hash.update(&piece);
                Ok::<_, Fault>((Some((sweep, hash)), piece))
            };
            let (rest, piece) = remote.blocking(step).await??;
            let length = piece.len() as u64;
            remote.call("write", name, IN_FLIGHT_BYTES, upload.write(piece)).await?;
            remote.feed.uploaded_bytes.add(length);
            (reading, bytes) = (rest, bytes + length);
        }
        Ok(bytes)
    }

    async fn verify(&self, name: SnapshotName) -> Result<(), Fault> {
        self.check(name).await?;
        self.remote.put(&name.verified_marker(), Bytes::new()).await?;
        tracing::info!(snapshot = %name, revision = %name.at.revision, bytes = name.bytes, "backed up a full snapshot");
        Ok(())
    }

    /// Reads a snapshot, and removes it if it is damaged.
    async fn check(&self, name: SnapshotName) -> Result<(), Fault> {
        let Err(why) = self.read_again_if_damaged(name).await? else { return Ok(()) };
        self.remove(name).await?;
        Err(Fault::corrupt(format!("{name} was damaged in the store ({why}), and is removed")))
    }

    /// A second read tells damage in the store from damage on the way.
    async fn read_again_if_damaged(&self, name: SnapshotName) -> Result<Result<(), &'static str>, Fault> {
        if self.read(name).await?.is_ok() { Ok(Ok(())) } else { self.read(name).await }
    }

    async fn read(&self, snapshot: SnapshotName) -> Result<Result<(), &'static str>, Fault> {
        let (remote, name) = (&self.remote, snapshot.to_string());
        // Its length in the store counts, which may not be the one that was written.
        let listed = remote.list_all(&snapshot.timeline.snapshots_dir()).await?;
        let bytes = listed.iter().find(|listed| listed.name == name).map(|listed| listed.bytes);
        let bytes = bytes.ok_or_else(|| Fault::corrupt(format!("{name} is missing from the store")))?;
        let mut check = SnapshotCheck::new(bytes);
        for start in (0..bytes).step_by(PIECE_BYTES as usize) {
            let range = start..bytes.min(start + PIECE_BYTES);
            let piece =
                remote.call("read", &name, PIECE_BYTES, remote.store().get_range(&name, range)).await?;
            let step = move || {
                check.push(&piece);
                check
            };
            check = remote.blocking(step).await?;
        }
        Ok(check.finish())
    }

    async fn remove(&self, name: SnapshotName) -> Result<(), Fault> {
        self.remote.delete(name.verified_marker()).await?;
        self.remote.delete(name.to_string()).await
    }

    /// The snapshots go first: wherever this is interrupted, each one that is left has its deltas.
    async fn expire(&self, Expiry { kept, older }: Expiry) -> Result<(), Fault> {
        if !older.is_empty() {
            self.check(kept).await?;
        }
        for name in &older {
            self.remove(*name).await?;
        }
        let (dir, mut after, mut deltas) = (kept.timeline.deltas_dir(), String::new(), 0);
        loop {
            let mut expired = Vec::new();
            let take = |listed: Listed| {
                let Some(Object::Delta(name)) = Object::parse(&listed.name, 0) else { return true };
                expired.extend((name.end.index < kept.at.index).then_some(listed.name));
                name.number <= kept.number && expired.len() < PAGE_MAX
            };
            self.remote.list(&dir, after, take).await?;
            for names in expired.chunks(DELETES_MAX) {
                let deletes: Vec<_> = names.iter().map(|name| self.remote.delete(name.clone())).collect();
                try_join_all(deletes).await?;
            }
            deltas += expired.len();
            let Some(last) = expired.pop() else { break };
            after = last;
        }
        let (steps, skews) = self.remote.about(kept.timeline).await?.clocks.expired(kept.at.index);
        for fact in skews.into_iter().map(Fact::Skew).chain(steps.into_iter().map(Fact::Step)) {
            self.remote.delete(fact.name_in(kept.timeline)).await?;
        }
        if deltas + older.len() > 0 {
            let (snapshots, restorable_from) = (older.len(), kept.at.to_string());
            tracing::info!(
                snapshots,
                deltas,
                restorable_from,
                "removed what is older than the backup's retention"
            );
        }
        Ok(())
    }
}
