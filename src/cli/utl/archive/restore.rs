//! `archive restore`: makes a member of a new cluster, or a snapshot file, from a moment in an archive.

use std::path::{Path, PathBuf};

use time::{OffsetDateTime, format_description::well_known::Rfc3339};

use crate::{
    archive::{Point, Target, TimelineId, UnixMillis},
    cli::{
        archive::{Opened, Scratch, failure},
        fail::{Exit, Failure, Outcome, block_on},
        gnu_flags::Flags,
        output::Format,
        report::{self, Cell, Column, Count},
        utl::{RESTORE, format, show, snapshot::new_member},
    },
    error::Fault,
    interchange::{self, NewMember},
    storage::{Disk as _, OsDisk, RocksBackend},
    types::Revision,
};

const COLUMNS: [Column; 4] = [
    Column("TIMELINE", "Timeline", "timeline"),
    Column("REVISION", "Revision", "revision"),
    Column("TIME", "Time", "time"),
    Column("INDEX", "Index", "index"),
];

/// What a restore makes.
enum Product {
    Member(NewMember),
    File(PathBuf),
}

/// Runs the command, and prints the moment that it has restored.
pub fn restore(flags: &Flags) -> Outcome {
    let (format, target) = (format(flags)?, target(flags)?);
    // A format that can't be printed is refused before anything is made.
    if format == Format::Protobuf {
        return show(report::print(format, &COLUMNS, Count::Many, &[]));
    }
    let product = product(flags)?;
    block_on(async {
        let archive = Opened::open(&flags.args[0]).await?;
        let named = flags.text("timeline");
        let timeline = if named.is_empty() { archive.usual(target) } else { archive.named(named)? };
        if named.is_empty() && archive.catalog.timelines.len() > 1 {
            tell!("Using timeline {}; {}. --timeline chooses another.", timeline.id, archive.names());
        }
        let scratch = scratch(flags, &product)?;
        let at = match &product {
            Product::Member(member) => {
                let (tables, restored) = archive.restore(timeline, target, &scratch).await?;
                let open = |dir: &Path| RocksBackend::open(dir, &Default::default());
                interchange::make_member(&OsDisk, member, &tables, open).map_err(failure)?;
                if member.founders.members().count() > 1 {
                    tell!(
                        "All members must hold the same. Restore the others with {}",
                        same_moment(timeline.id, target, restored.at)
                    );
                }
                restored.at
            }
            Product::File(output) => {
                let (path, restored) = archive.save(timeline, target, &scratch).await?;
                let kept = OsDisk.rename(&path, output).and_then(|()| OsDisk.sync_parent(output));
                kept.map_err(|error| failure(Fault::io(format!("write {}", output.display()), error)))?;
                restored.at
            }
        };
        let row =
            [Cell::of(timeline.id), Cell::number(at.revision.0), Cell::of(at.time), Cell::number(at.index.0)];
        show(report::print(format, &COLUMNS, Count::One, &[row]))
    })
}

/// The flags that lead to `at` again. Leases and users change without a revision, so a time is not replaced by one.
fn same_moment(timeline: TimelineId, target: Target, at: Point) -> String {
    match target {
        Target::Time(time) => format!("--timeline {timeline} --time {time}"),
        _ => format!("--timeline {timeline} --revision {}", at.revision),
    }
}

fn target(flags: &Flags) -> Result<Target, Failure> {
    match (flags.given("revision"), flags.given("time")) {
        (true, true) => Err(Failure::args("--revision and --time are mutually exclusive")),
        (true, false) if flags.int("revision") < 1 => Err(Failure::args(
            "--revision must be at least 1; leave it out to restore the end of the archive",
        )),
        (true, false) => Ok(Target::Revision(Revision(flags.int("revision")))),
        (false, true) => {
            let text = flags.text("time");
            let time = OffsetDateTime::parse(text, &Rfc3339).ok();
            let millis = time.and_then(|time| u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok());
            millis.map(|millis| Target::Time(UnixMillis(millis))).ok_or_else(|| {
                Failure::args(format!(
                    "--time {text:?} is not a time with its zone, such as 2026-03-01T14:30:00Z or 2026-03-01T15:30:00+01:00"
                ))
            })
        }
        (false, false) => Ok(Target::End),
    }
}

fn product(flags: &Flags) -> Result<Product, Failure> {
    let output = flags.text("output");
    if output.is_empty() == flags.text("data-dir").is_empty() {
        return Err(Failure::args("give either --data-dir for a member, or --output for a snapshot file"));
    }
    if flags.on("skip-hash-check") {
        tell!("Warning: --skip-hash-check has no effect: all objects of an archive are checked.");
    }
    if output.is_empty() {
        return new_member(flags).map(Product::Member);
    }
    if let Some(flag) = RESTORE.iter().find(|flag| flag.name != "skip-hash-check" && flags.given(flag.name)) {
        let text = format!(
            "--{} has no meaning for --output: give it to the `snapshot restore` of that file",
            flag.name
        );
        return Err(Failure::args(text));
    }
    if flags.given("temp-dir") {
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
    let place = OsDisk.place_of_new_file(Path::new(output));
    place.map(Product::File).map_err(|error| failure(Fault::io(format!("write {output}"), error)))
}

/// The system's temporary directory is often small or in memory, so it is the last choice.
fn scratch(flags: &Flags, product: &Product) -> Result<Scratch, Failure> {
    match (product, flags.text("temp-dir")) {
        (Product::File(output), _) => Scratch::beside(output),
        (Product::Member(member), "") => {
            Scratch::beside(&member.data).or_else(|_| Scratch::within(&std::env::temp_dir()))
        }
        (Product::Member(_), dir) => Scratch::within(Path::new(dir)),
    }
}
