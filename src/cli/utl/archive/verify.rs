//! `archive verify`: reads all objects, and says which are damaged or missing, and what can be restored.

use std::collections::BTreeSet;

use crate::{
    archive::{self, Catalog, Damage, Timeline},
    cli::{
        archive::{Opened, failure, progress_bar},
        fail::{Exit, Failure, Outcome, block_on},
        gnu_flags::Flags,
        report::{self, Cell, Column, Count},
        utl::{format, show},
    },
};

const COLUMNS: [Column; 3] = [
    Column("TIMELINE", "Timeline", "timeline"),
    Column("STATE", "State", "state"),
    Column("DETAIL", "Detail", "detail"),
];

/// Runs the command. It fails if anything is damaged or missing.
pub fn verify(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    block_on(async {
        let archive = Opened::open(&flags.args[0]).await?;
        let timelines = archive.chosen(flags.text("timeline"))?;
        let bar = progress_bar();
        bar.set_length(timelines.iter().map(Timeline::bytes).sum());
        let (mut rows, mut bad, mut before) = (Vec::new(), 0, 0);
        for timeline in timelines {
            let report = |bytes| bar.set_position(before + bytes);
            let mut damaged = archive::verify(&*archive.store, timeline, &report).await.map_err(failure)?;
            before += timeline.bytes();
            let sound = timeline.without(damaged.iter().map(|damage| damage.object.as_str()));
            if !damaged.is_empty() {
                // A running cluster may have removed what is older than its retention. A hole shows as a gap.
                let now = Catalog::read(&*archive.store).await.map_err(failure)?;
                let Some(now) = now.timelines.iter().find(|now| now.id == timeline.id) else { continue };
                let deltas = now.deltas.iter().map(ToString::to_string);
                let names: BTreeSet<_> =
                    deltas.chain(now.snapshots.iter().map(ToString::to_string)).collect();
                damaged.retain(|damage| names.contains(&damage.object));
            }
            for finding in findings(&sound, &damaged) {
                bad += usize::from(finding.is_err());
                let (state, detail) = finding.map_or_else(|why| ("BAD", why), |detail| ("good", detail));
                rows.push([Cell::of(timeline.id), Cell::of(state), Cell::of(detail)]);
            }
        }
        bar.finish_and_clear();
        show(report::print(format, &COLUMNS, Count::Many, &rows))?;
        match bad {
            0 => Ok(()),
            _ => Err(Failure::new(
                Exit::Error,
                format!("the archive at {} is damaged or incomplete: {bad} findings", archive.url),
            )),
        }
    })
}

/// What is wrong with a timeline, and what its `sound` objects can restore.
fn findings(sound: &Timeline, damaged: &[Damage]) -> Vec<Result<String, String>> {
    let mut findings: Vec<_> = damaged.iter().map(|damage| Err(damage.to_string())).collect();
    if sound.snapshots.is_empty() {
        findings.push(Err("there is no sound snapshot, so nothing can be restored".into()));
    }
    for chain in sound.chains() {
        findings.push(Ok(format!("each moment from {} to {} can be restored", chain.from, chain.to)));
        findings.extend(chain.gap.map(|gap| {
            Err(format!(
                "no sound delta has the entries {} to {}; the last moment before them that can be restored is {}",
                gap.first, gap.last, chain.to
            ))
        }));
    }
    findings
}
