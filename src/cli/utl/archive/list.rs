//! The command `utl archive list`, which shows the ranges of revisions and times that can be restored from an archive.
//! It derives them from the names of the objects, without downloading snapshots or deltas.

use crate::{
    archive::{Point, Timeline},
    cli::{
        archive::Opened,
        fail::{Outcome, block_on},
        gnu_flags::Flags,
        report::{self, Cell, Column, Count},
        utl::{format, show},
    },
};

/// Runs `utl archive list`: prints the restorable ranges of each timeline, or with `--objects` its snapshots and
/// deltas.
pub fn list(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    block_on(async {
        let archive = Opened::open(&flags.args[0], flags).await?;
        let timelines = archive.select_timelines(flags.text("timeline"))?;
        if flags.is_on("objects") {
            let rows: Vec<_> = timelines.into_iter().flat_map(object_rows).collect();
            return show(report::print(format, &OBJECTS, Count::Many, &rows));
        }
        for timeline in timelines.iter().filter(|timeline| timeline.snapshots.is_empty()) {
            diag!("Warning: timeline {} has no snapshot, so nothing can be restored from it.", timeline.id);
        }
        let rows: Vec<_> = timelines.into_iter().flat_map(span_rows).collect();
        show(report::print(format, &SPANS, Count::Many, &rows))
    })
}

const SPANS: [Column; 11] = [
    Column("TIMELINE", "Timeline", "timeline"),
    Column("FROM REVISION", "FromRevision", "fromRevision"),
    Column("FROM TIME", "FromTime", "fromTime"),
    Column("TO REVISION", "ToRevision", "toRevision"),
    Column("TO TIME", "ToTime", "toTime"),
    Column("SNAPSHOTS", "Snapshots", "snapshots"),
    Column("SIZE", "Size", "size"),
    Column("HISTORY", "History", "history"),
    Column("PARENT", "Parent", "parent"),
    Column("BRANCH REVISION", "BranchRevision", "branchRevision"),
    Column("LAST SEEN", "LastSeen", "lastSeen"),
];

/// Returns a report row for each contiguous range of `timeline` in which every point can be restored. Prints a warning
/// for each gap between them.
fn span_rows(timeline: &Timeline) -> Vec<[Cell; 11]> {
    let mut rows = Vec::new();
    for chain in timeline.chains() {
        let span = chain.from.index..=chain.to.index;
        let snapshots = timeline.snapshots.iter().filter(|name| span.contains(&name.at.index));
        let deltas = timeline.deltas.iter().filter(|name| span.contains(&name.end.index));
        let bytes = snapshots.clone().map(|name| name.bytes).chain(deltas.map(|name| name.bytes)).sum();
        rows.push([
            Cell::of(timeline.id),
            Cell::number(chain.from.revision.0),
            Cell::of(chain.from.time),
            Cell::number(chain.to.revision.0),
            Cell::of(chain.to.time),
            Cell::number(snapshots.count() as u64),
            Cell::size(bytes),
            Cell::of(timeline.about.history.map(|id| id.to_string()).unwrap_or_default()),
            Cell::of(timeline.parent().map(|parent| parent.timeline.to_string()).unwrap_or_default()),
            Cell::number(timeline.parent().map_or(0, |parent| parent.at.revision.0)),
            Cell::of(timeline.end().time),
        ]);
        if let Some(gap) = chain.gap {
            diag!(
                "Warning: timeline {} lacks the entries {} to {}, after {}.",
                timeline.id,
                gap.first,
                gap.last,
                chain.to
            );
        }
    }
    rows
}

const OBJECTS: [Column; 5] = [
    Column("KIND", "Kind", "kind"),
    Column("REVISION", "Revision", "revision"),
    Column("TIME", "Time", "time"),
    Column("SIZE", "Size", "size"),
    Column("NAME", "Name", "name"),
];

/// Returns a report row for each snapshot and delta of `timeline`, ordered by the last Raft index that each contains.
fn object_rows(timeline: &Timeline) -> Vec<[Cell; 5]> {
    let mut rows = Vec::new();
    for delta in &timeline.deltas {
        let row = object_row("delta", delta.end, delta.bytes, delta.to_string());
        rows.push((delta.end.index, row));
    }
    for snapshot in &timeline.snapshots {
        let row = object_row("snapshot", snapshot.at, snapshot.bytes, snapshot.to_string());
        rows.push((snapshot.at.index, row));
    }
    rows.sort_by_key(|(index, _)| *index);
    rows.into_iter().map(|(_, row)| row).collect()
}

/// Returns the report row for an object that contains the changes up to `end`.
fn object_row(kind: &str, end: Point, bytes: u64, name: String) -> [Cell; 5] {
    [Cell::of(kind), Cell::number(end.revision.0), Cell::of(end.time), Cell::size(bytes), Cell::of(name)]
}
