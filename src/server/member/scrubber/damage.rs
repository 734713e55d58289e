//! What a running member does about files that fail their checksums. `node::Remedy` decides.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::{
    super::{
        calls::{Call, QUICK, Response},
        handle::Handle,
        jobs::{LogJob, MaintenanceJob},
        repair::cause_of,
    },
    alarm::Until,
};
use crate::{
    error::Fault,
    node::{Condition, PeerHealth, Remedy, RepairEvent},
    runtime::{Clock, PeerNet, Runtime},
    server::api::MemberApi as _,
    storage::{Disk as _, snapshot_body::ROOM_MIN},
    types::{Index, Instant},
};

const NO_SOURCE: &str = "this member's data is damaged, and the other voters are too few to repair it. Nothing was changed. \
     Add members, or save a snapshot while it still runs, or take a backup, and restore that";

/// How often a damaged member says why it is not repaired yet.
const LOG_EVERY_MS: u64 = 60_000;

/// How far a member has come with its damage.
pub(super) struct Treatment {
    started: Instant,
    /// The first index after the damaged segments of the WAL, until a checkpoint there has set them aside.
    sound_from: Option<Index>,
    /// Completes when that has happened.
    set_aside: Option<oneshot::Receiver<()>>,
    has_raised_alarm: bool,
    log_at: Instant,
}

impl Treatment {
    pub fn new(started: Instant) -> Self {
        Self { started, sound_from: None, set_aside: None, has_raised_alarm: false, log_at: started }
    }

    /// Takes the next step, if there is damage.
    pub async fn advance<R: Runtime>(&mut self, handle: &Handle<R>) {
        let (condition, cause, is_log_damaged) = {
            let findings = handle.shared.integrity.findings();
            (findings.condition(), findings.cause.clone(), findings.is_log_damaged)
        };
        // In a segment that is not the last, no start takes the damage for a torn write.
        if is_log_damaged && self.sound_from.is_none() {
            let (reply, cut) = oneshot::channel();
            handle.shared.log.upgrade().inspect(|log| drop(log.send(LogJob::Cut(reply))));
            self.sound_from = cut.await.ok();
        }
        match (condition, self.sound_from) {
            (Condition::Sound | Condition::LogDamaged, Some(index)) => self.checkpoint(handle, index).await,
            (Condition::Sound, None) => self.has_raised_alarm = false,
            (Condition::Damaged, _) => self.withdraw(handle, &cause).await,
            (_, _) => {}
        }
    }

    /// Has a checkpoint made at `index` or later, which makes the damaged segments needless.
    async fn checkpoint<R: Runtime>(&mut self, handle: &Handle<R>, index: Index) {
        let shared = &handle.shared;
        if shared.facts.applied() < index && shared.facts.leader.borrow().is_some() {
            // An idle cluster would not get there. If this fails, the next step tries again.
            handle.announce().await;
        }
        if shared.facts.applied() >= index && self.set_aside.is_none() {
            let (reply, done) = oneshot::channel();
            shared.log.upgrade().inspect(|log| drop(log.send(LogJob::SetAside(index, reply))));
            drop(shared.maintenance.send(MaintenanceJob::Checkpoint));
            self.set_aside = Some(done);
        }
        if self.set_aside.take_if(|done| done.try_recv().is_ok()).is_none() {
            return;
        }
        self.sound_from = None;
        shared.integrity.findings().step(RepairEvent::Checkpointed);
        let now = shared.runtime.clock().unix_millis() / 1000;
        if let Err(error) = shared.update_ledger(|ledger| ledger.note_checkpoint(now)) {
            tracing::warn!(%error, "failed to count the repair of the WAL");
        }
    }

    /// Stops for a repair, once the others can do without this member and the repair can succeed.
    async fn withdraw<R: Runtime>(&mut self, handle: &Handle<R>, cause: &str) {
        let shared = &handle.shared;
        let why = match remedy(handle).await {
            Remedy::Withdraw => match self.check_ready(handle) {
                Ok(()) if others_commit(handle).await => {
                    return handle.stop_for(Condition::Withdrawn, cause).await;
                }
                Ok(()) => "too few of the others have stored a new entry in time".into(),
                Err(fault) => fault.to_string(),
            },
            Remedy::Wait(why) => why.into(),
            Remedy::Alarm => {
                let why = format!("{NO_SOURCE}. The damage: {}", cause_of(cause));
                self.has_raised_alarm =
                    self.has_raised_alarm || handle.raise_own_alarm(&why, Until::Agreed).await;
                return;
            }
        };
        let now = shared.runtime.clock().now();
        if now >= self.log_at {
            self.log_at = now.after(LOG_EVERY_MS);
            tracing::error!(
                error = cause_of(cause),
                "this member is damaged, and goes on serving for now: {why}"
            );
        }
    }

    /// Fails if a repair would have to wait, or would not fit on the disk.
    fn check_ready<R: Runtime>(&self, handle: &Handle<R>) -> Result<(), Fault> {
        let shared = &handle.shared;
        let (clock, options, ledger) =
            (shared.runtime.clock(), shared.integrity.options, shared.integrity.ledger());
        if !options.repair {
            return Ok(());
        }
        let ran = Duration::from_millis(clock.now().since(self.started));
        let pause = ledger.pause(options.repair_window).saturating_sub(ran);
        let wait = ledger.wait(clock.unix_millis() / 1000, options.repair_window).max(pause);
        let free = shared.runtime.disk().room(&shared.paths.snap);
        let free = free.map_err(|error| Fault::io("check free disk space", error))?;
        // The snapshot, and the backend that is made of it.
        let needed = ROOM_MIN + 2 * handle.db_size();
        if free < needed {
            let data = shared.paths.data.display();
            Err(Fault::Refused(format!(
                "a repair needs {needed} bytes in {data}, and {free} are free. Free up disk space"
            )))
        } else if !wait.is_zero() {
            Err(Fault::Refused(format!(
                "repairs have failed or were frequent, so the next waits {} s",
                wait.as_secs()
            )))
        } else {
            Ok(())
        }
    }
}

/// Asks the other voters for their health.
async fn remedy<R: Runtime>(handle: &Handle<R>) -> Remedy {
    let shared = &handle.shared;
    let health = async |id| match shared.peers.active_since(id) {
        None => (id, PeerHealth::Unreachable),
        Some(_) if !shared.peers.answers_calls(id) => (id, PeerHealth::Connected),
        Some(_) => match handle.call(id, Call::Health, QUICK).await {
            Ok(Response::Done) => (id, PeerHealth::Source),
            Ok(Response::Damaged) => (id, PeerHealth::Damaged),
            Ok(_) | Err(_) => (id, PeerHealth::Unreachable),
        },
    };
    let voters: Vec<_> = shared.facts.view().roster.voters().map(|member| member.id).collect();
    let others = join_all(voters.iter().copied().filter(|id| *id != shared.me).map(health)).await;
    Remedy::of(shared.me, voters.len(), &others, shared.integrity.options.repair)
}

/// Whether enough voters store a new entry. In an idle cluster, a frozen disk would not show.
async fn others_commit<R: Runtime>(handle: &Handle<R>) -> bool {
    handle.announce().await && remedy(handle).await == Remedy::Withdraw
}
