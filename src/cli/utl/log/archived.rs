//! Implements `utl log` for an archive. It replays the archived entries, so it can show the revision after each entry,
//! and filter by the keys that an entry actually changed.

use std::path::Path;

use super::lines::{Filter, Outcomes, describe, line};
use crate::{
    archive::{Point, Step, TIMELINES, Target, TimelineId},
    cli::{
        archive::{Opened, temp_dir},
        emit,
        fail::{Exit, Failure, Outcome},
        gnu_flags::Flags,
        output::Format,
        scratch::Scratch,
        time,
    },
    error::Fault,
    mvcc::KvRef,
    raft::Payload,
    storage::{Disk as _, OsDisk},
    sync::{Mutex, lock},
    table::{Table, Write},
    types::KeyRange,
};

/// Returns whether the argument of `utl log` names an archive, as a URL or a directory, rather than a member's data or
/// WAL directory.
pub fn is_archive(argument: &str) -> bool {
    let names = OsDisk.list(Path::new(argument)).unwrap_or_default();
    let is_member = names.iter().any(|name| name == "member" || name.ends_with(".wal"));
    argument.contains("://")
        || !is_member && names.iter().any(|name| name == TIMELINES || name.parse::<TimelineId>().is_ok())
}

fn changed_key(write: &Write) -> Option<KeyRange> {
    let Write::Put(Table::Rev, _, row) = write else { return None };
    Some(KeyRange::single(row.slice_ref(KvRef::decode(row).ok()?.key)))
}

pub async fn log(flags: &Flags, format: Format, filter: &Filter) -> Outcome {
    let since = flags
        .given("since")
        .then(|| time::parse("since", flags.text("since")))
        .transpose()?
        .unwrap_or_default();
    let archive = Opened::open(&flags.args[0], flags).await?;
    let (timeline, _) = archive.meant(flags.text("timeline"), Target::End)?;
    if timeline.snapshots.is_empty() {
        return Err(Failure::new(
            Exit::Error,
            format!("timeline {} has no snapshot to begin with", timeline.id),
        ));
    }
    if let Some(parent) = timeline.parent() {
        diag!("The changes up to {} are in --timeline {}.", parent.at, parent.timeline);
    }
    let unprinted = Mutex::new(None);
    let print = |Step { entry, at, earliest, writes }: Step<'_>| {
        if entry.payload == Payload::Empty || at.time < since {
            return Ok(());
        }
        let mut described = describe(entry);
        described.keys = writes.iter().filter_map(changed_key).collect();
        let known =
            Outcomes { committed: true, revision: Some(at.revision), times: Some((earliest, at.time)) };
        if filter.selects(entry, &described)
            && let Err(failure) = emit(line(format, entry, &described, known).into())
        {
            *lock(&unprinted) = Some(failure);
            return Err(Fault::Refused("the output is closed".into()));
        }
        Ok(())
    };
    let is_skipped = |at: &Point| at.index < filter.from || at.time < since;
    let start =
        timeline.snapshots.iter().map(|name| name.at).take_while(is_skipped).last().unwrap_or_default().index;
    for chain in
        timeline.chains().into_iter().filter(|chain| chain.to.index >= start && chain.from.index < filter.to)
    {
        let rest = timeline.starting_by(start.max(chain.from.index));
        let scratch = Scratch::within(&temp_dir(flags))?;
        let replayed = archive
            .restore(&rest, Target::Index(chain.to.index.min(filter.to)), &scratch, Some(&print))
            .await;
        replayed.map_err(|failure| lock(&unprinted).take().unwrap_or(failure))?;
        if let Some(gap) = chain.gap {
            diag!("Warning: the archive lacks the entries {} to {}.", gap.first, gap.last);
        }
    }
    Ok(())
}
