//! Self-repair: a member whose data are damaged, or are not the majority's, replaces them by another member's.
//!
//! It does so before it starts, so it serves nobody, and neither votes nor acknowledges meanwhile:
//!
//! ```text
//!   damaged member                         a healthy member
//!   BeginRepair ─────────────────────────▶ commits a check; compares its contents there with the others'
//!   Offer ◀─────────────────────────────── the snapshot at the check, if a majority has it; its current term
//!   Rows … ◀────────────────────────────── into a file
//!   moves its WAL and backend aside, and writes a WAL that begins with that snapshot, in that term, with a vote for itself
//! ```
//!
//! **Why no promise is broken.** The member may have forgotten terms, votes and acknowledgements; as in protocol-aware
//! recovery (Alagappan et al., FAST 2018), it never acts on what is left of them. That paper and TigerBeetle keep copies of
//! the term and vote, and fetch single entries. Here the check does the work of both. It was created after the member had
//! stopped, so a quorum Q *without* the member has committed it. Let T be the term of the source afterwards.
//!
//! - *Acknowledgements.* Every entry that was committed with the member's help lies before the check, and so is in the
//!   snapshot. A leader of term T appended the check, or was elected with it, after the member's last acknowledgement. So what
//!   it has counted for the member ends before the snapshot, and no leader needs to know of the repair. Leaders of earlier
//!   terms are refused from now on.
//! - *Votes up to T.* The member begins in T with its vote used, so it gives no second one.
//! - *Votes after T.* A candidate that got one had asked before the check existed, so its log lacks the check. No member of Q
//!   had passed T when it acknowledged the check, and none votes for such a log afterwards. Each quorum has a member of Q. So
//!   that election is lost for good, and a second vote in its term can't make two leaders.
//!
//! A crash at any step leaves the marker (`files`), and the next start begins again with a new check.

mod fetch;
mod files;
mod identify;

use std::time::Duration;

pub(super) use self::fetch::REMOVED;
pub(crate) use self::files::{Ledger, is_marked};
use self::{
    fetch::{Failure, Fetched},
    files::Damage,
};
use super::{boot, context::Shared, exit::Exit};
use crate::{
    error::{Fault, REPLACE_OR_SALVAGE},
    raft::HardState,
    runtime::{Clock, Entropy, IntegrityOptions, PeerNet, Runtime},
    server::settings::MemberOptions,
    storage::{
        Paths, snapshot_file,
        wal::{self, Identity, Wal},
    },
};

/// Ends the text of the fault with which a member stops for a repair.
const AT_NEXT_START: &str = "The member repairs itself from the others when it starts again";

/// The pause between two attempts: the first, and the longest.
const PAUSE_MS: (u64, u64) = (200, 2_000);

/// How long a member that can still run tries, before it goes on with its own data.
const PATIENCE_MS: u64 = 30_000;

/// After how long the wait is first logged, and how often then.
const LOG_AFTER_MS: (u64, u64) = (5_000, 60_000);

impl Exit {
    /// Whether the member has stopped for a repair. Start it again, and it repairs itself.
    pub fn awaits_repair(&self) -> bool {
        matches!(self, Self::Fault(Fault::Corrupt(text)) if text.ends_with(AT_NEXT_START))
    }
}

/// The text of a fault without its advice to an operator.
pub(super) fn cause_of(text: &str) -> &str {
    let advice = [". Nothing was changed", ". Stop this member", ": put the ", "; put the ", ": move the "];
    let end = advice.into_iter().chain([REPLACE_OR_SALVAGE]).filter_map(|advice| text.find(advice)).min();
    text[..end.unwrap_or(text.len())].trim_end_matches(['.', ' '])
}

impl<R: Runtime> Shared<R> {
    /// Whether repairs are on, the others can be a quorum, and one of them can be the source.
    pub(super) fn can_be_repaired(&self) -> bool {
        let view = self.facts.view();
        let mut others = view.roster.members().filter(|member| member.id != self.me);
        self.integrity.options.repair
            && identify::others_are_a_quorum(self.me, view.roster.members())
            && others.any(|member| self.peers.answers_calls(member.id))
    }

    /// If the member stops because of damage and can be repaired, this leaves the marker for its next start.
    pub(super) fn prepare_repair(&self, exit: Exit) -> Exit {
        let Exit::Fault(Fault::Corrupt(text)) = &exit else { return exit };
        let (differs, needs_operator) = {
            let findings = self.integrity.findings();
            (findings.differs, findings.needs_operator)
        };
        if needs_operator || !self.can_be_repaired() {
            return exit;
        }
        let identity = Identity { node: self.me, cluster: self.cluster };
        let (view, applied) = (self.facts.view(), self.facts.applied());
        let mut damage = Damage::new(cause_of(text), Some(identity), applied, view.roster.members());
        damage.can_run = !differs;
        if let Err(error) = damage.write(&self.runtime.disk(), &self.paths) {
            tracing::error!(%error, "failed to prepare a repair");
            return exit;
        }
        Exit::Fault(Fault::corrupt(format!("{}. {AT_NEXT_START}", damage.cause)))
    }
}

/// Boots the member. If it is damaged, it is repaired first, and `repairing` is called before that.
pub(super) async fn boot_repaired<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    repairing: &(dyn Fn() + Sync),
) -> Result<boot::Booted<R>, Fault> {
    let disk = runtime.disk();
    let repairs = runtime.integrity().repair && !options.force_new_cluster;
    loop {
        let damage = match Damage::read(&disk, paths)? {
            Some(damage) if repairs => damage,
            marked => {
                marked.map_or(Ok(()), |damage| damage.give_up(&disk, paths))?;
                match boot::boot(runtime, options, paths).await {
                    Err(Fault::Corrupt(text)) if repairs => {
                        identify::of_directory(runtime, options, paths, cause_of(&text))
                            .ok_or(Fault::Corrupt(text))?
                    }
                    booted => return booted,
                }
            }
        };
        wal::check_unused(&disk, &paths.wal)?;
        tracing::error!(
            error = damage.cause,
            "this member's data is damaged; repairing it from the other members"
        );
        repairing();
        repair(runtime, options, paths, damage).await?;
    }
}

/// Tries until the member is repaired, or is to go on with its own data. The marker is gone then.
async fn repair<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    mut damage: Damage,
) -> Result<(), Fault> {
    let (clock, disk) = (runtime.clock(), runtime.disk());
    wait_for_turn(runtime, paths).await;
    let began = clock.now();
    let (mut pause, mut log_after) = (PAUSE_MS.0, LOG_AFTER_MS.0);
    loop {
        let why = match fetch::snapshot(runtime, options, paths, &mut damage).await {
            Ok(fetched) => return replace(runtime, options, paths, damage, &fetched),
            Err(Failure::Later(why)) => why,
            Err(Failure::Never(fault)) => {
                // If files were moved already, the marker stays.
                let _ = damage.give_up(&disk, paths);
                return Err(fault);
            }
        };
        let waited = clock.now().since(began);
        if damage.can_run && waited >= PATIENCE_MS {
            tracing::warn!(why, "no member can repair this one now; starting it with its own data");
            return damage.give_up(&disk, paths);
        }
        if waited >= log_after {
            log_after = waited + LOG_AFTER_MS.1;
            tracing::error!(
                why,
                seconds = waited / 1_000,
                "the repair waits for a majority of the voters that are up without this member and agree on their data. \
                 Start the other members. If they are lost, stop this one and keep its directory: `kontiki utl salvage` \
                 saves what is left as a backup"
            );
        }
        // Two members under repair must not keep overtaking each other's checks.
        clock.sleep(Duration::from_millis(pause + runtime.entropy().next_u64() % pause)).await;
        pause = (2 * pause).min(PAUSE_MS.1);
    }
}

/// Waits while the member has been repaired too often lately.
async fn wait_for_turn<R: Runtime>(runtime: &R, paths: &Paths) {
    let clock = runtime.clock();
    let ledger = Ledger::read(&runtime.disk(), paths);
    let wait = ledger.wait(clock.unix_millis() / 1000, runtime.integrity().repair_window);
    if !wait.is_zero() {
        tracing::error!(
            seconds = wait.as_secs(),
            "this member has just been repaired {} times, so its disk or memory is probably faulty; it waits before the \
             next repair. Move it to another machine",
            IntegrityOptions::REPAIRS_MAX
        );
        clock.sleep(wait).await;
    }
}

/// Moves the member's files aside, and puts a WAL in their place that begins with the fetched snapshot.
fn replace<R: Runtime>(
    runtime: &R,
    options: &MemberOptions,
    paths: &Paths,
    mut damage: Damage,
    fetched: &Fetched,
) -> Result<(), Fault> {
    let (disk, Fetched { identity, source, term, snapshot }) = (runtime.disk(), fetched);
    let (index, now) = (snapshot.meta.last.index, runtime.clock().unix_millis() / 1000);
    let evidence = damage.move_aside(&disk, paths)?;
    files::keep_notes(&disk, paths, &evidence);
    files::keep_body(&disk, paths, index)?;
    snapshot_file::write_snapshot(&disk, &paths.snap, snapshot)?;
    let mut wal = Wal::create(disk.clone(), &paths.wal, *identity, boot::wal_options(options))?;
    let hard = HardState { term: *term, vote: Some(identity.node), commit: index };
    wal.save_snapshot_record(&snapshot.meta, Some(hard))?;
    Ledger { index: index.0, ..Ledger::read(&disk, paths).with_repair(now) }.write(&disk, paths)?;
    files::unmark(&disk, paths)?;
    tracing::warn!(
        from = %source, %index, evidence = %evidence.display(),
        "repaired this member from a snapshot; its damaged files are kept, and can be deleted"
    );
    Ok(())
}
