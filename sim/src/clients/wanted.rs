//! A watch that a client wants to have, and its state on the client's current stream. [`super::stream`] creates,
//! cancels and resumes these watches.

use kontiki::wire::etcdserverpb as pb;

use crate::base::units::Micros;

/// A watch that a client keeps open, and resumes on a new stream whenever the current one breaks.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// The request that creates the watch. Its `start_revision` advances with each response, so that the watch can be
    /// resumed.
    pub(super) create: pb::WatchCreateRequest,
    /// The delay between the preceding watch's scheduled creation and the first create request of this watch.
    pub(super) wait: Micros,
    /// How long after its creation the client cancels the watch, if it does.
    pub(super) cancel: Option<Micros>,
    /// Whether the watch restarts at the compacted revision after a compaction has canceled it.
    pub(super) again: bool,
    pub(super) phase: Phase,
    /// The watch's index in `History::watches` on the previous stream, if it is being resumed.
    pub(super) before: Option<u64>,
    /// The watches that reuse this watch's id, one after another. Each is created once the cancel request of its
    /// predecessor has been sent.
    pub(super) successors: Vec<Wanted>,
}

/// Where a watch is in its life on the current stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The watch's create request is to be sent at this time.
    Due(Micros),
    /// The create request has been sent, but not answered. Holds the watch's index in the history.
    Requested(u64),
    /// The watch is active. Holds its index in the history, its watch id, and the time at which the client will cancel
    /// it, if any.
    Live(u64, i64, Option<Micros>),
    /// The client has sent a cancel request, and awaits the confirmation. Holds the watch's index in the history and
    /// its watch id.
    Canceling(u64, i64),
    /// The watch was canceled or rejected, and will not be resumed.
    Done,
}

impl Wanted {
    /// Creates a watch that starts at once and is never canceled by the client.
    pub fn new(create: pb::WatchCreateRequest) -> Self {
        Self {
            create,
            wait: 0,
            cancel: None,
            again: false,
            phase: Phase::Due(0),
            before: None,
            successors: Vec::new(),
        }
    }

    /// Creates a watch that starts `wait` after the preceding one in the list, and is canceled `cancel` after its
    /// creation. If `again` is set and a compaction cancels the watch, it restarts at the compacted revision.
    pub fn later(create: pb::WatchCreateRequest, wait: Micros, cancel: Option<Micros>, again: bool) -> Self {
        Self { wait, cancel, again, ..Self::new(create) }
    }

    /// Makes the watch request the watch id `id`. If there are `successors` that reuse this id, the watch is canceled
    /// once the duration `after` has passed since its creation.
    pub(super) fn sharing(mut self, id: i64, after: Micros, successors: Vec<Self>) -> Self {
        self.create.watch_id = id;
        if !successors.is_empty() {
            self.cancel = Some(after);
        }
        Self { successors, ..self }
    }

    /// Returns the id that the member has given the watch, or `None` if the watch is not active on the current stream.
    pub(super) const fn watch_id(&self) -> Option<i64> {
        match self.phase {
            Phase::Live(_, id, _) | Phase::Canceling(_, id) => Some(id),
            Phase::Due(_) | Phase::Requested(_) | Phase::Done => None,
        }
    }

    /// Returns the watch's index in `History::watches`, or `None` if it is not on the current stream.
    pub(super) const fn history_index(&self) -> Option<u64> {
        match self.phase {
            Phase::Requested(log) | Phase::Live(log, ..) | Phase::Canceling(log, _) => Some(log),
            Phase::Due(_) | Phase::Done => None,
        }
    }
}
