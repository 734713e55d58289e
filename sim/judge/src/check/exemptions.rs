//! The list of exemptions ([`Exemption`]): places where an oracle skips or relaxes a check, or where the simulator
//! withholds a fault. A bug can hide behind each of them, so their uses are counted and reported with each run.
//!
//! The counts are thread-local, because a run has one thread and its oracles are plain functions that share no other
//! state.

use std::{cell::RefCell, collections::BTreeMap};

macro_rules! exemptions {
    ($($name:ident $($withheld:ident)?: $reason:literal,)*) => {
        /// An exemption: a case in which an oracle skips or relaxes a check, or the simulator does not inject a fault.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[non_exhaustive]
        pub enum Exemption {
            $(#[doc = $reason] $name,)*
        }

        impl Exemption {
            /// All exemptions, grouped by subject.
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// Returns the name under which the exemption appears in a run's counters, such as `excuse: NoLedger`.
            pub const fn key(self) -> &'static str {
                match self {
                    $(Self::$name => concat!("excuse: ", stringify!($name)),)*
                }
            }

            /// Returns true if the exemption keeps a fault from being injected, and false if it relaxes a check.
            pub fn withholds_fault(self) -> bool {
                match self {
                    $(Self::$name => stringify!($($withheld)?) == "withholds",)*
                }
            }

            /// Returns a one-line explanation of why the exemption is needed.
            pub const fn reason(self) -> &'static str {
                match self {
                    $(Self::$name => $reason,)*
                }
            }
        }
    };
}

exemptions! {
    // Responses.
    NoLedger: "the ledger has a gap, so only the weaker rules for real processes apply",
    UncertainRevision: "the search for the revision's cause was given up, or found several",
    UnansweredCause: "rows name no request, so any unanswered call that fits may have made the revision",
    LockRewrite: "calls that share a lock's key put it again any number of times",
    LockKeyDeleted: "an unanswered deletion may have taken a place in a queue, or an abandoned lock call",
    LockUnclaimed: "a waiter that takes seconds to claim a shared key may lose it",
    OpenValidity: "etcd's versions differ on inverted deletions beside puts",
    OtherRefusal: "an invalid request may first fail for load, health or permissions",
    NoSpace: "a member refuses by the size of its own backend, which the ledger lacks",
    StaleLeaseList: "as in etcd, a member lists its own leases without a read index",
    ExtendedTtl: "a new leader adds an election timeout to each lease",
    RenewalOfEither: "the id was granted again during the renewal, which writes no row",
    StalePermission: "as in etcd, some calls are permitted by what their member has applied",
    UnknownPassword: "the client sent a hash, whose password the ledger lacks",
    ForgottenToken: "tokens end by wall clocks, restarts and snapshots, which write no row",
    CompactedEvent: "a compaction keeps only a key's last change of a revision, and no previous value",
    CompactedLeader: "an observer skips the leaders that were compacted before it read them",
    ChangingStatus: "the backend changed during a Status call, so its size has no single value",
    ChangingUse: "while entries are applied, the use of a quota is ahead of the rows",
    ChangingLeader: "the leader changed during a call with hasleader, so either outcome is right",
    QueuedHeartbeat: "messages of a transfer's target may have waited in the inbox when the request came",
    ForeseenStart: "a member that removes itself takes the list from a peer, which shows a start before it is committed",
    RemovedId: "as in etcd, the URLs and the wall clock's second make an id, so a removed member may have had it",
    EndedProcess: "the member stopped during the call, so only the history judges the response",
    UnwitnessedV2: "the v2 store has no rows, and its witness did not reach the response's index",

    // Members and their disks.
    ExitPowerOff: "a member can't go on without power",
    ExitDiskFault: "a member may stop for an injected fault of its disk",
    ExitNotAdmitted: "a new member stops if its list of peers is outdated, or too few respond",
    ExitMistaken: "as in etcd, a lagging peer takes a new member for the one that it replaces",
    ExitRemoved: "the member was removed before it took part, or during its repair",
    ExitUnrepaired: "a repair needs a majority of other voters, and a member that they have admitted",
    WithoutDisk: "a member on an empty disk has no promises to judge",
    RecoveryPowerOff: "a disk without power can't be read",
    RecoveryDamaged: "injected damage may make a WAL unreadable",
    PowerLossUntried: "a trial recovery costs hundreds of messages, so the moments are sampled",
    ForgetfulMember: "a member that starts after injected damage counts as holding what it acknowledged",
    UnobservedWorld: "promises assume one cluster with an intact majority; disasters and lives lack that",
    OneOfTwoVoters: "one of two voters may go on without entries that it had acknowledged, since the other has them all",
    UnnoticedLoss: "a member that can't notice the lost end of its WAL may elect a leader without it",
    ForcedAgain: "a restart with --force-new-cluster splits the cluster, and accepts the damage of its log",
    LostDisk: "beyond the tolerance, an acknowledged write may have been only on disks that are lost",

    // The peer transport.
    EstimatedQueue: "the oracle knows the bytes in a queue only within a bound for each message",
    ReportedGone: "a peer whose streams were up may be reported as unreachable once without a loss",
    ClosedStream: "a member may close a stream with messages in its queue, if it reports the peer as unreachable",
    DisturbedLink: "a link need not be back if its peer is lost, has moved or has another history, or a clock drifts by over 10 %",
    PausedDialer: "the dials of a paused process are counted over more than a second",
    OverlappingTransfers: "a report does not name its snapshot, so it may be that of either transfer",
    DiscardedSnapshot: "a snapshot can't be compared if its disk has no power, or the member has discarded it",
    StagedSnapshot: "a failing disk may keep the file of a broken transfer",

    // The gRPC proxy.
    BypassedProxy: "a leasing proxy promises nothing for a key that was written around it",
    ProxyBehind: "with ordering, a call may fail after five attempts, whatever their revisions",
    ProxyBacklog: "the oracle has only an upper bound for the unread responses of a canceled stream",
    ProxyRefusedWatch: "a watch that the cluster refused keeps its id, so its cancellation gets a response, too",
    ProxyLeasingWatch: "a proxy watches leasing keys for itself, so no client's watch explains that",
    ProxyRareProgress: "members send progress notifications less often than the check can wait",
    ProxyHeldKey: "a put may wait for a holder that has no user or a slow member",
    ProxyOutdatedCache: "a newer response may have outdated the cached one",

    // Liveness.
    NoQuorum: "concurrent operators or a disaster left no quorum",
    LeftBehind: "a removed member can't learn of its removal if it knows no URL of its peers, or damage has destroyed its id",
    OrphanedAlarm: "a member that is removed, lost or forced to be alone can't withdraw its CORRUPT alarm, so the operator disarms it",
    DamagedAtEnd: "a damaged member that nobody could repair or replace need not serve",
    ImpatientClient: "the client left before the call was due",
    RestartedInCall: "the liveness phase restarted the member during the call",
    EntryInSnapshot: "as in etcd, a proposal gets no response if its entry arrives in a snapshot",
    LaggingTransferee: "as in etcd, a leadership transfer is given up if its target takes an election timeout to catch up",
    WatchAhead: "a stream gets no progress while one of its watches waits for a future revision",
    UnsteadyCluster: "loss, delay or drift can depose a leader without a bug",
    TinyAppends: "reordered appends of one entry cost an fsync each, so clients of slow disks let their failed writes drain",
    DeafCampaigner: "without pre-vote, a lost member that still sends can end any election",
    LockedNode: "a node is not audited while a held thread has locked it, or while its member stops",
    FullQueue: "as in etcd, a forwarded proposal that a full send queue drops times out",
    StreamsDown: "a failover is quick only if all peer streams are back",
    ScarceMemory: "a short read that needs a share of the memory budget waits for the long ones that hold it",
    StalledReader: "under a small memory budget a stalled reader leaves: the HTTP/2 layer that would evict it is not simulated",
    SlowCompaction: "the compaction's pauses or reads outlast any timeout",
    UnrepairableFlaw: "two voters can't tell whose data are right",
    UnfinishedCheck: "a final check needs a cluster that serves each of its calls",

    // Backups.
    BackupInterrupted: "a backup ends early when its member stops or loses its leader",
    BackupLeaseEnded: "a lease expired before the restored cluster was read",
    ArchiveTimeline: "a member that has lost entries begins a new timeline",
    ArchiveRivals: "two members that begin an archive at once leave a gap",
    ArchiveLogGone: "the entries of a gap were no longer in the WAL",
    ArchiveDestroyed: "injected damage has destroyed the objects of a gap",
    ArchiveLateSnapshot: "a former uploader's snapshot may arrive when retention has removed the deltas after it",
    ArchiveHarmed: "after injected damage, ages may be too low, and retention is not to blame for a loss",
    ArchiveCopies: "copies of a cluster share a timeline, so ages, undo and retention are not judged",
    UnrecordedClock: "the archive has no record of a clock's error that is small, or began or ended unseen",
    RestoreWarnsOfClock: "a restore to a time warns of a clock that was wrong",
    RestoreWarnsOfGap: "a restore to a time warns that it lacks writes",
    RestoreRefused: "the target is outside of the intact chains, or is a time with faults",
    RestoreInsideBatch: "leases and users are known only at the ends of batches",

    // Faults that are held back.
    KeepMajority withholds: "a majority must keep its data and stay up; disasters go beyond that",
    KeepWalEnd withholds: "damage spares the newest WAL batch, where it looks like a crash; disasters do not",
    AlreadyDamaged withholds: "a damaged member is not damaged again, promoted or forced, and its peers don't move",
    RareChecks withholds: "with the default interval, no check would find hidden damage within the run",
    OneOperator withholds: "another operator is changing this member, or the run has only one operator",
    UnknownToPeers withholds: "a member can't move or lose its disk before its peers have learned of each other",
    NoTakeover withholds: "etcd would not have left this directory, or lacks its checkpoints or v2 keys",
    NoForcedCopy withholds: "the member or copy to be forced is not admitted yet, is removed, or has a damaged snapshot file",
    OthersStopped withholds: "a forced member refuses only the members that it knows, and gives way to those of another history",
    NoRevival withholds: "members are removed to bootstrap again only if all serve one history, and a sound one can stay",
    UnreachedPeers withholds: "a member that is forced in error begins a second cluster unless it reaches its peers",
    NoFaultsForPods withholds: "pods that have all lost their volumes bootstrap anew unless a peer reaches them",

    // Add exemptions at the end, so that the released ones keep their discriminants.
    RelayedCall: "another member may have served the call, so its own member's state does not judge the response",
    BehindItsRelay: "a member that has lost its relay target may lack what it has acknowledged, or have a write in doubt",
    NotAtRest: "the resources of a member are judged only while it serves and has a leader",
    UnseenCancellation: "a member that has not noticed that a client has left takes its next write for a concurrent one",
    BriefLoss: "a permission that is revoked and granted again may go unnoticed in a snapshot, or before a watch is mirrored",
    FormerRelayTarget: "a write that has waited for the write window of a former relay target is refused instead of queued anew",
}

thread_local! {
    static COUNTS: RefCell<BTreeMap<Exemption, u64>> = const { RefCell::new(BTreeMap::new()) };
}

impl Exemption {
    /// Counts one use of the exemption on this thread.
    pub fn count(self) {
        COUNTS.with_borrow_mut(|counts| *counts.entry(self).or_default() += 1);
    }

    /// Counts one use of the exemption if `condition` is true, and returns `condition`.
    pub fn applies(self, condition: bool) -> bool {
        if condition {
            self.count();
        }
        condition
    }

    /// Returns how often each exemption was used on this thread, and resets the counts.
    pub fn take_counts() -> BTreeMap<Self, u64> {
        COUNTS.take()
    }

    /// Runs `check` without counting the exemptions that it uses, or the rules that it judges. This is for a
    /// preliminary check that the final check repeats.
    pub fn uncounted<T>(check: impl FnOnce() -> T) -> T {
        let counts = COUNTS.take();
        let result = super::judged::uncounted(check);
        COUNTS.set(counts);
        result
    }
}
