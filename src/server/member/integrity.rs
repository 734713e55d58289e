//! What the parts of a member that check its data share: the checks that the log has brought, their results, and the
//! states that are offered to members under repair.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use tokio::sync::{Notify, watch};

use super::{blocking_pool::BlockingPool, calls::Response};
use crate::{
    raft::StateHash,
    runtime::{IntegrityOptions, Runtime},
    state::{Check, State},
    storage::Backend,
    sync::{Mutex, MutexGuard, lock},
    types::{Index, Instant, NodeId},
};

/// For how many checks the digests are kept, for members that take longer.
const DIGESTS_MAX: usize = 16;

/// How many jobs may wait for the scrubber's thread: its own, and one for each member under repair.
const JOBS_MAX: usize = 16;

/// Added to the index of a state hash that was started anew. An earlier release goes on with the old hash, and so never has
/// one to compare with.
const RESTARTED: u64 = 1 << 61;

pub(super) type View<R> = <<R as Runtime>::Backend as Backend>::View;

/// The tables at one moment, and the state that they are of.
pub(super) struct Moment<R: Runtime> {
    pub view: Arc<View<R>>,
    pub state: Arc<State<R::Backend>>,
    /// The entry that has asked for it, if one has.
    pub check: Option<(Index, Check)>,
}

/// How far a member's wish for a repair has come.
pub(super) enum Offer<R: Runtime> {
    /// It waits for the check with this request id.
    Proposed(u64),
    /// That check has this index. The result of a later one will do, too.
    Wanted(Index),
    /// A majority has these tables, at this index.
    Made(Index, Arc<View<R>>),
    /// There is none, and why.
    Refused(String),
}

pub(crate) struct Integrity<R: Runtime> {
    pub options: IntegrityOptions,
    /// The thread that reads for checks and for repairs of other members.
    pub(super) pool: BlockingPool,
    /// Wakes the scrubber.
    pub(super) wake: Notify,
    /// Wakes the task that acts on [`Findings::outvoted`].
    pub(super) outvoted: Notify,
    /// The index of the newest check that was applied.
    pub(super) newest: watch::Sender<Index>,
    /// Whether the member has a state hash.
    pub hash_known: AtomicBool,
    findings: Mutex<Findings<R>>,
}

pub(super) struct Findings<R: Runtime> {
    /// The newest check, until the scrubber takes it.
    pub due: Option<Moment<R>>,
    /// The last checks' digests. None for one that could not be made.
    digests: VecDeque<(Index, Option<u64>)>,
    /// For each member under repair, with when it last asked.
    pub offers: BTreeMap<NodeId, (Offer<R>, Instant)>,
    /// The damage that the last pass has found.
    pub damage: Option<String>,
    /// Members whose state hash is not a quorum's, and where, until that is acted on.
    pub outvoted: BTreeMap<NodeId, Index>,
    /// The index that the tables had when they were opened. What is said of earlier ones is not about them.
    pub opened_at: Index,
    /// Whether the member stops because its data are not the majority's.
    pub differs: bool,
    /// Whether it stops for a cause that a repair must not cover up.
    pub needs_operator: bool,
}

impl<R: Runtime> Integrity<R> {
    pub fn new(runtime: &R, applied: Index, hash_known: bool) -> Self {
        let findings = Findings {
            due: None,
            digests: VecDeque::new(),
            offers: BTreeMap::new(),
            damage: None,
            outvoted: BTreeMap::new(),
            opened_at: applied,
            differs: false,
            needs_operator: false,
        };
        Self {
            options: runtime.integrity(),
            pool: BlockingPool::start(runtime, "scrubber", 1, JOBS_MAX),
            wake: Notify::new(),
            outvoted: Notify::new(),
            newest: watch::Sender::new(Index(0)),
            hash_known: AtomicBool::new(hash_known),
            findings: Mutex::new(findings),
        }
    }

    pub(super) fn findings(&self) -> MutexGuard<'_, Findings<R>> {
        lock(&self.findings)
    }

    /// The check with the request id `id` was applied. It takes the place of any that is still under way.
    pub(super) fn begin(&self, id: u64, index: Index, moment: Moment<R>) {
        let mut findings = self.findings();
        for (offer, _) in findings.offers.values_mut() {
            if matches!(offer, Offer::Proposed(proposed) if *proposed == id) {
                *offer = Offer::Wanted(index);
            }
        }
        let before = findings.due.replace(moment);
        self.newest.send_replace(index);
        // The last holder of replaced tables closes them, which must not happen under the lock.
        drop(findings);
        drop(before);
        self.wake.notify_one();
    }

    /// A snapshot has replaced the tables.
    pub(super) fn installed(&self, index: Index, hash_known: bool) {
        self.findings().opened_at = index;
        self.hash_known.store(hash_known, Relaxed);
    }

    pub(super) fn keep_digest(&self, index: Index, digest: Option<u64>) {
        let digests = &mut self.findings().digests;
        digests.push_front((index, digest));
        digests.truncate(DIGESTS_MAX);
    }

    /// The response to a request for the digest at `index`, by a member that had `applied` so far before this call.
    pub(super) fn digest(&self, index: Index, applied: Index) -> Response {
        match self.findings().digests.iter().find(|(at, _)| *at == index) {
            Some((_, Some(digest))) => Response::Digest(*digest),
            None if *self.newest.borrow() == index => Response::Pending,
            None if applied < index => Response::Behind,
            Some((_, None)) | None => Response::Refused("it has no digest of that check".into()),
        }
    }

    /// The state hash of `member` at `index` is not a quorum's.
    pub(super) fn note_outvoted(&self, member: NodeId, index: Index) {
        self.findings().outvoted.insert(member, Index(index.0 & !RESTARTED));
        self.outvoted.notify_one();
    }

    /// The fault that is reported next does not lead to a repair.
    pub fn leave_to_operator(&self) {
        self.findings().needs_operator = true;
    }
}

/// A state hash that was started anew, as peers are told of it.
pub(super) fn as_restarted(state_hash: StateHash) -> StateHash {
    StateHash { index: Index(state_hash.index.0 | RESTARTED), ..state_hash }
}
