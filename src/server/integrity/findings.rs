//! The state that a member's integrity tasks share: the consistency checks applied from the log, their results, and the
//! snapshots offered to peers that are repairing themselves. The member's workers update it through `hooks`.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{Arc, atomic::AtomicBool},
};

use tokio::sync::{Notify, watch};

use super::{calls::Response, ledger::Ledger};
use crate::{
    error::Fault,
    node::{Condition, RepairEvent, Verdict},
    runtime::{IntegrityOptions, Runtime},
    server::member::{
        BlockingPool,
        hooks::{BackendView, CheckView},
    },
    state::Machine,
    storage::Paths,
    sync::{Mutex, MutexGuard, lock},
    types::{Index, Instant, NodeId},
};

/// The number of recent consistency checks whose digests are kept, so that slower members can still fetch them.
const DIGESTS_MAX: usize = 16;

/// The queue limit of the scrubber's thread, which runs the scrubber's own reads and one job for each peer under
/// repair.
const JOBS_MAX: usize = 16;

/// The progress of a peer's request for a snapshot to repair itself from.
pub(super) enum Offer<R: Runtime> {
    /// The consistency check for the repair was proposed with this request id, and is not applied yet.
    Proposed(u64),
    /// The consistency check for the repair was applied at this log index. The offer waits for the result of that check
    /// or of a later one.
    Wanted(Index),
    /// The snapshot is ready: a view of the backend at this log index, whose contents a majority has confirmed.
    Made(Index, Arc<BackendView<R>>),
    /// No snapshot can be offered, for the given reason.
    Refused(String),
}

/// The snapshot offer for a peer that is repairing itself.
pub(super) struct PeerOffer<R: Runtime> {
    pub offer: Offer<R>,
    /// The time of the peer's last request.
    pub requested_at: Instant,
}

pub(crate) struct Integrity<R: Runtime> {
    /// The thread that performs the disk reads for consistency checks and for repairs of other members.
    pub(super) pool: BlockingPool,
    /// Wakes the scrubber task when a consistency check entry has been applied.
    pub(super) wake: Notify,
    /// Wakes the task that handles the state hash mismatches in [`Findings::outvoted`].
    pub(super) outvoted: Notify,
    /// Notified when the backend is found damaged. It wakes the task that transfers leadership to another member.
    pub(super) damaged: Notify,
    /// The log index of the most recently applied consistency check.
    pub(super) newest: watch::Sender<Index>,
    /// The log index and the result of the most recently finished consistency check.
    pub(super) verdict: watch::Sender<(Index, Verdict)>,
    /// Whether the member has a valid state hash, the running checksum of applied entries that members compare.
    pub hash_known: AtomicBool,
    findings: Mutex<Findings<R>>,
}

pub(super) struct Findings<R: Runtime> {
    /// The backend view of the most recently applied consistency check, until the scrubber picks it up.
    pub due: Option<CheckView<R>>,
    /// The log index and the digest of recent consistency checks, newest first. The digest is `None` if it could not be
    /// computed.
    digests: VecDeque<(Index, Option<u64>)>,
    /// The snapshot offer for each peer that is repairing itself.
    pub offers: BTreeMap<NodeId, PeerOffer<R>>,
    condition: Condition,
    /// Whether self-repair is enabled (`--auto-repair`).
    repairs: bool,
    /// The message of the most recent error that revealed damaged data.
    pub cause: String,
    /// Whether the last scrubber pass found WAL damage that no checkpoint has made obsolete since.
    pub is_log_damaged: bool,
    pub ledger: Ledger,
    /// The members whose state hash differs from a quorum's, each with the log index of the mismatch. An item is
    /// removed when it is handled.
    pub outvoted: BTreeMap<NodeId, Index>,
    /// The applied index of the backend when it was opened or installed from a snapshot. Check results for earlier
    /// indexes don't apply to this backend.
    pub opened_at: Index,
    /// The log index by which a consistency check had first confirmed that the current backend matches the majority's
    /// data. `None` if no check has confirmed that.
    pub agreed_by: Option<Index>,
    /// Whether a consistency check that was run for a backup has found that the current backend differs from another
    /// member's.
    pub is_disputed: bool,
}

impl<R: Runtime> Findings<R> {
    pub fn condition(&self) -> Condition {
        self.condition
    }

    /// Records that a consistency check between the log indexes `from` and `until` found this member's data to match
    /// the majority's.
    pub fn note_agreement(&mut self, from: Index, until: Index) {
        if from >= self.opened_at {
            self.agreed_by.get_or_insert(until);
        }
    }

    /// Applies `event` to the member's damage state (`Condition`), and returns the resulting state.
    pub fn step(&mut self, event: RepairEvent) -> Condition {
        match event {
            RepairEvent::Scrubbed { log, .. } => self.is_log_damaged = log,
            RepairEvent::Checkpointed => self.is_log_damaged = false,
            _ => {}
        }
        self.condition = self.condition.after(event, self.repairs);
        self.condition
    }
}

impl<R: Runtime> Integrity<R> {
    pub fn new(
        runtime: &R,
        options: IntegrityOptions,
        paths: &Paths,
        machine: &Machine<R::Backend>,
    ) -> Arc<Self> {
        let findings = Findings {
            due: None,
            digests: VecDeque::new(),
            offers: BTreeMap::new(),
            condition: Condition::Sound,
            repairs: options.repair,
            cause: String::new(),
            is_log_damaged: false,
            ledger: Ledger::read(&runtime.disk(), paths),
            outvoted: BTreeMap::new(),
            opened_at: machine.applied(),
            agreed_by: None,
            is_disputed: false,
        };
        Arc::new(Self {
            pool: BlockingPool::start(runtime, "scrubber", 1, JOBS_MAX),
            wake: Notify::new(),
            outvoted: Notify::new(),
            damaged: Notify::new(),
            newest: watch::Sender::new(Index(0)),
            verdict: watch::Sender::new((Index(0), Verdict::Unknown)),
            hash_known: AtomicBool::new(machine.state_hash().is_some()),
            findings: Mutex::new(findings),
        })
    }

    pub(super) fn findings(&self) -> MutexGuard<'_, Findings<R>> {
        lock(&self.findings)
    }

    pub fn ledger(&self) -> Ledger {
        self.findings().ledger.clone()
    }

    /// Records a failed backend read that the member can survive. If `fault` is corruption, the member is marked as
    /// damaged.
    pub(super) fn note_failed_read(&self, fault: &Fault) {
        if let Fault::Corrupt(text) = fault {
            let mut findings = self.findings();
            findings.cause.clone_from(text);
            findings.step(RepairEvent::Found(Condition::Damaged));
            self.damaged.notify_one();
        }
    }

    /// Passes the consistency check entry with request id `id`, just applied at `index`, to the scrubber. It supersedes
    /// any check that is still in progress.
    pub(super) fn begin(&self, id: u64, index: Index, moment: CheckView<R>) {
        let mut findings = self.findings();
        for PeerOffer { offer, .. } in findings.offers.values_mut() {
            if matches!(offer, Offer::Proposed(proposed) if *proposed == id) {
                *offer = Offer::Wanted(index);
            }
        }
        let superseded = findings.due.replace(moment);
        self.newest.send_replace(index);
        // Dropping the last reference to a replaced backend closes it, which must not happen under the lock.
        drop(findings);
        drop(superseded);
        self.wake.notify_one();
    }

    pub(super) fn keep_digest(&self, index: Index, digest: Option<u64>) {
        let mut findings = self.findings();
        findings.digests.push_front((index, digest));
        findings.digests.truncate(DIGESTS_MAX);
    }

    /// Returns the response to a peer's request for the digest of the consistency check at `index`. `applied` is this
    /// member's applied index, read before this call.
    pub(super) fn digest(&self, index: Index, applied: Index) -> Response {
        let findings = self.findings();
        match findings.digests.iter().find(|(at, _)| *at == index) {
            Some((_, Some(digest))) => Response::Digest(*digest),
            None if *self.newest.borrow() == index => Response::Pending,
            None if applied < index => Response::Behind,
            Some((_, None)) if findings.condition == Condition::Damaged => Response::Damaged,
            Some((_, None)) | None => Response::Refused("it has no digest of that check".into()),
        }
    }

    /// Records that the state hash of `member` at `index` differs from a quorum's, and wakes the task that handles such
    /// mismatches.
    pub(super) fn note_outvoted(&self, member: NodeId, index: Index) {
        self.findings().outvoted.insert(member, index);
        self.outvoted.notify_one();
    }
}
