//! Takeovers: a member's directory is made what etcd would have left, and is taken over again, with crashes and disk errors
//! at any step. The member then starts in its cluster, where all other oracles judge it.
//!
//! | rule | demands |
//! |---|---|
//! | `takeover/export` | what `utl export` makes of the member gives the same member when it is taken over |
//! | `takeover/kept` | a takeover that fails changes nothing of etcd's; one that succeeds is durable, leaves a whole `etcd.old`, and keeps state, vote and log |

use std::{io, path::Path};

use kontiki::{
    error::Fault,
    interchange::{self, Takeover},
    lease::Book,
    raft::{Entry, LogId},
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
    check::Excuse,
    clients::v2,
    cluster::{
        contents::{Contents, demand, same},
        probe::Event,
        world::{DATA, End},
    },
    drivers::host::Host,
    plan::{Extra, Plan},
};

/// How often a takeover is interrupted at most.
const INTERRUPTIONS_MAX: u64 = 4;

/// What etcd's directory does not have.
const OWN: [&str; 3] = ["kontiki", "kontiki-index", "kontiki-wal-end"];

/// Where etcd's files are kept.
const OLD: &str = "etcd.old";

impl<H: Host> Nemesis<H> {
    /// Sets the takeovers of a run to go.
    pub(super) fn plan_takeovers(&self, plan: &Plan) {
        let rng = Rng::of(plan.seed, "takeovers");
        for _ in 0..rng.between(1, 3) {
            let (at, down) =
                (rng.between(plan.calm_from / 4, plan.calm_from), rng.log_between(1_000, 500_000));
            let nemesis = Self { rng: Rng::of(rng.bits(), "takeover"), ..self.clone() };
            // Only etcd's snapshot files have the v2 keys.
            let in_place = !v2::are_in(&self.world, plan.seed);
            let work = async move {
                nemesis.world.until(at).await;
                let member = nemesis.anybody();
                if nemesis.take_over(member, in_place) {
                    nemesis.wait(down).await;
                    if nemesis.world.living().contains(&member) {
                        nemesis.world.start(member);
                    }
                }
            };
            self.spawn(work);
        }
    }

    /// Ends a member and takes it over, from its export and `in_place`. Returns whether it is to be started.
    fn take_over(&self, member: Address, in_place: bool) -> bool {
        let world = &self.world;
        if world.handle(member).is_none()
            || !world.has_sound_data(member)
            || world.host.now() >= self.calm_from
        {
            return false;
        }
        world.crash(member, *self.rng.pick(&[End::Kill, End::Power]));
        let (Some(disk), Some(tables)) = (world.disk(member), world.copy_of_tables(member)) else {
            return false;
        };
        disk.heal();
        if in_place {
            // What a kill has left in the system's cache is on the disk by now, unless a failed sync has dropped it.
            disk.crash(|choices| choices - 1);
        }
        let judged =
            |rule: &str, fault: Fault| world.fail(format!("takeover/{rule}: member {member}: {fault}"));
        let stopped = match Stopped::read(disk, tables) {
            Ok(Some(stopped)) if world.has_sound_data(member) => stopped,
            Ok(_) => {
                Excuse::NoTakeover.count();
                return true;
            }
            Err(fault) => {
                judged("kept", fault);
                return true;
            }
        };
        world.probe.count("takeover of an export");
        stopped.export_and_take_back().unwrap_or_else(|fault| judged("export", fault));
        // The database that stands for etcd's has no lease checkpoints, and a member must not lose any that the log gave it.
        let checkpointed = |leases: Book| leases.iter().any(|(_, lease)| lease.remaining > 0);
        if !Excuse::NoTakeover.applies(!in_place || Book::load(&stopped.tables).is_ok_and(checkpointed)) {
            world.probe.count("takeover");
            world
                .probe
                .event(|| Event::Fault { member, text: "its directory is taken over from etcd".into() });
            match stopped
                .take_over(&self.rng, world.has(Extra::EveryPowerLoss), &|what| world.probe.count(what))
            {
                Ok(tables) => world.set_tables(member, tables),
                Err(fault) => judged("kept", fault),
            }
        }
        true
    }
}

/// A member that is down.
struct Stopped {
    disk: MemDisk,
    paths: Paths,
    tables: MemBackend,
    contents: Contents,
    log: Recovered,
}

fn failed(error: io::Error) -> Fault {
    Fault::io("the simulated disk", error)
}

/// One takeover, into `tables`. The simulated disk has no links, so the databases are copied.
fn attempt(disk: &MemDisk, paths: &Paths, tables: &MemBackend) -> Result<(), Fault> {
    // So the copy has this name, and not that of a second takeover.
    remove(disk, &paths.data, OLD).and_then(|()| disk.sync_dir(&paths.data)).map_err(failed)?;
    let takeover = Takeover::begin(disk.clone(), paths.clone())?;
    let open = |dir: &Path| disk.create_dir_all(dir).map(|()| tables.clone()).map_err(failed);
    let staged = takeover.stage(open, |_, _| Err(io::ErrorKind::Unsupported.into()));
    takeover.finish(staged).map(drop)
}

/// A takeover without an interruption. It has to be durable, and to leave nothing of etcd's databases but a placeholder.
fn complete(disk: &MemDisk, paths: &Paths, tables: &MemBackend) -> Result<(), Fault> {
    attempt(disk, paths, tables)?;
    let durable = durable(disk);
    demand(!Takeover::is_due(&durable, paths), || "a power loss takes it back".into())?;
    let left = databases_in(&durable, paths)?;
    let is_placeholder =
        matches!(&left[..], [(name, text)] if name == "db" && text.starts_with(b"Kontiki placeholder"));
    demand(is_placeholder, || "the placeholder is not all that is left of etcd's databases".into())
}

/// What is left of a disk if the power goes now, and nothing survives that need not.
fn durable(disk: &MemDisk) -> MemDisk {
    let disk = disk.fork();
    disk.crash(|_| 0);
    disk
}

impl Stopped {
    /// None if its tables have yet to get to its last snapshot, that snapshot's file is damaged, or it was removed.
    fn read(disk: MemDisk, tables: MemBackend) -> Result<Option<Self>, Fault> {
        let paths = Paths::new(DATA.as_ref(), None);
        let (log, contents) = (wal::read(&disk, &paths.wal, None)?, Contents::of(&tables)?);
        let (start, applied) = (log.start.last, contents.position.last.index);
        let file = paths.snap.join(snapshot_file::snapshot_name(start));
        let has_file = start.index == Index(0) || snapshot_file::read_snapshot(&disk, &file).is_ok();
        let fits = has_file
            && applied >= start.index.max(Index(1))
            && !contents.roster.is_removed(log.identity.node);
        Ok(fits.then_some(Self { disk, paths, tables, contents, log }))
    }

    /// Exports a copy of the member and takes that over. The export may begin its log anew, and change lease checkpoints.
    fn export_and_take_back(&self) -> Result<(), Fault> {
        let (disk, to, tables) = (self.disk.fork(), Paths::new("/export".as_ref(), None), MemBackend::new());
        interchange::hand_over(&disk, &self.paths, &to, &self.tables)?;
        let disk = durable(&disk);
        attempt(&disk, &to, &tables)?;
        self.contents.are_in(&tables)?;
        let applied = self.contents.position.last.index;
        let promises = |log: &Recovered| {
            let tail = log.entries.iter().filter(|entry| entry.index > applied);
            let tail: Vec<_> = tail.map(|&Entry { term, index, .. }| LogId { term, index }).collect();
            (log.identity, log.hard_state.term, log.hard_state.vote, log.hard_state.commit.max(applied), tail)
        };
        same(
            "ids, term, vote, commit index and entries",
            &promises(&wal::read(&disk, &to.wal, None)?),
            &promises(&self.log),
        )
    }

    /// Makes the directory etcd's, and takes it over until that succeeds. Returns the new tables. If it `enumerates`, copies of the
    /// disk first lose power at each operation.
    fn take_over(
        &self,
        rng: &Rng,
        enumerates: bool,
        count: &dyn Fn(&'static str),
    ) -> Result<MemBackend, Fault> {
        let Self { disk, paths, .. } = self;
        let databases = self.leave_as_etcd(rng, count)?;
        let found = interchange::inspect(disk, paths)?;
        same("problems of the check", &found.problems, &Vec::new())?;
        same("members of the check", &found.roster, &self.contents.roster)?;
        let trial = disk.fork();
        attempt(&trial, paths, &MemBackend::new())?;
        let operations = trial.operations() - disk.operations();
        // Takes `disk` over, with so many `interruptions` first, and judges what each attempt leaves.
        let finish = |disk: &MemDisk,
                      interruptions: u64,
                      interrupt: &dyn Fn(&MemBackend) -> Result<(), Fault>| {
            let mut interruptions = 0..interruptions;
            loop {
                let tables = MemBackend::new();
                if interruptions.next().is_some() {
                    interrupt(&tables)?
                } else {
                    complete(disk, paths, &tables)?
                }
                self.has_the_log(disk, paths)?;
                if Takeover::is_due(disk, paths) {
                    demand(databases_in(disk, paths)? == databases, || "etcd's database has changed".into())?;
                    continue;
                }
                let (disk, old) = (durable(disk), Paths::new(&paths.data.join(OLD), None));
                self.has_the_log(&disk, &old)?;
                demand(databases_in(&disk, &old)? == databases, || format!("{OLD} lacks etcd's database"))?;
                same(OLD, &interchange::inspect(&disk, &old)?.handed, &found.handed)?;
                let tables = tables.crash(0);
                return self.contents.are_in(&tables).map(|()| tables);
            }
        };
        for operation in (0..operations).filter(|_| enumerates) {
            count("power lost in a takeover");
            let copy = disk.fork();
            finish(&copy, 1, &|tables| {
                copy.crash_at(copy.operations() + operation);
                let _ = attempt(&copy, paths, tables);
                copy.crash(|choices| rng.below(choices));
                Ok(())
            })?;
        }
        finish(disk, rng.below(INTERRUPTIONS_MAX + 1), &|tables| {
            count("takeover interrupted");
            // The last steps are few, and decide.
            let operation = if rng.chance(500_000) {
                rng.below(operations)
            } else {
                operations - rng.log_between(1, operations)
            };
            self.interrupt(rng, operation, tables)
        })
    }

    /// A takeover meets a fault in one of its operations.
    fn interrupt(&self, rng: &Rng, operation: u64, tables: &MemBackend) -> Result<(), Fault> {
        let Self { disk, paths, .. } = self;
        match rng.chance(300_000) {
            true => disk.fail_at(disk.operations() + operation, *rng.pick(&[EIO, ENOSPC])),
            false => disk.crash_at(disk.operations() + operation),
        }
        // What it says is judged by what it leaves.
        let _ = attempt(disk, paths, tables);
        disk.heal();
        disk.revive();
        if rng.chance(500_000) {
            disk.crash(|choices| rng.below(choices));
        }
        if Takeover::is_due(disk, paths) {
            return Ok(());
        }
        // The member's start would. Until then the operator has to take over again after a power loss.
        disk.sync_dir(&paths.member).map_err(failed)
    }

    /// Puts a database in the place of Kontiki's own files, and returns the databases that the directory has then.
    fn leave_as_etcd(
        &self,
        rng: &Rng,
        count: &dyn Fn(&'static str),
    ) -> Result<Vec<(String, Vec<u8>)>, Fault> {
        let Self { disk, paths, tables, contents, log } = self;
        let is_body = |name: &String| name.ends_with(".snap.kontiki") || name.ends_with(".snap.db");
        let bodies = disk.list(&paths.snap).map_err(failed)?.into_iter().filter(is_body);
        for (dir, name) in
            bodies.map(|name| (&paths.snap, name)).chain(OWN.map(|name| (&paths.member, name.into())))
        {
            remove(disk, dir, &name).map_err(failed)?;
        }
        let write = |name: &str, tables: &MemBackend| {
            interchange::write_database(
                disk.open(&paths.snap.join(name), OpenMode::Truncate).map_err(failed)?,
                tables,
            )
        };
        let at = contents.position.last.index;
        if at == log.start.last.index && rng.chance(500_000) {
            count("takeover of a database that etcd had just received");
            let (older, mut batch) = (MemBackend::new(), Batch::default());
            state::put_position(&Default::default(), None, &mut batch);
            older.write(batch)?;
            write("db", &older)?;
            write(&format!("{:016x}.snap.db", at.0), tables)?;
        } else {
            write("db", tables)?;
        }
        // All of this is durable.
        disk.crash(|choices| choices - 1);
        databases_in(disk, paths)
    }

    fn has_the_log(&self, disk: &MemDisk, paths: &Paths) -> Result<(), Fault> {
        let found = wal::read(disk, &paths.wal, None)?;
        let is_same = Recovered { repaired: self.log.repaired.clone(), ..found } == self.log;
        demand(is_same, || format!("{} is not the log that etcd had", paths.wal.display()))
    }
}

/// Removes a file or a directory, if it is there.
fn remove(disk: &MemDisk, dir: &Path, name: &str) -> io::Result<()> {
    let path = dir.join(name);
    if !disk.exists(&path)? {
        return Ok(());
    }
    disk.remove_dir_all(&path).or_else(|_| disk.remove_file(&path))
}

/// The names and bytes of etcd's databases.
fn databases_in(disk: &MemDisk, paths: &Paths) -> Result<Vec<(String, Vec<u8>)>, Fault> {
    let names = disk.list(&paths.snap).map_err(failed)?.into_iter();
    let read =
        |name: String| disk.contents(&paths.snap.join(&name)).map(|bytes| (name, bytes)).map_err(failed);
    names.filter(|name| name.ends_with("db") && !name.starts_with("tmp")).map(read).collect()
}
