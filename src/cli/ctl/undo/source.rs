//! Chooses where `ctl undo` reads the keys of the past revision: the cluster's own key history, a snapshot file, or a
//! backup archive. The planner reads all three page by page through [`Source`].

use super::{
    archived::{Archived, Restoration},
    cluster::{Cluster, Pages, read_failure},
    plan::Page,
    stored::{Stored, StoredPages},
};
use crate::{
    cli::{
        backup_key,
        fail::{Exit, Failure},
        gnu_flags::Flags,
        scratch::Scratch,
        words,
    },
    error::{Fault, Refusal},
    go,
    interchange::{self, Checksum, bbolt::Database},
    storage::{Disk as _, OpenMode, OsDisk},
    types::{KeyRange, NodeId, Revision},
    wire::etcdserverpb as pb,
};

/// The advice in messages about a revision that the cluster has compacted.
pub const USE_A_BACKUP: &str =
    "name a backup that has it, with --snapshot FILE or --archive URL (the cluster's --backup-url)";

/// The backup that the operator named with `--snapshot` or `--archive`.
pub enum Backup {
    Snapshot(Stored),
    Archive(Box<Archived>),
}

impl Backup {
    /// Opens the backup named by `--snapshot` or `--archive`, or returns `None` if neither flag is given. Warns if the
    /// backup seems to be from another cluster.
    pub async fn open(flags: &Flags, cluster: &Cluster) -> Result<Option<Self>, Failure> {
        if flags.is_given("archive") {
            let archived = Archived::open(flags, cluster).await?;
            return Ok(Some(Self::Archive(Box::new(archived))));
        }
        if !flags.is_given("snapshot") {
            return Ok(None);
        }
        let stored = open_snapshot(flags)?;
        let members = stored.members()?;
        if let Ok(list) = cluster.call(pb::MemberListRequest { linearizable: false }).await
            && !members.is_empty()
            && !list.members.iter().any(|member| members.contains(&NodeId(member.id)))
        {
            diag!(
                "Warning: {} has none of this cluster's members. It is from another cluster, or from before a restore.",
                stored.name
            );
        }
        Ok(Some(Self::Snapshot(stored)))
    }
}

fn open_snapshot(flags: &Flags) -> Result<Stored, Failure> {
    let path = flags.text("snapshot");
    let name = format!("the snapshot {}", go::quote(&words::bytes(path)));
    let path = words::path(path);
    if path.is_dir() {
        return Err(Fault::Refused(format!(
            "{name} is a directory: name a file, or use --archive for an archive"
        ))
        .into());
    }
    let file =
        OsDisk.open(&path, OpenMode::Read).map_err(|error| Fault::io(format!("open {name}"), error))?;
    let file = backup_key::decrypt_if_encrypted(file, &name, flags)?;
    let checksum = interchange::checksum(&file, &name)?;
    if let Checksum::Wrong { .. } = checksum {
        return Err(Fault::corrupt(format!(
            "{name} does not match its checksum: it is damaged, use another one"
        ))
        .into());
    }
    let database = Database::open_with_prefix(file, &name, &format!("{name} can't be read: "))?;
    interchange::check_version(&database, &name)?;
    if checksum == Checksum::Missing {
        diag!("Warning: {name} has no checksum, so damage to its values would go unnoticed.");
    }
    Ok(Stored::new(database, name)?)
}

/// Reads the keys that a range had at the past revision page by page, from the cluster's history or from a backup.
pub struct Source {
    pages: PageReader,
    revision: Revision,
    /// The kind of source, as the JSON output names it: `history`, `snapshot` or `archive`.
    pub kind: &'static str,
    /// How messages refer to the source, such as `the cluster's history`.
    pub name: String,
    /// The temporary directory into which an archive was restored. It is declared after `pages`, which reads from it,
    /// so that it is dropped last.
    _scratch: Option<Scratch>,
}

enum PageReader {
    History(Pages),
    Stored(StoredPages),
}

impl Source {
    /// Chooses the source for the keys of `range` at `revision`. A given `backup` is preferred, because after a restore
    /// the same revision number may mean other data in the cluster. The cluster's own archive only duplicates its
    /// history, so it is used only if the cluster no longer has the revision.
    pub async fn open(
        cluster: &Cluster,
        backup: Option<Backup>,
        range: &KeyRange,
        revision: Revision,
    ) -> Result<Self, Failure> {
        let in_history = cluster.count(range, revision).await?.is_some();
        let lacking = match backup {
            Some(Backup::Snapshot(stored)) if stored.revisions.contains(&revision) => {
                return Ok(Self::from_backup(stored, range, revision, "snapshot", None));
            }
            Some(Backup::Snapshot(stored)) => Some(explain_missing(&stored, revision)),
            Some(Backup::Archive(archived)) if !(in_history && archived.is_own) => {
                match archived.restore(revision).await? {
                    Restoration::Restored(stored, scratch) => {
                        return Ok(Self::from_backup(stored, range, revision, "archive", Some(scratch)));
                    }
                    Restoration::Unavailable(fact) => Some(MissingRevision {
                        fact,
                        remedy: "choose another revision, timeline or backup".into(),
                    }),
                }
            }
            Some(Backup::Archive(_)) | None => None,
        };

        if in_history {
            if let Some(MissingRevision { fact, .. }) = lacking {
                diag!("Warning: {fact}. The cluster's history is used instead.");
            }
            let pages = PageReader::History(Pages::new(range, revision));
            return Ok(Self {
                pages,
                revision,
                kind: "history",
                name: "the cluster's history".into(),
                _scratch: None,
            });
        }

        let (why, remedy) = if revision > cluster.revision {
            let why = format!("the cluster is only at revision {}", cluster.revision);
            (why, "leave out --rev to list the deletions and their revisions")
        } else {
            (format!("the cluster's history of revision {revision} is compacted"), USE_A_BACKUP)
        };
        let text = match lacking {
            Some(MissingRevision { fact, remedy }) => format!("{fact}, and {why}: {remedy}"),
            None => format!("{why}: {remedy}"),
        };
        Err(Failure::new(Exit::Error, text))
    }

    /// Returns a source that reads the backup `stored`. `scratch` is the temporary directory that holds it, if any.
    fn from_backup(
        stored: Stored,
        range: &KeyRange,
        revision: Revision,
        kind: &'static str,
        scratch: Option<Scratch>,
    ) -> Self {
        let name = stored.name.clone();
        let pages = PageReader::Stored(StoredPages::new(stored, range, revision));
        Self { pages, revision, kind, name, _scratch: scratch }
    }

    pub async fn next(&mut self, cluster: &Cluster) -> Result<Page, Failure> {
        match &mut self.pages {
            PageReader::Stored(pages) => Ok(pages.next()?),
            PageReader::History(pages) => pages.next(cluster).await.map_err(|error| {
                if !error.is_refusal(Refusal::Compacted) {
                    return read_failure(error);
                }
                let revision = self.revision;
                let text = format!(
                    "revision {revision} was compacted while it was being read, and nothing was changed: {USE_A_BACKUP}"
                );
                Failure::new(Exit::Error, text)
            }),
        }
    }
}

/// Why a backup does not contain the requested revision, and the remedy to suggest.
struct MissingRevision {
    fact: String,
    remedy: String,
}

/// Explains why the snapshot `stored` does not contain `revision`.
fn explain_missing(stored: &Stored, revision: Revision) -> MissingRevision {
    let name = &stored.name;
    let (oldest, newest) = stored.revisions.clone().into_inner();
    if revision > newest {
        let remedy = format!(
            "use a newer backup, or --rev={newest} to get the keys without their changes after {newest}"
        );
        MissingRevision { fact: format!("{name} ends at revision {newest}, before {revision}"), remedy }
    } else {
        MissingRevision {
            fact: format!("{name} has only revisions {oldest} to {newest}, not {revision}"),
            remedy: "use an older backup".into(),
        }
    }
}
