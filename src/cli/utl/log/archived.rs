//! Implements `utl log` for an archive. It replays the archived entries, so it can show the revision after each entry,
//! and filter by the keys that an entry actually changed.

use std::path::Path;

use super::lines::{Filter, Outcomes, describe, line};
use crate::{
    archive::{Step, TIMELINES, Target, TimelineId, UnixMillis},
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
    let is_url = argument.contains("://");
    let is_member = names.iter().any(|name| name == "member" || name.ends_with(".wal"));
    let has_timelines = names.iter().any(|name| name == TIMELINES || name.parse::<TimelineId>().is_ok());
    is_url || (has_timelines && !is_member)
}

fn changed_key(write: &Write) -> Option<KeyRange> {
    let Write::Put(Table::Rev, _, row) = write else { return None };
    let kv = KvRef::decode(row).ok()?;
    Some(KeyRange::single(row.slice_ref(kv.key)))
}

pub async fn log(flags: &Flags, format: Format, filter: &Filter) -> Outcome {
    let since = if flags.is_given("since") {
        time::parse("since", flags.text("since"))?
    } else {
        UnixMillis::default()
    };
    let archive = Opened::open(&flags.args[0], flags).await?;
    let (timeline, _) = archive.resolve_target(flags.text("timeline"), Target::End)?;
    if timeline.snapshots.is_empty() {
        return Err(Failure::new(
            Exit::Error,
            format!("timeline {} has no snapshot to begin with", timeline.id),
        ));
    }
    if let Some(parent) = timeline.parent() {
        diag!("The changes up to {} are in --timeline {}.", parent.at, parent.timeline);
    }

    // The callback can stop the replay only with a `Fault`, so it stores the failure of the output here.
    let output_failure = Mutex::new(None);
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
            *lock(&output_failure) = Some(failure);
            return Err(Fault::Refused("the output is closed".into()));
        }
        Ok(())
    };

    // The replay starts at the newest snapshot before the first entry to print.
    let start = timeline
        .snapshots
        .iter()
        .map(|name| name.at)
        .take_while(|at| at.index < filter.from || at.time < since)
        .last()
        .unwrap_or_default()
        .index;
    for chain in timeline.chains() {
        if chain.to.index < start || chain.from.index >= filter.to {
            continue;
        }
        let rest = timeline.starting_by(start.max(chain.from.index));
        let scratch = Scratch::within(&temp_dir(flags))?;
        let target = Target::Index(chain.to.index.min(filter.to));
        if let Err(failure) = archive.restore(&rest, target, &scratch, Some(&print)).await {
            return Err(lock(&output_failure).take().unwrap_or(failure));
        }
        if let Some(gap) = chain.gap {
            diag!("Warning: the archive lacks the entries {} to {}.", gap.first, gap.last);
        }
    }
    Ok(())
}
