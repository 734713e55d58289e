//! Reads past revisions and deletions for `ctl undo --archive` from the archive of a continuous backup. It does so by
//! restoring the archive into a temporary directory.

use tonic::Code;

use super::{cluster::Cluster, deletions::Deletions, stored::Stored};
use crate::{
    archive::{Caveat, Link, Ownership, Progress, Target, Timeline, UnixMillis},
    cli::{
        archive::{Opened, ambiguity_failure, failure, find_mixed_history_caveat},
        ctl::client::CallError,
        fail::{Exit, Failure},
        gnu_flags::Flags,
        progress,
        scratch::Scratch,
    },
    error::Fault,
    mvcc::KvRef,
    node::HistoryId,
    state::Rows,
    storage::{Backend as _, OsDisk, RocksBackend},
    sync::{Mutex, lock},
    table::{Batch, Table, Write},
    types::{Index, KeyRange, Revision, SubRevision},
    wire::kontikipb::ArchiveTimelineRequest,
};

const COPY_BYTES: usize = 1 << 20;

/// The result of [`Archived::restore`].
pub enum Restoration {
    /// A backend that contains the revision. It is usable only while the scratch directory exists.
    Restored(Stored, Scratch),
    /// The reason why the archive can't provide the revision.
    Unavailable(String),
}

/// An opened backup archive, and the timeline in it from which `undo` reads past revisions.
pub struct Archived {
    archive: Opened,
    timeline: Timeline,
    /// How messages refer to the archive: `the archive URL`.
    pub name: String,
    /// Whether the timeline is the one to which the connected cluster writes its backup.
    pub is_own: bool,
}

/// Queries a member for the archive timeline to which the cluster writes its backup. The error is a clause for use
/// inside a longer message.
async fn fetch_ownership(cluster: &Cluster) -> Result<Ownership, String> {
    let response = cluster.call(ArchiveTimelineRequest {}).await.map_err(|error| match error {
        CallError::Status(status) if status.code() != Code::Unimplemented => status.message().to_owned(),
        CallError::Status(_) => "the endpoint is etcd, a proxy or an older release of Kontiki".into(),
        CallError::Deadline => "the member has not responded in time".into(),
    })?;
    let link = Link { index: Index(response.index), digest: response.digest };
    Ok(Ownership { timeline: response.timeline.parse()?, history: HistoryId::parse(&response.history), link })
}

impl Archived {
    /// Opens `--archive` and selects `--timeline`. If that is empty, selects the one to which `cluster`
    /// writes, and fails if there is none. Warns if the selected timeline is not known to be the cluster's.
    pub async fn open(flags: &Flags, cluster: &Cluster) -> Result<Self, Failure> {
        let timeline = flags.text("timeline");
        // Query the member first, so that the archive listing includes everything that the member reports.
        let owner = fetch_ownership(cluster).await;
        let archive = Opened::open(flags.text("archive"), flags).await?;
        let catalog = &archive.catalog;
        let name = format!("the archive {}", archive.url);

        let own = owner
            .and_then(|owner| catalog.owned(owner).ok_or_else(|| "it backs up to another archive".into()));
        let chosen = match (&own, timeline) {
            (Ok(own), "") => own,
            (Err(why), "") => {
                let why = format!(
                    "no timeline of {name} is known to be this cluster's ({why}), so each may be from another cluster"
                );
                return Err(ambiguity_failure(&why, &catalog.timelines));
            }
            _ => archive.find_timeline(timeline)?,
        };
        let is_own = own.is_ok_and(|own| own.id == chosen.id);
        if !is_own {
            diag!(
                "Warning: timeline {} of {name} may be from another cluster, or from before a restore: this cluster may \
                 never have had its values.",
                chosen.id
            );
        }
        Ok(Self { timeline: chosen.clone(), is_own, name, archive })
    }

    /// Returns the revision that the store had at `time`, according to the archive. `now` is the cluster's current
    /// revision, used to detect that the backup has not yet caught up with `time`.
    pub async fn revision_at(&self, time: UnixMillis, now: Revision) -> Result<Revision, Failure> {
        let (timeline, target) = self.archive.catalog.trace(&self.timeline, Target::Time(time));
        let mut restore = self.archive.plan(timeline, target, &|_| {}).map_err(failure)?;
        let at = restore.locate(time).await.map_err(failure)?;
        for caveat in restore.caveats().iter().filter(|caveat| **caveat != Caveat::V2Keys) {
            let ends_before_time = matches!(caveat, Caveat::AfterEnd(_, seen) if *seen < time);
            if ends_before_time && self.is_own && at.revision < now {
                let text = format!(
                    "{time} lies between revision {} and revision {now}, which {} does not have yet: try again when \
                     the backup has caught up",
                    at.revision, self.name
                );
                return Err(Failure::new(Exit::Error, text));
            }
            diag!("Warning: {caveat}.");
        }
        // A diverged member may have recorded revisions that differ from the cluster's. Replaying the log gives the
        // right one.
        let scratch = create_scratch()?;
        let (_tables, restored) =
            self.archive.restore(timeline, Target::Index(at.index), &scratch, None).await?;
        Ok(restored.at.revision)
    }

    /// Restores a backend that contains `revision` into a temporary directory.
    pub async fn restore(&self, revision: Revision) -> Result<Restoration, Failure> {
        let (source, target) = self.archive.catalog.trace(&self.timeline, Target::Revision(revision));
        let planned = self.archive.plan(source, target, &|_| {});
        let lacking = planned.err().map(|fault| fault.to_string());
        // If the revision precedes the first snapshot or is in a gap, the key history in the next snapshot may still
        // include it.
        let next =
            self.timeline.snapshots.iter().map(|snapshot| snapshot.at.revision).find(|at| *at > revision);
        let (source, target) = match (&lacking, next) {
            (None, _) => (source, target),
            (Some(_), Some(next)) => (&self.timeline, Target::Revision(next)),
            (Some(why), None) => return Ok(Restoration::Unavailable(why.clone())),
        };
        let scratch = create_scratch()?;
        let (tables, restored) = self.archive.restore(source, target, &scratch, None).await?;
        if let Some(mixture) = find_mixed_history_caveat(&restored.caveats) {
            return Ok(Restoration::Unavailable(mixture.to_string()));
        }
        let stored = Stored::new(tables, self.name.clone())?;
        Ok(match lacking {
            Some(why) if !stored.revisions.contains(&revision) => Restoration::Unavailable(why),
            Some(_) | None => Restoration::Restored(stored, scratch),
        })
    }

    /// Returns the last revision that can be restored from the timeline. Fails if the timeline has no snapshot yet.
    pub fn end(&self) -> Result<Revision, Failure> {
        let end = self.timeline.chains().last().map(|chain| chain.to.revision);
        end.ok_or_else(|| {
            let text = format!("timeline {} of {} has no snapshot yet", self.timeline.id, self.name);
            Failure::new(Exit::Error, text)
        })
    }

    /// Searches the archive for deletions of keys in `range`, from revision `since` on. It replays the archived log and
    /// inspects the backend writes, because later compactions remove the tombstones from the restored backend.
    pub async fn deletions(&self, range: &KeyRange, since: Revision) -> Result<Deletions, Failure> {
        let mut found: Option<Deletions> = None;
        for chain in self.timeline.chains().into_iter().filter(|chain| chain.to.revision >= since) {
            if let Some(gap) = chain.gap {
                diag!(
                    "Warning: {} lacks the entries {} to {}, and any deletions in them.",
                    self.name,
                    gap.first,
                    gap.last
                );
            }
            // A restore starts from the newest snapshot listed, so drop those that would skip revisions to search.
            let mut timeline = self.timeline.clone();
            timeline
                .snapshots
                .retain(|snapshot| snapshot.at.index <= chain.from.index || snapshot.at.revision < since);
            let scratch = create_scratch()?;
            let search = Search { range, since, name: &self.name, before: found.take() };
            let deletions =
                search.run(&self.archive, &timeline, chain.to.revision, &scratch).await.map_err(failure)?;
            found = Some(deletions);
        }
        Ok(found.unwrap_or_else(|| Deletions::new(since..=since)))
    }
}

fn create_scratch() -> Result<Scratch, Failure> {
    Scratch::within(&std::env::temp_dir()).map_err(|failure| {
        let text = failure
            .text
            .as_ref()
            .map(|why| format!("{why}: set TMPDIR to a directory with room for the store"));
        Failure { text, ..failure }
    })
}

/// A search for deletions in one chain of the archive, which is a snapshot and the log entries that follow it without a
/// gap.
struct Search<'a> {
    range: &'a KeyRange,
    since: Revision,
    name: &'a str,
    /// The deletions found in the earlier chains of the archive, or `None` if this chain is the first to be searched.
    before: Option<Deletions>,
}

impl Search<'_> {
    async fn run(
        self,
        archive: &Opened,
        timeline: &Timeline,
        end: Revision,
        scratch: &Scratch,
    ) -> Result<Deletions, Fault> {
        let meter = progress::meter();
        let _step = meter.step("searching the archive", 0);
        let report = |progress: Progress| meter.set(progress.done, progress.total);
        let mut restore = archive.plan(timeline, Target::Revision(end), &report)?;
        let snapshot = restore.fetch(&OsDisk, &scratch.path().join("fetched")).await?;
        let tables = RocksBackend::open(&scratch.path().join("tables"), &Default::default())?;
        for batch in Rows::new(&snapshot, COPY_BYTES) {
            tables.write(batch?)?;
        }

        let snapshot = Stored::new(snapshot, self.name.into())?;
        let (start, next, mut deletions) = match self.before {
            Some(before) => (*before.searched.start(), before.searched.end().next(), before),
            None => {
                let start = self.since.max(*snapshot.revisions.start());
                (start, start, Deletions::new(start..=end))
            }
        };
        deletions.searched = start..=end;
        snapshot.find_deletions(self.range, next, &mut deletions)?;

        let deletions = Mutex::new(deletions);
        let write = |tables: &RocksBackend, batch: Batch| {
            let mut deletions = lock(&deletions);
            for (revision, key) in batch.writes.iter().filter_map(deleted_key) {
                if revision >= next && self.range.contains(key) {
                    deletions.add(revision, key);
                }
            }
            tables.write(batch)
        };
        restore.replay(tables, write).await?;
        Ok(deletions.into_inner())
    }
}

/// Returns the revision and the deleted key if the backend write `write` stores an MVCC tombstone.
fn deleted_key(write: &Write) -> Option<(Revision, &[u8])> {
    let Write::Put(Table::Rev, row, bytes) = write else { return None };
    let (at, is_tombstone) = SubRevision::from_key(row)?;
    if !is_tombstone {
        return None;
    }
    let kv = KvRef::decode(bytes).ok()?;
    Some((at.main, kv.key))
}
