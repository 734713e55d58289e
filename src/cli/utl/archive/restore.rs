//! The command `utl archive restore`. It restores a point in time from an archive, either as the data directory of a
//! member of a new cluster or as a snapshot file.

use std::path::{Path, PathBuf};

use super::dry_run;
use crate::{
    archive::{Catalog, Point, Restored, SKEW_MS, Target, Timeline, TimelineId},
    cli::{
        archive::{Opened, failure, find_mixed_history_caveat, now, temp_dir},
        fail::{Exit, Failure, Outcome, block_on},
        gnu_flags::Flags,
        output::Format,
        progress,
        report::{self, Cell, Column, Count},
        scratch::Scratch,
        time,
        utl::{
            RESTORE,
            alarms::warn_of_alarms,
            format, show,
            snapshot::{described_member, new_member},
        },
    },
    error::Fault,
    interchange::{self, NewMember},
    storage::{Backend as _, Disk as _, OpenMode, OsDisk, RocksBackend},
    types::{Index, Revision},
};

const COLUMNS: [Column; 4] = [
    Column("TIMELINE", "Timeline", "timeline"),
    Column("REVISION", "Revision", "revision"),
    Column("TIME", "Time", "time"),
    Column("INDEX", "Index", "index"),
];

/// The age in milliseconds of an archive's end beyond which restoring that end prints a warning, because the backup may
/// have stopped working before the cluster was lost.
const STALE_AFTER_MS: u64 = 300_000;

/// The output that `archive restore` creates: a member's data directory, a snapshot file, or nothing.
enum Product {
    Member(NewMember),
    File(PathBuf),
    /// A dry run with neither `--data-dir` nor `--output`, which creates no output.
    Nothing,
}

/// A point of an archive, restored into a scratch directory.
struct Staged<'a> {
    /// The timeline that the point was restored from.
    timeline: &'a Timeline,
    tables: RocksBackend,
    restored: Restored,
    /// The directory that holds the files of `tables`, which must be dropped first.
    scratch: Scratch,
}

/// Runs `utl archive restore`, and prints the timeline, revision, time and index that it restored.
pub fn restore(flags: &Flags) -> Outcome {
    let format = format(flags)?;
    let target = parse_target(flags)?;
    // Reject an unsupported output format before anything is created.
    if format == Format::Protobuf {
        return show(report::print(format, &COLUMNS, Count::Many, &[]));
    }
    let product = parse_product(flags)?;
    block_on(async {
        let archive = Opened::open(&flags.args[0], flags).await?;
        let Staged { timeline, scratch, tables, restored: Restored { at, caveats, .. } } =
            restore_with_fallback(flags, &archive, target, &product).await?;
        if flags.is_given("revision") && at.revision.0 != flags.int("revision") {
            let text = format!(
                "entry {} of timeline {} has revision {}, unlike --revision",
                at.index, timeline.id, at.revision
            );
            return Err(Failure::new(Exit::Error, text));
        }
        if let Some(mixture) = find_mixed_history_caveat(&caveats)
            && !flags.is_given("index")
        {
            let again = flags_to_repeat(timeline.id, at, 0);
            let text = format!(
                "{mixture}. Restore an earlier moment, or check this one with `utl log` and give {again}"
            );
            return Err(Failure::new(Exit::Error, text));
        }

        for caveat in &caveats {
            diag!("Warning: {caveat}.");
        }
        warn_if_suspicious(&archive.catalog, timeline, target, at);
        warn_of_alarms(&tables).map_err(failure)?;

        let bump = revision_bump(flags, &archive.catalog, at.revision, &product);
        let again = flags_to_repeat(timeline.id, at, bump);
        match product {
            Product::Member(member) if !flags.is_on("dry-run") => {
                let member = NewMember { bump, ..member };
                create_member(&member, &tables, timeline, at).map_err(failure)?;
                if member.founders.members().count() > 1 {
                    diag!("All members must hold the same. Restore the others with {again}");
                }
            }
            Product::File(output) if !flags.is_on("dry-run") => {
                save(&tables, &scratch, &output).map_err(failure)?
            }
            Product::Member(member) => {
                dry_run::make_member(NewMember { bump, ..member }, &tables, &scratch).map_err(failure)?
            }
            Product::File(_) => {
                save(&tables, &scratch, &scratch.path().join("dry-run.db")).map_err(failure)?
            }
            Product::Nothing => {}
        }
        if flags.is_on("dry-run") {
            diag!("Dry run: nothing was created. Restore this moment with {again}");
        }
        let row =
            [Cell::of(timeline.id), Cell::number(at.revision.0), Cell::of(at.time), Cell::number(at.index.0)];
        show(report::print(format, &COLUMNS, Count::One, &[row]))
    })
}

/// Creates the data directory of `member` from the restored backend `tables`, and records in it that the new cluster
/// branches off `timeline` at the point `at`.
fn create_member(
    member: &NewMember,
    tables: &RocksBackend,
    timeline: &Timeline,
    at: Point,
) -> Result<(), Fault> {
    let parent = timeline.branch(at, member.bump, now());
    let meter = progress::meter();
    let _step = meter.step("writing the data directory", tables.size_in_use().unwrap_or(0));
    let counted = meter.count(tables.clone());
    interchange::make_member_with(
        &OsDisk,
        member,
        &counted,
        |dir: &Path| RocksBackend::open(dir, &Default::default()),
        |paths| parent.write(&OsDisk, paths),
    )
}

/// Restores `target` from the selected timeline into a new scratch directory. If that timeline is damaged and its
/// parent contains the same revision, it restores from the parent instead.
async fn restore_with_fallback<'a>(
    flags: &Flags,
    archive: &'a Opened,
    target: Target,
    product: &Product,
) -> Result<Staged<'a>, Failure> {
    let (mut timeline, mut target) = archive.resolve_target(flags.text("timeline"), target)?;
    loop {
        let scratch = create_scratch(flags, product)?;
        let result = archive.restore(timeline, target, &scratch, None).await;
        if let Err(Failure { exit: Exit::Error, text: Some(why), .. }) = &result
            && let Some(fallback) = archive.catalog.fallback(timeline, target)
        {
            diag!("Warning: {why}. Taking that revision from the parent.");
            (timeline, target) = fallback;
            continue;
        }
        let (tables, restored) = result?;
        return Ok(Staged { timeline, tables, restored, scratch });
    }
}

/// Warns if the restored point `at` may not be the intended one: the archive ended long ago, its timestamps are in the
/// future, or another copy of the cluster branched off before `at`.
fn warn_if_suspicious(catalog: &Catalog, timeline: &Timeline, target: Target, at: Point) {
    let seen = timeline.end().time;
    if target == Target::End && now().0 > seen.0 + STALE_AFTER_MS {
        diag!("Warning: the archive has last seen this cluster at {seen}; any later writes are missing.");
    } else if matches!(target, Target::Time(_)) && seen.0 > now().0 + SKEW_MS {
        diag!(
            "Warning: the archive ends in the future, at {seen}: its times or this machine's clock are wrong."
        );
    }
    for candidate in catalog.all() {
        let Some(branch) = candidate.branch_from_copy() else { continue };
        if branch.timeline == timeline.id && branch.at.index < at.index {
            let other = candidate.id;
            diag!(
                "Warning: two copies of this cluster have gone on after {}. The other one is in timeline {other}, and \
                 may be the original.",
                branch.at
            );
        }
    }
}

/// Writes the restored backend `tables` to `output` as a snapshot file, in the same format as `snapshot save`.
fn save(tables: &RocksBackend, scratch: &Scratch, output: &Path) -> Result<(), Fault> {
    let path = scratch.path().join("snapshot.db");
    let name = output.display().to_string();
    let cannot_write = |error| Fault::io(format!("write {name}"), error);
    let meter = progress::meter();
    let _step = meter.step("writing the snapshot", tables.size_in_use().unwrap_or(0));
    let tables = meter.count(tables.clone());

    let file = OsDisk.open(&path, OpenMode::Truncate).map_err(cannot_write)?;
    interchange::write_database(file, &tables)?;
    let file = OsDisk.open(&path, OpenMode::Write).map_err(cannot_write)?;
    interchange::append_checksum(file, &name)?;
    OsDisk.rename(&path, output).map_err(cannot_write)?;
    OsDisk.sync_parent(output).map_err(cannot_write)
}

/// Returns the amount to add to the `restored` revision, from `--auto-bump` or `--bump-revision`. Warns if clients may
/// have seen a revision higher than the result.
fn revision_bump(flags: &Flags, catalog: &Catalog, restored: Revision, product: &Product) -> u64 {
    let safe = catalog.safe_bump(restored);
    let seen = catalog.highest_revision();
    let bump = if flags.is_on("auto-bump") { safe } else { flags.int("bump-revision").max(0).unsigned_abs() };
    if let Product::Member(member) = product
        && flags.is_on("auto-bump")
        && member.founders.members().count() > 1
        && let Some(earlier) = catalog
            .all()
            .filter(|timeline| timeline.id.cluster == member.founders.initial_cluster_id())
            .last()
        && let Some(parent) = earlier.parent()
        && parent.at.revision == restored
    {
        diag!(
            "Warning: these members were restored to this revision before, and have begun timeline {}. To join them, \
             this one needs their --bump-revision {} --mark-compacted instead of --auto-bump.",
            earlier.id,
            parent.bump
        );
    }

    let begins = restored.0.saturating_add_unsigned(bump);
    if begins < seen.0 {
        let advice = match product {
            Product::File(_) => format!("give `snapshot restore` --bump-revision {safe} --mark-compacted"),
            Product::Member(_) | Product::Nothing => "restore with --auto-bump".into(),
        };
        diag!(
            "Warning: the new cluster begins at revision {begins}, but the archive has seen revision {seen}. Clients \
             that remember a later revision would miss changes; to avoid that, {advice}."
        );
    }
    bump
}

/// Returns the command-line flags that restore exactly the same data again. They include `--index`, because leases and
/// users can change without a new revision.
fn flags_to_repeat(timeline: TimelineId, at: Point, bump: u64) -> String {
    let bump = if bump > 0 { format!(" --bump-revision {bump} --mark-compacted") } else { String::new() };
    format!("--timeline {timeline} --revision {} --index {}{bump}", at.revision, at.index)
}

fn parse_target(flags: &Flags) -> Result<Target, Failure> {
    for name in ["revision", "index"].into_iter().filter(|name| flags.is_given(name)) {
        if flags.is_given("time") {
            return Err(Failure::args(format!("--{name} and --time are mutually exclusive")));
        }
        if flags.int(name) < 1 {
            let text = format!("--{name} must be at least 1; leave it out to restore the end of the archive");
            return Err(Failure::args(text));
        }
    }
    Ok(if flags.is_given("index") {
        Target::Index(Index(flags.int("index").unsigned_abs()))
    } else if flags.is_given("revision") {
        Target::Revision(Revision(flags.int("revision")))
    } else if flags.is_given("time") {
        Target::Time(time::parse("time", flags.text("time"))?)
    } else {
        Target::End
    })
}

fn parse_product(flags: &Flags) -> Result<Product, Failure> {
    let output = flags.text("output");
    if flags.is_on("auto-bump") && (flags.is_given("bump-revision") || flags.is_given("mark-compacted")) {
        return Err(Failure::args(
            "--auto-bump stands for --bump-revision and --mark-compacted; leave those out",
        ));
    }
    let has_output = !output.is_empty();
    let has_data_dir = !flags.text("data-dir").is_empty();
    if !has_output && !has_data_dir && flags.is_on("dry-run") {
        // Nothing is created, but the flags that describe the member are still validated.
        described_member(flags)?;
        return Ok(Product::Nothing);
    }
    if has_output == has_data_dir {
        return Err(Failure::args("give either --data-dir for a member, or --output for a snapshot file"));
    }
    if has_output && flags.is_on("auto-bump") {
        return Err(Failure::args(
            "--auto-bump has no meaning for --output; with --dry-run instead, it prints the flags for `snapshot restore`",
        ));
    }
    if flags.is_on("skip-hash-check") {
        diag!("Warning: --skip-hash-check has no effect: all objects of an archive are checked.");
    }
    if has_data_dir {
        return new_member(flags).map(Product::Member);
    }

    let mut member_flags =
        RESTORE.iter().filter(|flag| !["skip-hash-check", "backup-key-file"].contains(&flag.name));
    if let Some(flag) = member_flags.find(|flag| flags.is_given(flag.name)) {
        let text = format!(
            "--{} has no meaning for --output: give it to the `snapshot restore` of that file",
            flag.name
        );
        return Err(Failure::args(text));
    }
    if flags.is_given("temp-dir") {
        return Err(Failure::args(
            "--temp-dir has no meaning for --output: the file is made where it is to stay",
        ));
    }
    if output.ends_with('/') || Path::new(output).exists() {
        return Err(Failure::new(
            Exit::Error,
            format!("{output} exists already, or names a directory: specify a new file"),
        ));
    }
    match OsDisk.path_for_new_file(Path::new(output)) {
        Ok(path) => Ok(Product::File(path)),
        Err(error) => Err(failure(Fault::io(format!("write {output}"), error))),
    }
}

fn is_within(inner: &Path, outer: &Path) -> bool {
    let Ok(inner) = inner.canonicalize() else { return false };
    let Ok(outer) = outer.canonicalize() else { return false };
    inner.starts_with(outer)
}

/// Creates the scratch directory for a restore: in `--temp-dir`, or else next to the output. The system's temporary
/// directory is the last choice, because it is often small or in memory.
fn create_scratch(flags: &Flags, product: &Product) -> Result<Scratch, Failure> {
    let member = match product {
        Product::File(output) => return Scratch::beside(output),
        Product::Nothing => return Scratch::within(&temp_dir(flags)),
        Product::Member(member) => member,
    };
    if flags.text("temp-dir").is_empty() {
        return Scratch::beside(&member.data).or_else(|_| Scratch::within(&std::env::temp_dir()));
    }

    let requested = Path::new(flags.text("temp-dir"));
    let is_in_wal_dir = member.wal.as_ref().is_some_and(|wal| is_within(requested, wal));
    if is_in_wal_dir || is_within(requested, &member.data) {
        return Err(Failure::args(
            "--temp-dir must be outside of --data-dir and --wal-dir, which have to stay empty",
        ));
    }
    Scratch::within(&temp_dir(flags))
}
