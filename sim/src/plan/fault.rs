//! Faults, and what operators do: each with its name, how long it lasts, and whom it hits.

use serde::{Deserialize, Serialize};

use super::link::Link;
use crate::base::units::{Address, Micros};

/// Which member: by place, or by what it is when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Who {
    /// At this address.
    At(Address),
    /// The leader, or any.
    Leader,
    /// One that does not lead.
    Follower,
    /// The one at which the moment came that was waited for; without one, the one that a fault hit last.
    Struck,
    /// The one that joined last.
    Newest,
}

/// Something that happens to a member, as it can be seen from outside: where two steps have to be one, what comes right
/// behind the first tells whether they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Moment {
    /// It asks for votes.
    Campaigns,
    /// It gives its vote.
    Votes,
    /// It takes itself for the leader.
    Leads,
    /// It tells another to take over.
    HandsOver,
    /// It has applied a change of the members.
    Changes,
    /// So has the leader.
    LeaderChanges,
    /// It sends a snapshot.
    SendsSnapshot,
    /// A snapshot has come in.
    GetsSnapshot,
    /// Its tables were replaced by a snapshot.
    Installs,
    /// Its tables were flushed.
    Flushes,
    /// It has removed old revisions.
    Compacts,
    /// An operator asks that it be promoted or removed.
    Asked,
}

impl Moment {
    /// All of them.
    pub const ALL: [Self; 12] = [
        Self::Campaigns,
        Self::Votes,
        Self::Leads,
        Self::HandsOver,
        Self::Changes,
        Self::LeaderChanges,
        Self::SendsSnapshot,
        Self::GetsSnapshot,
        Self::Installs,
        Self::Flushes,
        Self::Compacts,
        Self::Asked,
    ];
}

/// A fault. Each ends by itself, so that any can be left out of a plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum Fault {
    /// A process dies and comes back; with its machine, what was not synced is lost in part.
    Crash { who: Who, power: bool, down: Micros },
    /// The power goes in one of the disk's next operations.
    CrashInDisk { who: Who, operation: u64, down: Micros },
    /// A process dies time after time, `up` after each start. Its wall clock shows the same at each start, as on a machine
    /// without a battery.
    CrashLoop { who: Who, rounds: u8, up: Micros },
    /// All members crash at once.
    CrashAll { power: bool, down: Micros },
    /// A process stands still and knows nothing of it.
    Pause { who: Who, span: Micros },
    /// A member can't be reached, can't reach others, or both.
    Isolate { who: Who, inbound: bool, outbound: bool, span: Micros },
    /// The members fall into two parts: those of `side`, by address, and the others.
    Split { side: Vec<Address>, span: Micros },
    /// Whoever leads is cut off, in a minority, time after time: each leader has entries that the next does not know.
    /// Or leadership goes back to whoever had it, to be cut off anew.
    Seesaw {
        rounds: u8,
        span: Micros,
        #[serde(default)]
        back: bool,
    },
    /// One link is cut, in one direction.
    CutLink { from: Address, to: Address, span: Micros },
    /// What a member sends or is sent stays on its way, also snapshots (`bulk`), and comes in when this ends, in any
    /// order, within `spread`.
    Hold {
        who: Who,
        inbound: bool,
        outbound: bool,
        span: Micros,
        #[serde(default)]
        bulk: bool,
        #[serde(default)]
        spread: Micros,
    },
    /// All links behave like this.
    Weather { link: Link, span: Micros },
    /// The links of one member behave like this.
    Lag { who: Who, inbound: bool, outbound: bool, link: Link, span: Micros },
    /// A disk answers nothing.
    Stall { who: Who, span: Micros },
    /// One of the disk's next operations fails.
    DiskError { who: Who, operation: u64, errno: i32, down: Micros },
    /// A disk is slow.
    SlowDisk { who: Who, sync: (Micros, Micros), span: Micros },
    /// A byte of the log or a snapshot file rots while the member is down, where that may be.
    Rot { who: Who, file: u64, offset: u64, mask: u8, down: Micros },
    /// A sector of the log turns out to have been written over another one; the member is down meanwhile.
    Misdirect { who: Who, from: u64, to: u64, down: Micros },
    /// A member's tables are moved away while it is down. Its log stays.
    LoseTables { who: Who, down: Micros },
    /// A clock runs at another rate.
    ClockRate { who: Who, rate: u64, span: Micros },
    /// A wall clock jumps.
    WallJump { who: Who, by_ms: i64 },
    /// Leadership is handed over.
    MoveLeader { to: Address },
    /// A member is taken out of the cluster, its disk is wiped, and it joins again: as a learner that is promoted, or
    /// as a voter at once.
    Replace { who: Who, learner: bool, down: Micros },
    /// A member joins at a new address, as a learner that is promoted or as a voter.
    Join { learner: bool, promote: bool },
    /// A member is taken out for good. Its process may go on for so long, until it hears of it.
    Leave {
        who: Who,
        #[serde(default)]
        linger: Micros,
    },
    /// A member's peer URLs are set to what they are.
    Update { who: Who },
    /// A member moves to another peer URL: the cluster is told of it, and then the member is started there.
    Move { who: Who, down: Micros },
    /// A member is stopped, and starts with other flags.
    Flags { who: Who, down: Micros, flags: Flags },
    /// A backup is taken, with a pause after each piece, and restored into a new cluster.
    Backup { who: Who, pause: Micros },
    /// No fault, but what makes one felt: clients press on at a member and elsewhere, and wait for nothing.
    /// Some look at that member for what others were told to be written elsewhere; or they renew a lease above all.
    Rush {
        who: Who,
        pause: Micros,
        span: Micros,
        #[serde(default)]
        looks: bool,
        #[serde(default)]
        leases: bool,
    },
    /// A fault that comes right behind the next moment of a kind, but for the first `skip`.
    Trap { on: Moment, skip: u64, after: Micros, what: Box<Fault> },
}

/// What a member may be started with that the others are not.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub struct Flags {
    pub snapshot_entries: u64,
    pub catchup_entries: u64,
    pub segment_bytes: u64,
    pub wals_max: usize,
    pub snapshots_max: usize,
    pub compaction_batch: usize,
    pub watch_queue_max: usize,
}

/// Borrows the field `who` of a fault, mutably if the fault is borrowed so.
macro_rules! target {
    ($fault:expr) => {
        match $fault {
            Self::Crash { who, .. }
            | Self::CrashInDisk { who, .. }
            | Self::CrashLoop { who, .. }
            | Self::Pause { who, .. }
            | Self::Isolate { who, .. }
            | Self::Hold { who, .. }
            | Self::Lag { who, .. }
            | Self::Stall { who, .. }
            | Self::DiskError { who, .. }
            | Self::SlowDisk { who, .. }
            | Self::Rot { who, .. }
            | Self::Misdirect { who, .. }
            | Self::LoseTables { who, .. }
            | Self::ClockRate { who, .. }
            | Self::WallJump { who, .. }
            | Self::Replace { who, .. }
            | Self::Leave { who, .. }
            | Self::Update { who }
            | Self::Move { who, .. }
            | Self::Flags { who, .. }
            | Self::Backup { who, .. }
            | Self::Rush { who, .. } => Some(who),
            Self::CrashAll { .. }
            | Self::Split { .. }
            | Self::Seesaw { .. }
            | Self::CutLink { .. }
            | Self::Weather { .. }
            | Self::MoveLeader { .. }
            | Self::Join { .. }
            | Self::Trap { .. } => None,
        }
    };
}

impl Fault {
    /// Its name, for reports.
    pub const fn name(&self) -> &'static str {
        match self {
            Self::Crash { power: false, .. } => "kill",
            Self::Crash { power: true, .. } => "power loss",
            Self::CrashInDisk { .. } => "power loss in a disk operation",
            Self::CrashLoop { .. } => "crash loop",
            Self::CrashAll { .. } => "all crash",
            Self::Pause { .. } => "pause",
            Self::Isolate { inbound: true, outbound: true, .. } => "isolation",
            Self::Isolate { .. } => "one-way isolation",
            Self::Split { .. } => "partition",
            Self::Seesaw { .. } => "leaders cut off in turn",
            Self::CutLink { .. } => "link cut",
            Self::Weather { .. } => "bad network",
            Self::Lag { .. } => "bad links",
            Self::Stall { .. } => "stalled disk",
            Self::DiskError { .. } => "disk error",
            Self::SlowDisk { .. } => "slow disk",
            Self::Rot { .. } => "rot",
            Self::Misdirect { .. } => "misdirected write",
            Self::LoseTables { .. } => "tables lost",
            Self::ClockRate { .. } => "clock rate",
            Self::WallJump { .. } => "wall clock jump",
            Self::MoveLeader { .. } => "leader moved",
            Self::Replace { .. } => "member replaced",
            Self::Join { .. } => "member joined",
            Self::Leave { .. } => "member left",
            Self::Update { .. } => "member updated",
            Self::Move { .. } => "member moved",
            Self::Flags { .. } => "member with other flags",
            Self::Backup { .. } => "backup",
            Self::Hold { .. } => "messages held",
            Self::Rush { .. } => "rush of clients",
            Self::Trap { .. } => "fault at a moment",
        }
    }

    /// How long it lasts; 0 for what is done at once.
    pub const fn span(&self) -> Micros {
        match self {
            Self::Crash { down, .. }
            | Self::CrashInDisk { down, .. }
            | Self::CrashAll { down, .. }
            | Self::DiskError { down, .. }
            | Self::Rot { down, .. }
            | Self::Misdirect { down, .. }
            | Self::LoseTables { down, .. }
            | Self::Move { down, .. }
            | Self::Flags { down, .. }
            | Self::Replace { down, .. } => *down,
            Self::Pause { span, .. }
            | Self::Isolate { span, .. }
            | Self::Split { span, .. }
            | Self::CutLink { span, .. }
            | Self::Weather { span, .. }
            | Self::Lag { span, .. }
            | Self::Stall { span, .. }
            | Self::SlowDisk { span, .. }
            | Self::Hold { span, .. }
            | Self::Rush { span, .. }
            | Self::ClockRate { span, .. } => *span,
            Self::Seesaw { rounds, span, .. } | Self::CrashLoop { rounds, up: span, .. } => {
                *span * *rounds as Micros
            }
            Self::WallJump { .. }
            | Self::MoveLeader { .. }
            | Self::Join { .. }
            | Self::Leave { .. }
            | Self::Update { .. }
            | Self::Backup { .. }
            | Self::Trap { .. } => 0,
        }
    }

    /// The fault that a trap carries out, or else this fault.
    pub(crate) fn sprung(&self) -> &Self {
        if let Self::Trap { what, .. } = self { what.sprung() } else { self }
    }

    /// The one member that it hits; none if it is not one member's.
    pub const fn who(&self) -> Option<Who> {
        target!(self).copied()
    }

    /// The same fault or trap for another member. None if the fault is not one member's.
    pub(crate) fn aimed_at(&self, who: Who) -> Option<Self> {
        let mut aimed = self.clone();
        match &mut aimed {
            Self::Trap { what, .. } => **what = what.aimed_at(who)?,
            fault => *target!(fault)? = who,
        }
        Some(aimed)
    }
}
