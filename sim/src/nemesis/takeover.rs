//! Tests the takeover of a data directory from etcd. The nemesis converts a stopped member's directory into what etcd
//! would have left, and takes it over again, with crashes and disk errors at any step. The member then restarts in its
//! cluster, where all other oracles check it.
//!
//! | rule | demands |
//! |---|---|
//! | `takeover/export` | taking over the output of `utl export` gives the same member again |
//! | `takeover/kept` | a failed takeover changes none of etcd's files; a successful one is durable, leaves a complete `etcd.old`, and keeps the state, the vote and the log |

use std::{io, path::Path};

use kontiki::{
    error::Fault,
    interchange::{self, Takeover},
    lease::Book,
    raft::{Entry, LogId, SnapshotMeta},
    state,
    storage::{
        Backend as _, Disk as _, EIO, ENOSPC, MemBackend, MemDisk, OpenMode, Paths, snapshot_file,
        wal::{self, Recovered},
    },
    table::Batch,
    types::Index,
};

use super::Nemesis;
use crate::{
    base::{rng::Rng, units::Address},
    check::Exemption,
    clients::v2,
    cluster::{
        contents::{Contents, ensure, ensure_equal},
        probe::Event,
        simulated::{DATA, End},
    },
    drivers::host::Host,
    plan::{Plan, ScenarioOption},
};

/// The maximum number of times that one takeover from etcd is interrupted before it may complete.
const INTERRUPTIONS_MAX: u64 = 4;

/// The entries of a member's directory that only Kontiki creates, and that etcd's directory does not have.
const KONTIKI_FILES: [&str; 3] = ["kontiki", "kontiki-index", "kontiki-wal-end"];

/// The name of the directory in which a takeover preserves etcd's original files.
const OLD: &str = "etcd.old";

impl<H: Host> Nemesis<H> {
    /// Schedules one to three takeovers from etcd, each of a random member at a random time in the fault phase.
    pub(super) fn plan_takeovers(&self, plan: &Plan) {
        let rng = Rng::of(plan.seed, "takeovers");
        for _ in 0..rng.between(1, 3) {
            let at = rng.between(plan.calm_from / 4, plan.calm_from);
            let down = rng.log_between(1_000, 500_000);
            let nemesis = Self { rng: Rng::of(rng.bits(), "takeover"), ..self.clone() };
            // etcd keeps the v2 keys only in its snapshot files, so a run with v2 clients takes over only an export.
            let in_place = !v2::are_in(&self.cluster, plan.seed);
            let work = async move {
                nemesis.cluster.until(at).await;
                let member = nemesis.any_member();
                if nemesis.take_over(member, in_place) {
                    nemesis.wait(down).await;
                    if nemesis.cluster.living().contains(&member) {
                        nemesis.cluster.start(member);
                    }
                }
            };
            self.spawn(work);
        }
    }

    /// Crashes `member` and checks a takeover of its export; with `in_place`, also converts its own directory to etcd's
    /// and takes that over. Returns whether the caller must restart the member.
    fn take_over(&self, member: Address, in_place: bool) -> bool {
        let cluster = &self.cluster;
        if cluster.handle(member).is_none()
            || !cluster.has_sound_data(member)
            || cluster.host.now() >= self.calm_from
        {
            return false;
        }
        cluster.crash(member, *self.rng.pick(&[End::Kill, End::Power]));
        let Some(disk) = cluster.disk(member) else { return false };
        let Some(tables) = cluster.copy_of_tables(member) else { return false };
        disk.heal();
        if in_place {
            // What a kill left in the page cache has been written back by now, unless a failed sync dropped it.
            disk.crash(|choices| choices - 1);
        }

        let fail =
            |rule: &str, fault: Fault| cluster.fail(format!("takeover/{rule}: member {member}: {fault}"));
        let stopped = match Stopped::read(disk, tables) {
            Ok(Some(stopped)) if cluster.has_sound_data(member) => stopped,
            Ok(_) => {
                Exemption::NoTakeover.count();
                return true;
            }
            Err(fault) => {
                fail("kept", fault);
                return true;
            }
        };
        cluster.probe.count("takeover of an export");
        judge::judged!("takeover/export");
        if let Err(fault) = stopped.export_and_take_back() {
            fail("export", fault);
        }

        // The database written for etcd has no lease checkpoints, and a member must not lose any that it got from the
        // log.
        if Exemption::NoTakeover.applies(!in_place || stopped.has_lease_checkpoints()) {
            return true;
        }
        cluster.probe.count("takeover");
        judge::judged!("takeover/kept");
        cluster.probe.event(|| Event::Fault { member, text: "its directory is taken over from etcd".into() });
        let enumerates = cluster.has(ScenarioOption::EveryPowerLoss);
        match stopped.take_over(&self.rng, enumerates, &|what| cluster.probe.count(what)) {
            Ok(tables) => cluster.set_tables(member, tables),
            Err(fault) => fail("kept", fault),
        }
        true
    }
}

/// The disk, backend and WAL of a stopped member, which are the input of a takeover and the reference for its result.
struct Stopped {
    disk: MemDisk,
    paths: Paths,
    tables: MemBackend,
    contents: Contents,
    log: Recovered,
}

/// What etcd's directory held before the takeover, which must preserve it.
struct EtcdDirectory {
    /// The name and contents of each database file.
    databases: Vec<(String, Vec<u8>)>,
    inspection: interchange::Inspection,
}

fn io_fault(error: io::Error) -> Fault {
    Fault::io("the simulated disk", error)
}

/// Attempts one takeover of etcd's data directory at `paths`, importing into `tables`. The simulated disk has no hard
/// links, so etcd's databases are copied.
fn attempt_takeover(disk: &MemDisk, paths: &Paths, tables: &MemBackend) -> Result<(), Fault> {
    // Remove an earlier copy, so that this one is named `etcd.old` and not as a second takeover's would be.
    remove(disk, &paths.data, OLD).map_err(io_fault)?;
    disk.sync_dir(&paths.data).map_err(io_fault)?;

    let takeover = Takeover::begin(disk.clone(), paths.clone())?;
    let open = |dir: &Path| disk.create_dir_all(dir).map(|()| tables.clone()).map_err(io_fault);
    let staged = takeover.stage(open, |_, _| Err(io::ErrorKind::Unsupported.into()));
    takeover.finish(staged).map(drop)
}

/// Runs a takeover without interruption. Checks that it is durable, and that only a placeholder remains of etcd's
/// databases.
fn complete_takeover(disk: &MemDisk, paths: &Paths, tables: &MemBackend) -> Result<(), Fault> {
    attempt_takeover(disk, paths, tables)?;
    let durable = durable_copy(disk);
    ensure(!Takeover::is_due(&durable, paths), || "a power loss takes it back".into())?;
    let remaining = databases_in(&durable, paths)?;
    let is_placeholder =
        matches!(&remaining[..], [(name, text)] if name == "db" && text.starts_with(b"Kontiki placeholder"));
    ensure(is_placeholder, || "the placeholder is not all that is left of etcd's databases".into())
}

/// Returns a copy of `disk` as it would be after a power loss that discards everything unsynced.
fn durable_copy(disk: &MemDisk) -> MemDisk {
    let disk = disk.fork();
    disk.crash(|_| 0);
    disk
}

impl Stopped {
    /// Reads the state of a stopped member. Returns `None` if it can't be converted for etcd: its backend is behind its
    /// last snapshot or has applied nothing, that snapshot's file is damaged, or the member was removed.
    fn read(disk: MemDisk, tables: MemBackend) -> Result<Option<Self>, Fault> {
        let paths = Paths::new(DATA.as_ref(), None);
        let log = wal::read(&disk, &paths.wal, None)?;
        let contents = Contents::of(&tables)?;
        let start = log.start.last;
        let applied = contents.position.last.index;
        let file = paths.snap.join(snapshot_file::snapshot_name(start));
        let has_file = start.index == Index(0) || snapshot_file::read_snapshot(&disk, &file).is_ok();
        let is_behind = applied < start.index.max(Index(1));
        if !has_file || is_behind || contents.roster.is_removed(log.identity.node) {
            return Ok(None);
        }
        Ok(Some(Self { disk, paths, tables, contents, log }))
    }

    fn has_lease_checkpoints(&self) -> bool {
        let Ok(leases) = Book::load(&self.tables) else { return false };
        leases.iter().any(|(_, lease)| lease.remaining > 0)
    }

    /// Exports a copy of the member to etcd's format, takes the export over, and checks that the state, the vote and
    /// the unapplied entries are preserved. The export may start a fresh log, and change lease checkpoints.
    fn export_and_take_back(&self) -> Result<(), Fault> {
        let disk = self.disk.fork();
        let to = Paths::new("/export".as_ref(), None);
        let tables = MemBackend::new();
        interchange::hand_over(&disk, &self.paths, &to, &self.tables)?;
        let disk = durable_copy(&disk);
        attempt_takeover(&disk, &to, &tables)?;
        self.contents.are_in(&tables)?;
        let applied = self.contents.position.last.index;
        let raft_state_of = |log: &Recovered| {
            let unapplied = log.entries.iter().filter(|entry| entry.index > applied);
            let tail: Vec<_> = unapplied.map(|&Entry { term, index, .. }| LogId { term, index }).collect();
            (log.identity, log.hard_state.term, log.hard_state.vote, log.hard_state.commit.max(applied), tail)
        };
        let exported = wal::read(&disk, &to.wal, None)?;
        ensure_equal(
            "ids, term, vote, commit index and entries",
            &raft_state_of(&exported),
            &raft_state_of(&self.log),
        )
    }

    /// Converts the member's directory to etcd's format, repeats the takeover with random interruptions until it
    /// succeeds, and returns the resulting backend. With `enumerates`, it first tries a power loss at each disk
    /// operation, on copies of the disk.
    fn take_over(
        &self,
        rng: &Rng,
        enumerates: bool,
        count: &dyn Fn(&'static str),
    ) -> Result<MemBackend, Fault> {
        let Self { disk, paths, .. } = self;
        let databases = self.leave_as_etcd(rng, count)?;
        let found = interchange::inspect(disk, paths)?;
        ensure_equal("problems of the check", &found.problems, &Vec::new())?;
        ensure_equal("members of the check", &found.roster, &self.contents.roster)?;

        // Count the disk operations of a takeover, on a copy.
        let trial = disk.fork();
        attempt_takeover(&trial, paths, &MemBackend::new())?;
        let operations = trial.operations() - disk.operations();
        let original = EtcdDirectory { databases, inspection: found };

        if enumerates {
            for operation in 0..operations {
                count("power lost in a takeover");
                let copy = disk.fork();
                self.finish(&copy, &original, 1, &|tables| {
                    copy.crash_at(copy.operations() + operation);
                    let _ = attempt_takeover(&copy, paths, tables);
                    copy.crash(|choices| rng.below(choices));
                    Ok(())
                })?;
            }
        }

        let interruptions = rng.below(INTERRUPTIONS_MAX + 1);
        self.finish(disk, &original, interruptions, &|tables| {
            count("takeover interrupted");
            // Favour the last steps, which are few and decisive.
            let operation = if rng.chance(500_000) {
                rng.below(operations)
            } else {
                operations - rng.log_between(1, operations)
            };
            self.attempt_interrupted_takeover(rng, operation, tables)
        })
    }

    /// Takes `disk` over after up to `interruptions` attempts that `attempt_interrupted_takeover` makes, and checks
    /// what each attempt leaves.
    fn finish(
        &self,
        disk: &MemDisk,
        original: &EtcdDirectory,
        mut interruptions: u64,
        interrupt: &dyn Fn(&MemBackend) -> Result<(), Fault>,
    ) -> Result<MemBackend, Fault> {
        let paths = &self.paths;
        let tables = loop {
            let tables = MemBackend::new();
            if interruptions > 0 {
                interruptions -= 1;
                interrupt(&tables)?;
            } else {
                complete_takeover(disk, paths, &tables)?;
            }
            self.has_the_log(disk, paths)?;
            if !Takeover::is_due(disk, paths) {
                break tables;
            }
            ensure(databases_in(disk, paths)? == original.databases, || {
                "etcd's database has changed".into()
            })?;
        };

        let disk = durable_copy(disk);
        let old = Paths::new(&paths.data.join(OLD), None);
        self.has_the_log(&disk, &old)?;
        ensure(databases_in(&disk, &old)? == original.databases, || format!("{OLD} lacks etcd's database"))?;
        ensure_equal(OLD, &interchange::inspect(&disk, &old)?.handed, &original.inspection.handed)?;

        let tables = tables.crash(0);
        self.contents.are_in(&tables)?;
        Ok(tables)
    }

    /// Attempts a takeover that hits a disk error or a crash at its disk operation number `operation`, and then makes
    /// the disk usable again.
    fn attempt_interrupted_takeover(
        &self,
        rng: &Rng,
        operation: u64,
        tables: &MemBackend,
    ) -> Result<(), Fault> {
        let Self { disk, paths, .. } = self;
        if rng.chance(300_000) {
            disk.fail_at(disk.operations() + operation, *rng.pick(&[EIO, ENOSPC]));
        } else {
            disk.crash_at(disk.operations() + operation);
        }
        // Ignore the result: the attempt is checked by what it leaves on the disk.
        let _ = attempt_takeover(disk, paths, tables);
        disk.heal();
        disk.revive();
        if rng.chance(500_000) {
            disk.crash(|choices| rng.below(choices));
        }
        if Takeover::is_due(disk, paths) {
            return Ok(());
        }
        // Sync as the member's start would. Until then, a power loss would require another takeover.
        disk.sync_dir(&paths.member).map_err(io_fault)
    }

    /// Replaces Kontiki's own files with a database in etcd's format, and returns the name and contents of each
    /// database file that the directory then has.
    fn leave_as_etcd(
        &self,
        rng: &Rng,
        count: &dyn Fn(&'static str),
    ) -> Result<Vec<(String, Vec<u8>)>, Fault> {
        let Self { disk, paths, tables, contents, log } = self;
        for name in disk.list(&paths.snap).map_err(io_fault)? {
            if name.ends_with(".snap.kontiki") || name.ends_with(".snap.db") {
                remove(disk, &paths.snap, &name).map_err(io_fault)?;
            }
        }
        for name in KONTIKI_FILES {
            remove(disk, &paths.member, name).map_err(io_fault)?;
        }

        let write_database = |name: &str, tables: &MemBackend| {
            let file = disk.open(&paths.snap.join(name), OpenMode::Truncate).map_err(io_fault)?;
            interchange::write_database(file, tables)
        };
        let at = contents.position.last.index;
        if at == log.start.last.index && rng.chance(500_000) {
            count("takeover of a database that etcd had just received");
            let older = MemBackend::new();
            let mut batch = Batch::default();
            state::put_position(&SnapshotMeta::default(), None, &mut batch);
            older.write(batch)?;
            write_database("db", &older)?;
            write_database(&format!("{:016x}.snap.db", at.0), tables)?;
        } else {
            write_database("db", tables)?;
        }
        // Make all of these changes durable.
        disk.crash(|choices| choices - 1);
        databases_in(disk, paths)
    }

    fn has_the_log(&self, disk: &MemDisk, paths: &Paths) -> Result<(), Fault> {
        let found = wal::read(disk, &paths.wal, None)?;
        let is_same = Recovered { repaired: self.log.repaired.clone(), ..found } == self.log;
        ensure(is_same, || format!("{} is not the log that etcd had", paths.wal.display()))
    }
}

/// Removes the file or directory `name` in `dir`, if it exists.
fn remove(disk: &MemDisk, dir: &Path, name: &str) -> io::Result<()> {
    let path = dir.join(name);
    if !disk.exists(&path)? {
        return Ok(());
    }
    disk.remove_dir_all(&path).or_else(|_| disk.remove_file(&path))
}

/// Returns the name and contents of each of etcd's database files in the snapshot directory.
fn databases_in(disk: &MemDisk, paths: &Paths) -> Result<Vec<(String, Vec<u8>)>, Fault> {
    let mut databases = Vec::new();
    for name in disk.list(&paths.snap).map_err(io_fault)? {
        if name.ends_with("db") && !name.starts_with("tmp") {
            let bytes = disk.contents(&paths.snap.join(&name)).map_err(io_fault)?;
            databases.push((name, bytes));
        }
    }
    Ok(databases)
}
