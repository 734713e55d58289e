//! Self-repair: a member whose data are damaged, or differ from the majority's, replaces them with a snapshot from
//! another member. `node::Condition` defines the states, and what a member may do in each.
//!
//! The repair runs before the member starts, so meanwhile the member serves no clients, and neither votes nor
//! acknowledges entries:
//!
//! ```text
//!   damaged member                         a healthy member
//!   BeginRepair ─────────────────────────▶ commits a check; compares its contents there with the others'
//!   Offer ◀─────────────────────────────── the snapshot at the check, if a majority has it; its current term
//!   Rows … ◀────────────────────────────── into a file
//!   moves its WAL and backend aside, and writes a WAL that begins with that snapshot, in that term, with a vote for itself
//! ```
//!
//! **Why Raft's guarantees hold.** The member may have forgotten terms, votes and acknowledgements; as in
//! protocol-aware recovery (Alagappan et al., FAST 2018), it never acts on what is left of them. That paper and
//! TigerBeetle keep copies of the term and vote, and fetch single entries. Here the consistency check entry serves both
//! purposes. It was created after the member had stopped, so a quorum Q *without* the member has committed it. Let T be
//! the term of the source (the healthy member) afterwards.
//!
//! - *Acknowledgements.* Every entry that was committed with the member's help lies before the check, and so is in the
//!   snapshot. A leader of term T appended the check, or was elected with it, after the member's last acknowledgement.
//!   So that leader's match index for the member is below the snapshot's index, and no leader needs to know of the
//!   repair. The repaired member rejects leaders of earlier terms.
//! - *Votes up to T.* The member begins in T with its vote used, so it casts no second vote.
//! - *Votes after T.* A candidate that got the member's vote had requested it before the check existed, so its log
//!   lacks the check. No member of Q had passed T when it acknowledged the check, and none votes for such a log
//!   afterwards. Each quorum has a member of Q. So that election is lost for good, and a second vote in its term can't
//!   make two leaders.
//!
//! All of this holds only within one history of committed entries, so the snapshot has to continue the member's own
//! (`node::Past`).
//!
//! A crash at any step leaves the marker file (see `files`), and the next start begins again with a new check.

mod fetch;
mod files;
mod identify;
mod lost_id;
mod space;
mod stop;

use std::time::Duration;

pub(crate) use self::files::{is_marked, marker};
use self::{
    fetch::{Failure, Fetched},
    files::{Damage, OldWal},
};
pub(super) use self::{
    space::RepairSpace,
    stop::{can_repair, self_fence},
};
use super::ledger::Ledger;
use crate::{
    error::{Advice, Fault},
    knob::Knob,
    node::RepairEvent,
    raft::{HardState, Snapshot},
    runtime::{Clock, Entropy, IntegrityOptions, Runtime},
    server::{
        member::{
            Booted, StopReason, boot,
            history_file::{self, Known},
            wal_options,
        },
        settings::{MemberOptions, Settings},
    },
    storage::{
        Backend as _, Paths, damaged_dirs, snapshot_body, snapshot_file,
        wal::{self, Suffix, Wal},
    },
    types::Term,
};

/// The initial and the maximum pause between repair attempts, in milliseconds. This maximum applies while the attempts
/// cause no work for the other members.
const PAUSE_MIN_MS: u64 = 200;
const PAUSE_MAX_MS: u64 = 2_000;

/// The repair window divided by this is the maximum pause after a costly failed repair attempt, such as one that made
/// the other members run a consistency check. By default that is five minutes.
const PAUSES_PER_WINDOW: u64 = 12;

/// How long a repair tries to get a snapshot, in milliseconds, before it applies [`RepairEvent::NoSource`]. That lets a
/// member which stopped voluntarily start again from its own files.
const NO_SOURCE_MS: Knob<u64> = Knob::new("repair.no_source_ms", 30_000, 1_000..=10_000);

/// The delay before a waiting repair is first logged, and the interval between later log messages, in milliseconds.
const LOG_AFTER_MS: u64 = 5_000;
const LOG_EVERY_MS: u64 = 60_000;

/// The log message for a repair that waits for the other members. The constants after it are the messages for the other
/// kinds of failed attempt.
const WAITS: &str = "the repair waits for a majority of the voters that are up without this member, one of which runs \
     Kontiki. Start the other members. If they are up and all run etcd, replace this member.";
const NO_SNAPSHOT: &str =
    "the other members are up, but none has given a snapshot for the repair. See their logs.";
const UNLISTED: &str = "the cluster lists no member with this one's --name and --initial-advertise-peer-urls. If it \
     was removed, stop it. Otherwise restart it with the values that `member list` shows.";
const TOO_OFTEN: &str = "this member has just been repaired several times, so its disk or memory is probably faulty; it \
     waits before the next repair. Replace it by a new member on another machine.";
const NO_DISK: &str =
    "the repair cannot write its snapshot to this member's disk. Free up space, or fix the disk.";

/// How a repair goes on after a failed attempt.
struct Retry<'a> {
    /// The log message that explains the wait to the operator.
    message: &'a str,
    pause_max_ms: u64,
}

impl<'a> Retry<'a> {
    fn new(message: &'a str, pause_max_ms: u64) -> Self {
        Self { message, pause_max_ms }
    }
}

/// Boots the member. If its data is damaged, this calls `repairing` and then repairs the data from the other members
/// first.
pub(crate) async fn boot_repaired<R: Runtime>(
    runtime: &R,
    settings: &Settings,
    paths: &Paths,
    repairing: &(dyn Fn() + Sync),
) -> Result<Booted<R>, StopReason> {
    let disk = runtime.disk();
    let repairs = settings.integrity.repair;
    let mut known = Damage::read(&disk, paths)?;
    let was_forced = known.as_ref().is_some_and(|damage| damage.forced);
    if was_forced && settings.force_new_cluster {
        tracing::warn!(
            "--force-new-cluster is ignored: the process that found the damage had it, too. To force a new cluster \
             again, first delete {}",
            files::marker(paths).display()
        );
    }
    let forces = settings.force_new_cluster && !was_forced;
    let options = MemberOptions { force_new_cluster: forces, ..settings.options.clone() };
    let settings = &Settings { options, ..settings.clone() };
    let options = &settings.options;
    if let Some(damage) = &mut known {
        let event = if forces { RepairEvent::Forced } else { RepairEvent::Started };
        damage.step(event, repairs);
    }

    loop {
        let mut damage = match known.take_if(|damage| !damage.condition.is_in_service()) {
            Some(damage) => damage,
            None => match boot(runtime, settings, paths).await {
                Err(StopReason::Corrupt { cause, advice }) if repairs => {
                    if checkpoint_past_damage(runtime, paths, &cause)? {
                        continue;
                    }
                    match identify::of_directory(runtime, options, paths, &cause) {
                        Some(damage) if !forces => damage,
                        Some(_) | None => return Err(StopReason::Corrupt { cause, advice }),
                    }
                }
                Ok(booted) if known.is_some() => {
                    files::remove_marker(&disk, paths)?;
                    return Ok(booted);
                }
                booted => return booted,
            },
        };
        if !repairs || forces || !damage.condition.needs_snapshot() {
            return Err(damage.refusal(paths));
        }

        wal::check_unused(&disk, &paths.wal)?;
        tracing::error!(
            error = damage.cause,
            "this member's data is damaged; repairing it from the other members"
        );
        repairing();
        damage.forced = was_forced;
        repair(runtime, options, settings.integrity.repair_window, paths, &mut damage).await?;
        known = Some(damage);
    }
}

/// Repairs the WAL locally if the damage affects only entries that the backend has already applied. Returns whether
/// such a repair was made.
fn checkpoint_past_damage<R: Runtime>(runtime: &R, paths: &Paths, cause: &str) -> Result<bool, Fault> {
    let disk = runtime.disk();
    let Some((snapshot, suffix)) = read_checkpoint(runtime, &disk, paths) else { return Ok(false) };
    tracing::error!(error = cause, "the WAL is damaged, but only in entries that are applied");
    let history = Known::read(&disk, paths, snapshot.meta.last.index).id();
    history_file::store(&disk, paths, history)?;
    snapshot_file::write_snapshot(&disk, &paths.snap, &snapshot)?;
    suffix.write(&disk, &paths.wal, &snapshot.meta)?;
    let mut ledger = Ledger::read(&disk, paths);
    ledger.note_checkpoint(runtime.clock().unix_millis() / 1000);
    ledger.write(&disk, paths)?;
    Ok(true)
}

/// Returns a snapshot that describes the member's backend, and the part of the WAL after it. Returns `None` if either
/// can't be read, or if the snapshot can't serve as a checkpoint.
fn read_checkpoint<R: Runtime>(runtime: &R, disk: &R::Disk, paths: &Paths) -> Option<(Snapshot, Suffix)> {
    let Ok(Some(backend)) = runtime.read_backend(&paths.backend) else { return None };
    let snapshot = snapshot_body::describe(&backend.snapshot().ok()?).ok()?;
    // Startup would mistake a snapshot of term 1 for that of a restored member.
    if snapshot.meta.last.term <= Term(1) {
        return None;
    }
    let suffix = Suffix::read(disk, paths, snapshot.meta.last)?;
    Some((snapshot, suffix))
}

/// Retries fetching and installing a snapshot from another member until the member may start: it is repaired, or may
/// fall back to its own files. Fails if the member must stay down.
async fn repair<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    window: Duration,
    paths: &Paths,
    damage: &mut Damage,
) -> Result<(), StopReason> {
    let clock = runtime.clock();
    let disk = runtime.disk();
    let began = clock.now();
    let long_pause = PAUSE_MAX_MS.max(window.as_millis() as u64 / PAUSES_PER_WINDOW);
    let mut pause = PAUSE_MIN_MS;
    let mut log_after = LOG_AFTER_MS;
    let wait = Ledger::read(&disk, paths).wait(clock.unix_millis() / 1000, window);
    let no_majority = format!("{WAITS} {}", Advice::WITHOUT_QUORUM);
    let allowed_at = began.after(wait.as_millis() as u64);
    // The snapshot of an interrupted attempt would take the space of the next one.
    damage.remove_unfinished(&disk, paths)?;

    loop {
        let (why, retry) = if clock.now() < allowed_at {
            let count = IntegrityOptions::REPAIRS_MAX;
            let seconds = allowed_at.since(clock.now()) / 1_000;
            let why = format!("after {count} repairs, the next waits {seconds} s");
            (why, Some(Retry::new(TOO_OFTEN, PAUSE_MAX_MS)))
        } else {
            match fetch::snapshot(runtime, options, paths, damage).await {
                Ok(fetched) => {
                    replace(runtime, options, paths, damage, &fetched)?;
                    return Ok(());
                }
                Err(Failure::Later(why)) => (why, Some(Retry::new(&no_majority, PAUSE_MAX_MS))),
                Err(Failure::Wasted(why)) => (why, Some(Retry::new(NO_SNAPSHOT, long_pause))),
                Err(Failure::Local(fault)) => (fault.to_string(), Some(Retry::new(NO_DISK, long_pause))),
                Err(Failure::Unlisted) => ("its id is lost".into(), Some(Retry::new(UNLISTED, PAUSE_MAX_MS))),
                Err(Failure::NoQuorum) => ("the other voters are not a majority".into(), None),
                Err(Failure::Never(reason)) => return Err(reason),
            }
        };

        let waited = clock.now().since(began);
        if retry.is_none() || waited >= NO_SOURCE_MS.get() {
            damage.step(RepairEvent::NoSource, true);
        }
        if damage.condition.is_in_service() {
            tracing::warn!(why, "no member can repair this one now; starting it if its WAL is sound");
            let mut ledger = Ledger::read(&disk, paths);
            ledger.failures = ledger.failures.saturating_add(1);
            // If the failure count is not saved, the next attempt merely comes sooner.
            let _ = ledger.write(&disk, paths);
            return Ok(());
        }
        let Some(Retry { message, pause_max_ms }) = retry else {
            damage.cause = format!("{}. It cannot be repaired: {why}", damage.cause);
            return Err(damage.refusal(paths));
        };

        if waited >= log_after {
            log_after = waited + LOG_EVERY_MS;
            tracing::error!(why, seconds = waited / 1_000, "{message}");
        }
        pause = pause.min(pause_max_ms);
        // The jitter keeps two members under repair from repeatedly superseding each other's consistency checks.
        let jitter = runtime.entropy().next_u64() % pause;
        clock.sleep(Duration::from_millis(pause + jitter)).await;
        pause *= 2;
    }
}

/// Moves the member's damaged files aside, and replaces them with a WAL that begins with the fetched snapshot.
fn replace<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    damage: &mut Damage,
    fetched: &Fetched,
) -> Result<(), Fault> {
    let disk = runtime.disk();
    let Fetched { identity, source, term, history, snapshot, bytes } = fetched;
    let index = snapshot.meta.last.index;
    let now = runtime.clock().unix_millis() / 1000;
    let keeps_old_files = RepairSpace::new(&disk, paths, damage.evidence).can_keep_old_files(*bytes);
    let old_wal = if keeps_old_files { OldWal::Move } else { OldWal::Delete };
    let evidence = damage.move_aside(&disk, paths, old_wal)?;
    files::keep_snap_db(&disk, paths, &evidence);
    files::copy_back_local_files(&disk, paths, &evidence);

    history_file::store(&disk, paths, *history)?;
    files::keep_body(&disk, paths, index)?;
    snapshot_file::write_snapshot(&disk, &paths.snap, snapshot)?;
    let mut wal = Wal::create(disk.clone(), &paths.wal, *identity, wal_options(options))?;
    // The member may have voted in this term before the damage, so it begins with its vote used.
    let hard = HardState { term: *term, vote: Some(identity.node), commit: index };
    wal.save_snapshot_record(&snapshot.meta, Some(hard))?;
    let mut ledger = Ledger::read(&disk, paths).with_repair(now);
    ledger.index = index.0;
    ledger.write(&disk, paths)?;

    // The snapshot is durable now. Free the space before the marker goes: the next start needs it for the backend.
    if !keeps_old_files {
        damaged_dirs::delete_member_files(&disk, &evidence);
    }
    files::remove_marker(&disk, paths)?;
    files::remove_old_backup(&disk, &evidence);
    damage.step(RepairEvent::Replaced, true);
    let old_files =
        if keeps_old_files { "are kept, and can be deleted" } else { "were deleted to free space" };
    tracing::warn!(
        from = %source, %index, evidence = %evidence.display(),
        "repaired this member from a snapshot; its damaged files {old_files}"
    );
    Ok(())
}
