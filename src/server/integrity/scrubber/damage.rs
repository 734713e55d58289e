//! Handles files that fail their checksums while the member is running. A damaged WAL is made obsolete by a checkpoint.
//! For a damaged backend, `node::Remedy` decides whether the member stops for a repair, waits, or raises an alarm.

use std::time::Duration;

use futures_util::future::join_all;
use tokio::sync::oneshot;

use super::alarm::Until;
use crate::{
    error::{Advice, Fault},
    node::{Condition, PeerHealth, Remedy, RepairEvent},
    runtime::{Clock, PeerNet, Runtime},
    server::{
        api::{LocalMember as _, Requester},
        integrity::{
            calls::{CALL_TIMEOUT, Call, Response},
            checked::CheckedMember,
            repair::RepairSpace,
        },
    },
    storage::{damaged_dirs, snapshot_space},
    types::{Index, Instant, NodeId},
};

const NO_SOURCE: &str =
    "this member's data is damaged, and the other voters are too few to repair it. Nothing was changed.";

/// The interval, in milliseconds, at which a damaged member logs why it is not repaired yet.
const LOG_EVERY_MS: u64 = 60_000;

/// A running member's progress in handling damage that was found in its WAL or backend.
pub(super) struct DamageHandler {
    started_at: Instant,
    /// The first log index after the damaged WAL segments. It is reset to `None` once a checkpoint has reached that
    /// index and the segments are set aside.
    sound_from: Option<Index>,
    /// Completes when a checkpoint has been made and the damaged WAL segments are set aside.
    set_aside: Option<oneshot::Receiver<()>>,
    has_raised_alarm: bool,
    log_at: Instant,
    /// The decision about the damage that was logged last. A different decision is logged immediately.
    logged_remedy: Option<Remedy>,
}

impl DamageHandler {
    pub fn new(started: Instant) -> Self {
        Self {
            started_at: started,
            sound_from: None,
            set_aside: None,
            has_raised_alarm: false,
            log_at: started,
            logged_remedy: None,
        }
    }

    /// Takes the next step in handling WAL or backend damage, if there is any.
    pub async fn advance<R: Runtime>(&mut self, handle: &CheckedMember<R>) {
        free_replaced_files(handle).await;
        let (condition, cause, is_log_damaged) = {
            let findings = handle.integrity.findings();
            (findings.condition(), findings.cause.clone(), findings.is_log_damaged)
        };
        // Start a new segment: startup mistakes damage for a torn write only in the last segment.
        if is_log_damaged && self.sound_from.is_none() {
            self.sound_from = handle.start_wal_segment().await;
        }
        match (condition, self.sound_from) {
            (Condition::Sound | Condition::LogDamaged, Some(index)) => self.checkpoint(handle, index).await,
            (Condition::Sound, None) => self.has_raised_alarm = false,
            (Condition::Damaged, _) => self.self_fence(handle, &cause).await,
            (_, _) => {}
        }
    }

    /// Works towards a backend checkpoint at `index` or later, which makes the damaged WAL segments obsolete. It is
    /// called repeatedly until the checkpoint is done.
    async fn checkpoint<R: Runtime>(&mut self, handle: &CheckedMember<R>, index: Index) {
        if handle.applied() < index && handle.known_leader().is_some() {
            // An idle cluster would never reach `index`, so propose an entry. If this fails, the next step tries again.
            handle.announce().await;
        }
        if handle.applied() >= index && self.set_aside.is_none() {
            self.set_aside = Some(handle.set_log_aside(index));
        }
        let Some(set_aside) = &mut self.set_aside else { return };
        if set_aside.try_recv().is_err() {
            return;
        }

        self.set_aside = None;
        self.sound_from = None;
        handle.integrity.findings().step(RepairEvent::Checkpointed);
        let now = handle.runtime().clock().unix_millis() / 1000;
        if let Err(error) = handle.update_ledger(|ledger| ledger.note_checkpoint(now)) {
            tracing::warn!(%error, "failed to count the repair of the WAL");
        }
    }

    /// Stops the damaged member for a repair, once the other voters keep a quorum without it and the repair can
    /// succeed. Otherwise logs why it waits, or raises CORRUPT.
    async fn self_fence<R: Runtime>(&mut self, handle: &CheckedMember<R>, cause: &str) {
        let remedy = remedy(handle).await;
        let why = match remedy {
            Remedy::SelfFence => match self.check_ready(handle) {
                Ok(()) if can_others_commit(handle).await => {
                    handle.transfer_and_stop(Condition::SelfFenced, cause.into(), Advice::Replace).await;
                    return;
                }
                Ok(()) => "too few of the others have stored a new entry in time".into(),
                Err(fault) => fault.to_string(),
            },
            Remedy::Wait(why) => why.into(),
            Remedy::Alarm(advice) => {
                if !self.has_raised_alarm {
                    let why = format!("{NO_SOURCE} {advice}. The damage: {cause}");
                    self.has_raised_alarm = handle.raise_own_alarm(&why, Until::Agreed).await;
                }
                return;
            }
        };

        let now = handle.runtime().clock().now();
        if self.logged_remedy != Some(remedy) || now >= self.log_at {
            self.logged_remedy = Some(remedy);
            self.log_at = now.after(LOG_EVERY_MS);
            tracing::error!(error = cause, "this member is damaged, and goes on serving for now: {why}");
        }
    }

    /// Returns an error if a repair would be delayed by its rate limit or backoff, or would not fit on the disk.
    fn check_ready<R: Runtime>(&self, handle: &CheckedMember<R>) -> Result<(), Fault> {
        let clock = handle.runtime().clock();
        let options = handle.settings().integrity;
        let ledger = handle.integrity.ledger();
        if !options.repair {
            return Ok(());
        }

        let uptime = Duration::from_millis(clock.now().since(self.started_at));
        let pause = ledger.pause(options.repair_window).saturating_sub(uptime);
        let wait = ledger.wait(clock.unix_millis() / 1000, options.repair_window).max(pause);
        RepairSpace::new(&handle.runtime().disk(), handle.paths(), None).require(handle.db_size(), 0)?;
        if !wait.is_zero() {
            return Err(Fault::Refused(format!(
                "repairs have failed or were frequent, so the next waits {} s",
                wait.as_secs()
            )));
        }
        Ok(())
    }
}

/// Deletes the files that repairs and crash recovery have set aside, while the disk has no space for another copy of
/// the member's data.
async fn free_replaced_files<R: Runtime>(handle: &CheckedMember<R>) {
    let disk = handle.runtime().disk();
    let data_bytes = handle.db_size();
    if snapshot_space::fits(&disk, &handle.paths().member, data_bytes) {
        return;
    }
    let paths = handle.paths().clone();
    let free = move || {
        damaged_dirs::remove_kept_table_files(&disk, &paths);
        damaged_dirs::free_up_space(&disk, &paths, data_bytes + snapshot_space::MARGIN_BYTES, None);
        Some(())
    };
    // This fails only if the member is stopping.
    let _ = handle.integrity.pool.run(Requester::default(), free).await;
}

/// Queries the health of the voter `id`. The voter concludes from the request that this member is damaged.
pub(super) async fn query_health<R: Runtime>(handle: &CheckedMember<R>, id: NodeId) -> (NodeId, PeerHealth) {
    if handle.links().active_since(id).is_none() {
        return (id, PeerHealth::Unreachable);
    }
    if !handle.links().capabilities(id).answers_calls {
        return (id, PeerHealth::Connected);
    }
    let health = match handle.call(id, Call::Health, CALL_TIMEOUT).await {
        Ok(Response::Done) => PeerHealth::Source,
        Ok(Response::Damaged) => PeerHealth::Damaged,
        Ok(_) | Err(_) => PeerHealth::Lagging,
    };
    (id, health)
}

/// Queries the health of the other voters, and decides whether this damaged member stops for a repair, waits, or raises
/// an alarm.
async fn remedy<R: Runtime>(handle: &CheckedMember<R>) -> Remedy {
    let voters: Vec<_> = handle.view().roster.voters().map(|member| member.id).collect();
    let other_voters = voters.iter().copied().filter(|id| *id != handle.id());
    let others = join_all(other_voters.map(|id| query_health(handle, id))).await;
    Remedy::of(handle.id(), voters.len(), &others, handle.settings().integrity.repair)
}

/// Proposes an entry, and returns whether enough other voters store it for this member to stop safely. Without a write,
/// a frozen disk would go unnoticed in an idle cluster.
async fn can_others_commit<R: Runtime>(handle: &CheckedMember<R>) -> bool {
    handle.announce().await && remedy(handle).await == Remedy::SelfFence
}
