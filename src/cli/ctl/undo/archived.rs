//! Reads the past from the archive of a continuous backup, by restoring it into a temporary directory.

use super::{deletions::Deletions, stored::Stored};
use crate::{
    archive::{Progress, Restore, Target, Timeline},
    cli::{
        archive::{Opened, Scratch, failure, progress_bar},
        fail::{Exit, Failure},
    },
    error::Fault,
    mvcc::KvRef,
    state::Rows,
    storage::{Backend as _, OsDisk, RocksBackend},
    sync::{Mutex, lock},
    table::{Batch, Table, Write},
    types::{ClusterId, KeyRange, Revision, SubRevision},
};

const COPY_BYTES: usize = 1 << 20;

/// One timeline of an archive.
pub struct Archived {
    archive: Opened,
    timeline: Timeline,
    /// What messages call it.
    pub name: String,
    /// Whether it was chosen as the one that the cluster writes.
    pub is_own: bool,
}

impl Archived {
    /// Without the name of a timeline, takes the cluster's newest, or else the archive's.
    pub async fn open(url: &str, timeline: &str, cluster: ClusterId) -> Result<Self, Failure> {
        let archive = Opened::open(url).await?;
        let all = &archive.catalog.timelines;
        let own = all.iter().rfind(|one| timeline.is_empty() && one.id.cluster == cluster);
        let chosen = match own {
            Some(own) => own,
            None if timeline.is_empty() => archive.usual(Target::End),
            None => archive.named(timeline)?,
        };
        if timeline.is_empty() && all.len() > 1 {
            tell!("Using timeline {}; {}. --timeline chooses another.", chosen.id, archive.names());
        }
        let name = format!("the archive {}", archive.url);
        if chosen.id.cluster != cluster {
            tell!(
                "Warning: timeline {} of {name} is from another cluster, or from before a restore: this is cluster \
                 {cluster}.",
                chosen.id
            );
        }
        Ok(Self { timeline: chosen.clone(), is_own: own.is_some(), name, archive })
    }

    /// Restores tables that have the revision. They last as long as the directory. The inner error says why the
    /// timeline has no such moment.
    pub async fn restore(&self, revision: Revision) -> Result<Result<(Stored, Scratch), String>, Failure> {
        let planned = Restore::new(&*self.archive.store, &self.timeline, Target::Revision(revision), &|_| {});
        let lacking = planned.err().map(|fault| fault.to_string());
        // Before the first snapshot and in a gap, the history in the next snapshot may reach back far enough.
        let next =
            self.timeline.snapshots.iter().map(|snapshot| snapshot.at.revision).find(|at| *at > revision);
        let target = match (&lacking, next) {
            (None, _) => revision,
            (Some(_), Some(next)) => next,
            (Some(why), None) => return Ok(Err(why.clone())),
        };
        let scratch = scratch()?;
        let (tables, _) = self.archive.restore(&self.timeline, Target::Revision(target), &scratch).await?;
        let stored = Stored::new(tables, self.name.clone())?;
        Ok(match lacking {
            Some(why) if !stored.revisions.contains(&revision) => Err(why),
            Some(_) | None => Ok((stored, scratch)),
        })
    }

    /// The last revision that can be restored.
    pub fn end(&self) -> Result<Revision, Failure> {
        let end = self.timeline.chains().last().map(|chain| chain.to.revision);
        let text = || format!("timeline {} of {} has no snapshot yet", self.timeline.id, self.name);
        end.ok_or_else(|| Failure::new(Exit::Error, text()))
    }

    /// The deletions from `since` on. Later compactions remove them from the tables, so they are taken from the writes
    /// of a restore.
    pub async fn deletions(&self, range: &KeyRange, since: Revision) -> Result<Deletions, Failure> {
        let mut found: Option<Deletions> = None;
        for chain in self.timeline.chains().into_iter().filter(|chain| chain.to.revision >= since) {
            if let Some(gap) = chain.gap {
                tell!(
                    "Warning: {} lacks the entries {} to {}, and any deletions in them.",
                    self.name,
                    gap.first,
                    gap.last
                );
            }
            // A restore begins with the newest snapshot that it knows.
            let mut timeline = self.timeline.clone();
            timeline
                .snapshots
                .retain(|snapshot| snapshot.at.index <= chain.from.index || snapshot.at.revision < since);
            let scratch = scratch()?;
            let search = Search { range, since, name: &self.name, before: found.take() };
            found = Some(
                search.run(&self.archive, &timeline, chain.to.revision, &scratch).await.map_err(failure)?,
            );
        }
        Ok(found.unwrap_or_else(|| Deletions::new(since..=since)))
    }
}

fn scratch() -> Result<Scratch, Failure> {
    Scratch::within(&std::env::temp_dir()).map_err(|failure| {
        let text = failure
            .text
            .as_ref()
            .map(|why| format!("{why}: set TMPDIR to a directory with room for the store"));
        Failure { text, ..failure }
    })
}

/// The search of one chain of deltas.
struct Search<'a> {
    range: &'a KeyRange,
    since: Revision,
    name: &'a str,
    /// What the earlier chains had.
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
        let bar = progress_bar();
        let report = |progress: Progress| {
            bar.set_length(progress.total);
            bar.set_position(progress.done);
        };
        let mut restore = Restore::new(&*archive.store, timeline, Target::Revision(end), &report)?;
        let snapshot = restore.fetch(&OsDisk, &scratch.path().join("fetched")).await?;
        let tables = RocksBackend::open(&scratch.path().join("tables"), &Default::default())?;
        Rows::new(&snapshot, COPY_BYTES).try_for_each(|batch| tables.write(batch?))?;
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
            for (revision, key) in batch.writes.iter().filter_map(deleted) {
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

/// The revision and the key of a write that deletes a key.
fn deleted(write: &Write) -> Option<(Revision, &[u8])> {
    let Write::Put(Table::Rev, row, bytes) = write else { return None };
    let (at, _) = SubRevision::from_key(row).filter(|(_, tombstone)| *tombstone)?;
    Some((at.main, KvRef::decode(bytes).ok()?.key))
}
