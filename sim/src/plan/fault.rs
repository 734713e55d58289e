//! The faults and operator actions that a plan can contain, with their targets, triggers and durations. They are plain
//! data: `swarm` draws them, and the `nemesis` module injects them during a run.

use serde::{Deserialize, Serialize};

use super::link::Link;
use crate::base::units::{Address, Micros};

/// The member that a fault targets, given by address or by its role at the time when the fault begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Who {
    /// The member at this address.
    At(Address),
    /// The current leader, or the first member if there is no leader.
    Leader,
    /// A random member that is not the leader.
    Follower,
    /// Inside a [`Fault::Trap`], the member at which the trigger fired. Otherwise, the member that the most recent
    /// fault hit.
    Struck,
    /// The member that joined last.
    Newest,
}

/// An event at a member that can trigger a [`Fault::Trap`]. Where two steps of a member must be atomic, a fault right
/// after the first step shows whether they are.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Moment {
    /// A member sends a vote request (not a pre-vote).
    Campaigns,
    /// A member grants a vote (not a pre-vote).
    Votes,
    /// A member becomes the leader, in its own view.
    Leads,
    /// A leader sends `TimeoutNow` to transfer its leadership.
    HandsOver,
    /// A member has applied a membership change.
    Changes,
    /// The leader has applied a membership change.
    LeaderChanges,
    /// A member sends a snapshot.
    SendsSnapshot,
    /// A member has received a snapshot.
    GetsSnapshot,
    /// A member has replaced its backend with a snapshot.
    Installs,
    /// A member has flushed its backend.
    Flushes,
    /// A member has removed compacted revisions from its backend.
    Compacts,
    /// An operator requests that a member be promoted or removed.
    Asked,
}

impl Moment {
    /// All variants of [`Moment`].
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

/// A fault or an operator's action that a plan injects. Each one ends by itself, so any of them can be removed from a
/// plan.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
#[allow(missing_docs)]
pub enum Fault {
    /// A member's process is killed, and restarts after `down`. With `power`, its machine loses power too, and some
    /// unsynced writes are lost.
    Crash { who: Who, power: bool, down: Micros },
    /// A member loses power during a disk operation, `operation` operations from now. It restarts after `down`.
    CrashInDisk { who: Who, operation: u64, down: Micros },
    /// A member is killed and restarted `rounds` times, and runs for `up` each time. Its wall clock shows the same time
    /// at each start, as on a machine without a clock battery.
    CrashLoop { who: Who, rounds: u8, up: Micros },
    /// All members crash at once, and restart after `down`. With `power`, their machines lose power too.
    CrashAll { power: bool, down: Micros },
    /// A member's process is frozen for `span`, as by `SIGSTOP`.
    Pause { who: Who, span: Micros },
    /// A member's inbound links, outbound links, or both are cut for `span`.
    Isolate { who: Who, inbound: bool, outbound: bool, span: Micros },
    /// For `span`, the network is partitioned between the members at the addresses in `side` and all other members.
    Split { side: Vec<Address>, span: Micros },
    /// In each of `rounds` rounds, the current leader is partitioned into a minority for `span`, so that each leader
    /// has entries that the next one lacks. With `back`, leadership is transferred back to the same member after each
    /// round.
    Seesaw {
        rounds: u8,
        span: Micros,
        #[serde(default)]
        back: bool,
    },
    /// The network link from `from` to `to` is cut for `span`, in that direction only.
    CutLink { from: Address, to: Address, span: Micros },
    /// A member's inbound or outbound peer messages are held back for `span`; with `bulk`, so are snapshots. Afterwards
    /// they are delivered in random order, over a period of `spread`.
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
    /// For `span`, all network links have the loss, delay and duplication of `link`.
    Weather { link: Link, span: Micros },
    /// For `span`, a member's inbound or outbound peer links have the loss, delay and duplication of `link`.
    Lag { who: Who, inbound: bool, outbound: bool, link: Link, span: Micros },
    /// A member's disk completes no writes for `span`.
    Stall { who: Who, span: Micros },
    /// A member's disk fails with `errno`, `operation` operations from now, or its next backend flush finds the disk
    /// full. The member is restarted after `down`.
    DiskError { who: Who, operation: u64, errno: i32, down: Micros },
    /// For `span`, a member's synced writes take between `sync.0` and `sync.1`.
    SlowDisk { who: Who, sync: (Micros, Micros), span: Micros },
    /// Corrupts a member's data. `file` and `offset` choose a byte of its WAL or snapshot files where damage is
    /// allowed, and the bits `mask` are flipped there while the member is down. Some values of `offset` select other
    /// damage instead, such as a wrong backend row.
    Rot { who: Who, file: u64, offset: u64, mask: u8, down: Micros },
    /// While a member is down, one sector of its WAL is overwritten with another, as by a misdirected write.
    Misdirect { who: Who, from: u64, to: u64, down: Micros },
    /// A member's backend is removed while the member is down. Its WAL is kept.
    LoseTables { who: Who, down: Micros },
    /// For `span`, a member's clock runs at `rate` millionths of the true speed.
    ClockRate { who: Who, rate: u64, span: Micros },
    /// A member's wall clock jumps by `by_ms` milliseconds, backwards if that is negative.
    WallJump { who: Who, by_ms: i64 },
    /// An operator transfers leadership to the member at address `to`.
    MoveLeader { to: Address },
    /// An operator removes a member, wipes its disk, and adds it again after `down`. With `learner`, it joins as a
    /// learner and is then promoted; otherwise it joins as a voter.
    Replace { who: Who, learner: bool, down: Micros },
    /// An operator adds a member at a new address, as a learner or as a voter. With `promote`, the learner is then
    /// promoted.
    Join { learner: bool, promote: bool },
    /// An operator removes a member permanently. Its process may keep running for `linger`, unless it learns of its
    /// removal first.
    Leave {
        who: Who,
        #[serde(default)]
        linger: Micros,
    },
    /// An operator sends a `MemberUpdate` that sets a member's peer URLs to their current values.
    Update { who: Who },
    /// An operator moves a member to another peer URL: first sends the `MemberUpdate`, and then restarts the member on
    /// that URL.
    Move { who: Who, down: Micros },
    /// A member is stopped, and restarts after `down` with the given `flags`.
    Flags { who: Who, down: Micros, flags: Flags },
    /// An operator downloads a backup from a member, waiting for `pause` after each chunk, and restores it into a new
    /// cluster.
    Backup { who: Who, pause: Micros },
    /// A burst of requests that exposes the effects of other faults. For `span`, clients send requests about `pause`
    /// apart to the member `who` and to others, without waiting for responses. With `looks`, they read at `who` what
    /// other members have just acknowledged. With `leases`, they mostly renew a lease.
    Rush {
        who: Who,
        pause: Micros,
        span: Micros,
        #[serde(default)]
        looks: bool,
        #[serde(default)]
        leases: bool,
    },
    /// Injects the fault `what` when an event of the kind `on` happens at any member, with a delay of `after`. The
    /// first `skip` such events are ignored.
    Trap { on: Moment, skip: u64, after: Micros, what: Box<Fault> },
}

/// The server settings that may differ between members. [`Fault::Flags`] restarts a member with new values for them.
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

/// Evaluates to a reference to the `who` field of a fault, or to `None` if it has no such field. The reference is
/// mutable if `$fault` is a mutable reference.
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
    /// Returns the name of this kind of fault, as shown in reports and event counts.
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

    /// Returns how long the fault lasts, or 0 if it has no duration of its own.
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

    /// Returns the fault that a [`Fault::Trap`] injects when triggered, or `self` if it is not a trap.
    pub(crate) fn inner_fault(&self) -> &Self {
        if let Self::Trap { what, .. } = self { what.inner_fault() } else { self }
    }

    /// Returns the member that the fault targets, or `None` if it does not target a single member.
    pub const fn who(&self) -> Option<Who> {
        target!(self).copied()
    }

    /// Returns a copy of this fault that targets `who`; for a trap, the inner fault is retargeted. Returns `None` if
    /// the fault does not target a single member.
    pub(crate) fn aimed_at(&self, who: Who) -> Option<Self> {
        let mut aimed = self.clone();
        match &mut aimed {
            Self::Trap { what, .. } => **what = what.aimed_at(who)?,
            fault => *target!(fault)? = who,
        }
        Some(aimed)
    }
}
