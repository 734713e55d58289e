//! The command `utl archive verify`. It reads all objects of an archive, and reports which are damaged or missing and
//! which ranges can be restored.

use std::{collections::BTreeSet, path::Path, time::Duration};

use super::encryption::{self, KeyUse};
use crate::{
    archive::{self, Catalog, Caveat, Chain, Damage, SKEW_MS, Target, Timeline, TimelineId},
    cli::{
        archive::{Opened, failure, now, temp_dir},
        fail::{Exit, Failure, Outcome, block_on},
        gnu_flags::Flags,
        progress,
        report::{self, Cell, Column, Count},
        scratch::Scratch,
        utl::{format, show},
    },
    go,
    mvcc::{self, StoreOptions},
    storage::OsDisk,
    types::Revision,
};

const COLUMNS: [Column; 3] = [
    Column("TIMELINE", "Timeline", "timeline"),
    Column("STATE", "State", "state"),
    Column("DETAIL", "Detail", "detail"),
];

enum Finding {
    Good(String),
    Bad(String),
}

/// Runs `utl archive verify` and prints its findings. Fails if any finding is bad, such as a damaged or missing object.
pub fn verify(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let temp_dir = temp_dir(flags);
    block_on(async {
        let archive = Opened::open(&flags.args[0], flags).await?;
        let timelines = archive.select_timelines(flags.text("timeline"))?;
        // Check the age first, because the listing gets older while the objects are read.
        let mut age = None;
        if flags.is_given("max-age") {
            let (timeline, _) = archive.resolve_target(flags.text("timeline"), Target::End)?;
            age = Some(check_age(timeline, flags.duration("max-age")));
        } else if timelines.len() > 1 {
            diag!("A restore of the archive's end needs --timeline, as {}.", archive.describe_timelines());
        }

        let mut rows = Vec::new();
        let mut bad = 0;
        for &timeline in &timelines {
            let mut findings = check_timeline(flags, &archive, timeline, &temp_dir).await?;
            findings.extend(age.take());
            for finding in findings {
                let (state, detail) = match finding {
                    Finding::Good(detail) => ("good", detail),
                    Finding::Bad(why) => {
                        bad += 1;
                        ("BAD", why)
                    }
                };
                rows.push([Cell::of(timeline.id), Cell::of(state), Cell::of(detail)]);
            }
            warn_of_omissions(timeline);
        }
        let checked: Vec<TimelineId> = timelines.iter().map(|timeline| timeline.id).collect();
        let lacks_keys = add_key_rows(&archive, &checked, &mut rows);
        show(report::print(format, &COLUMNS, Count::Many, &rows))?;

        let url = &archive.url;
        if bad > 0 {
            return Err(Failure::error(format!(
                "the archive at {url} is damaged or incomplete: {bad} findings"
            )));
        }
        if lacks_keys {
            return Err(Failure::error(format!(
                "the archive at {url} is not wholly checked, because a key is missing"
            )));
        }
        Ok(())
    })
}

/// Reads the objects of `timeline`, replays them if `--replay` is set, and returns the findings.
async fn check_timeline(
    flags: &Flags,
    archive: &Opened,
    timeline: &Timeline,
    temp_dir: &Path,
) -> Result<Vec<Finding>, Failure> {
    let (present, damaged) = read(archive, timeline, temp_dir, flags.is_given("temp-dir")).await?;
    let sound = present.readable_with(&archive.keys);
    let mut findings = findings(&present, &sound, &damaged);
    for name in timeline.lost_snapshots() {
        findings.push(Finding::Bad(format!("{name} is missing")));
    }
    if let Some(fork) = archive::find_fork(&*archive.store, &archive.keys, &sound, sound.end().index).await {
        findings.push(Finding::Bad(Caveat::TwoHistories(fork).to_string()));
    }

    if flags.is_on("replay") {
        for chain in sound.chains() {
            match replay(archive, &sound, chain, temp_dir).await {
                Ok(finding) => findings.push(finding),
                Err(Failure { exit: Exit::Error, text: Some(why), .. }) => findings.push(Finding::Bad(why)),
                Err(failure) => return Err(failure),
            }
        }
    }
    Ok(findings)
}

/// Adds a row for each key that a timeline needs, and for its plain objects, unless the archive has never been
/// encrypted. Returns whether a key of the `checked` timelines is missing.
fn add_key_rows(archive: &Opened, checked: &[TimelineId], rows: &mut Vec<[Cell; 3]>) -> bool {
    if !encryption::is_encrypted(&archive.catalog) {
        return false;
    }
    let mut lacks_keys = false;
    // Whoever is about to destroy a key must also see the timelines that were not checked.
    for timeline in archive.catalog.all() {
        for key_use in KeyUse::of(timeline) {
            let objects = key_use.objects();
            let (state, detail) = match key_use.key {
                None => ("plain", format!("no key protects {objects}")),
                Some(key) if checked.contains(&timeline.id) && !archive.keys.can_read(key_use.key) => {
                    lacks_keys = true;
                    ("BAD", format!("{objects} can't be read without {}", archive.keys.describe_missing(key)))
                }
                Some(key) if key_use.key == archive.catalog.current_key => {
                    ("key", format!("{key} is needed for {objects}, and encrypts the new ones"))
                }
                Some(key) => ("key", format!("{key} is needed for {objects}")),
            };
            rows.push([Cell::of(timeline.id), Cell::of(state), Cell::of(detail)]);
        }
    }
    lacks_keys
}

fn warn_of_omissions(timeline: &Timeline) {
    if let Some(delta) = timeline.deltas.first()
        && let Some(snapshot) = timeline.snapshots.first()
        && delta.end.revision < snapshot.at.revision
    {
        diag!(
            "Warning: timeline {} has changes from {} on, but no snapshot before {}. Unless the retention is removing \
             them, a snapshot was deleted or never finished.",
            timeline.id,
            delta.end,
            snapshot.at
        );
    }
    if timeline.about.has_v2_keys {
        diag!("Warning: timeline {}: {}.", timeline.id, Caveat::V2Keys);
    }
}

/// Verifies the objects of `timeline` whose keys are given, and returns the timeline without its damaged objects,
/// and the damage found. If `temp_dir` is unusable and `needs_files` is false, it checks only the checksums of
/// snapshots instead of opening them.
async fn read(
    archive: &Opened,
    timeline: &Timeline,
    temp_dir: &Path,
    needs_files: bool,
) -> Result<(Timeline, Vec<Damage>), Failure> {
    let readable = &timeline.readable_with(&archive.keys);
    let meter = progress::meter();
    let total = readable.bytes();
    let store = &*archive.store;
    let _step = meter.step("verifying the archive", total);
    let report = |bytes| meter.set(bytes, total);
    let with_files = async {
        let scratch = Scratch::within(temp_dir)?;
        let download_path = scratch.path().join("fetched");
        archive::verify_with(store, &archive.keys, readable, Some((&OsDisk, &download_path)), &report)
            .await
            .map_err(failure)
    };
    let mut damaged = match with_files.await {
        Err(Failure { exit: Exit::Io, text: Some(why), .. }) if !needs_files => {
            diag!(
                "Warning: only the checksums of the snapshots are checked: {why}. Give --temp-dir to open them, too."
            );
            archive::verify_encrypted(store, &archive.keys, readable, &report).await.map_err(failure)?
        }
        result => result?,
    };

    let sound = timeline.without(damaged.iter().map(|damage| damage.object.as_str()));
    if !damaged.is_empty() {
        // An object that a running cluster's retention has deleted meanwhile is not damaged. If it is needed, it is
        // reported as a gap.
        let names = list_object_names(archive).await?;
        damaged.retain(|damage| names.contains(&damage.object));
    }
    Ok((sound, damaged))
}

/// Lists the archive again, and returns the names of the deltas and snapshots that it currently contains.
async fn list_object_names(archive: &Opened) -> Result<BTreeSet<String>, Failure> {
    let catalog = Catalog::read(&*archive.store).await.map_err(failure)?;
    let mut names = BTreeSet::new();
    for timeline in &catalog.timelines {
        names.extend(timeline.deltas.iter().map(ToString::to_string));
        names.extend(timeline.snapshots.iter().map(ToString::to_string));
    }
    Ok(names)
}

/// Returns the findings for one timeline: its `damaged` objects, the gaps among the others (`present`), and the ranges
/// that those of them can restore whose keys are given (`sound`).
fn findings(present: &Timeline, sound: &Timeline, damaged: &[Damage]) -> Vec<Finding> {
    let mut findings: Vec<_> = damaged.iter().map(|damage| Finding::Bad(damage.to_string())).collect();
    if present.snapshots.is_empty() {
        findings.push(Finding::Bad("there is no sound snapshot, so nothing can be restored".into()));
    }
    let restorable = sound.chains();
    for chain in present.chains() {
        let span = chain.from.index..=chain.to.index;
        for Chain { from, to, .. } in restorable.iter().filter(|part| span.contains(&part.from.index)) {
            findings.push(Finding::Good(format!("each moment from {from} to {to} can be restored")));
        }
        if let Some(gap) = chain.gap {
            findings.push(Finding::Bad(format!(
                "no sound delta has the entries {} to {}; the last moment before them that can be restored is {}",
                gap.first, gap.last, chain.to
            )));
        }
    }
    findings
}

/// Implements `--replay` for one restorable range: restores its end from both its oldest and its newest snapshot, and
/// compares their HashKV. It also replays from each snapshot in between up to the next one, as a restore into that
/// interval would.
async fn replay(
    archive: &Opened,
    timeline: &Timeline,
    chain: Chain,
    temp_dir: &Path,
) -> Result<Finding, Failure> {
    let span = chain.from.index..=chain.to.index;
    let snapshots: Vec<_> =
        timeline.snapshots.iter().copied().filter(|name| span.contains(&name.at.index)).collect();
    let newest = *snapshots.last().expect("a chain has no snapshot");
    let restore_and_hash = async |snapshot, until| {
        let mut timeline = timeline.clone();
        let scratch = Scratch::within(temp_dir)?;
        timeline.snapshots = vec![snapshot];
        let (tables, _) = archive.restore(&timeline, Target::Index(until), &scratch, None).await?;
        let store = mvcc::Store::open(tables, StoreOptions::default()).map_err(failure)?;
        let hashed =
            store.hash_kv(Revision(0)).map_err(|error| Failure::new(Exit::Error, error.to_string()))?;
        Ok::<_, Failure>(hashed.hash)
    };

    let by_newest = restore_and_hash(newest, chain.to.index).await?;
    for &oldest in snapshots.iter().filter(|name| **name != newest) {
        match restore_and_hash(oldest, chain.to.index).await {
            Ok(by_oldest) if by_oldest == by_newest => break,
            Ok(_) => {
                let text = format!("{oldest} and {newest} lead to different keys or values at {}", chain.to);
                return Ok(Finding::Bad(text));
            }
            // Retention has deleted this snapshot in the meantime.
            Err(_) if !list_object_names(archive).await?.contains(&oldest.to_string()) => {}
            Err(failure) => return Err(failure),
        }
    }

    for pair in snapshots[1..].windows(2) {
        let snapshot = pair[0];
        let next = pair[1];
        if let Err(failure) = restore_and_hash(snapshot, next.at.index).await
            && list_object_names(archive).await?.contains(&snapshot.to_string())
        {
            return Err(failure);
        }
    }
    Ok(Finding::Good(format!("replayed up to {}, whose HashKV is {by_newest}", chain.to)))
}

fn check_age(timeline: &Timeline, age_max: Duration) -> Finding {
    let seen = timeline.end().time;
    let now = now();
    let age = Duration::from_millis(now.0.saturating_sub(seen.0));
    let text = format!("its cluster was last seen at {seen}");
    let is_in_future = seen.0 > now.0 + SKEW_MS;
    if is_in_future && Duration::from_millis(seen.0 - now.0) > age_max {
        Finding::Bad(format!("{text}, which is in the future: a clock is wrong"))
    } else if age > age_max {
        Finding::Bad(format!("{text}, {} ago, which exceeds --max-age", go::format_duration(age)))
    } else {
        Finding::Good(format!("{text}, {} ago", go::format_duration(age)))
    }
}
