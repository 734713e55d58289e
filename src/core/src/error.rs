//! The two error types of the server: error responses for clients, and fatal errors of a member.
//!
//! ```
//! use kontiki_core::error::{Code, Refusal};
//!
//! let refusal = Refusal::EmptyKey;
//! assert_eq!(refusal.code(), Code::InvalidArgument);
//! assert_eq!(refusal.to_string(), "etcdserver: key is not provided");
//!
//! // A client gets only the code and the text.
//! assert_eq!(Refusal::of_text("etcdserver: key is not provided"), Some(refusal));
//! ```
//!
//! A [`Refusal`] is an error response with etcd's text and gRPC code. It is deterministic: every replica that applies
//! the same entry rejects it for the same reason, so it can be sent as a reply. A failure that is not deterministic
//! (I/O, corruption, a broken invariant) is a [`Fault`], and stops the member.

use thiserror::Error;

/// The gRPC status code of an error response. Each discriminant is the code's number on the wire.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs)]
pub enum Code {
    Canceled = 1,
    Unknown = 2,
    InvalidArgument = 3,
    DeadlineExceeded = 4,
    NotFound = 5,
    PermissionDenied = 7,
    ResourceExhausted = 8,
    FailedPrecondition = 9,
    OutOfRange = 11,
    Unimplemented = 12,
    Internal = 13,
    Unavailable = 14,
    DataLoss = 15,
    Unauthenticated = 16,
}

macro_rules! refusals {
    ($($name:ident, $code:ident, $text:literal;)*) => {
        /// The reason why a request was rejected. Each variant displays as etcd's error text, and is listed in
        /// `docs/reference/errors.md`.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
        #[allow(missing_docs)]
        pub enum Refusal {
            $(#[error($text)] $name,)*
        }

        impl Refusal {
            /// Returns the gRPC status code that etcd 3.5 sends with this error.
            pub const fn code(self) -> Code {
                match self {
                    $(Self::$name => Code::$code,)*
                }
            }

            /// Returns the variant whose error message is exactly `text`, if there is one.
            pub fn of_text(text: &str) -> Option<Self> {
                match text {
                    $($text => Some(Self::$name),)*
                    _ => None,
                }
            }
        }
    };
}

refusals! {
    EmptyKey, InvalidArgument, "etcdserver: key is not provided";
    KeyNotFound, InvalidArgument, "etcdserver: key not found";
    ValueProvided, InvalidArgument, "etcdserver: value is provided";
    LeaseProvided, InvalidArgument, "etcdserver: lease is provided";
    TooManyOps, InvalidArgument, "etcdserver: too many operations in txn request";
    DuplicateKey, InvalidArgument, "etcdserver: duplicate key given in txn request";
    InvalidSortOption, InvalidArgument, "etcdserver: invalid sort option";
    InvalidClientApiVersion, InvalidArgument, "etcdserver: invalid client api version";
    Compacted, OutOfRange, "etcdserver: mvcc: required revision has been compacted";
    FutureRevision, OutOfRange, "etcdserver: mvcc: required revision is a future revision";
    NoSpace, ResourceExhausted, "etcdserver: mvcc: database space exceeded";
    LeaseNotFound, NotFound, "etcdserver: requested lease not found";
    LeaseExists, FailedPrecondition, "etcdserver: lease already exists";
    LeaseTtlTooLarge, OutOfRange, "etcdserver: too large lease TTL";
    WatchCanceled, Canceled, "etcdserver: watch canceled";
    MemberExists, FailedPrecondition, "etcdserver: member ID already exist";
    PeerUrlExists, FailedPrecondition, "etcdserver: Peer URLs already exists";
    NotEnoughStartedMembers, Unknown, "etcdserver: re-configuration failed due to not enough started members";
    BadMemberUrls, InvalidArgument, "etcdserver: given member URLs are invalid";
    MemberNotFound, NotFound, "etcdserver: member not found";
    MemberNotLearner, FailedPrecondition, "etcdserver: can only promote a learner member";
    LearnerNotReady, FailedPrecondition, "etcdserver: can only promote a learner member which is in sync with leader";
    TooManyLearners, FailedPrecondition, "etcdserver: too many learner members in cluster";
    ClusterIdMismatch, FailedPrecondition, "etcdserver: cluster ID mismatch";
    RequestTooLarge, InvalidArgument, "etcdserver: request is too large";
    TooManyRequests, Unknown, "etcdserver: too many requests";
    NoLeader, Unavailable, "etcdserver: no leader";
    NotLeader, FailedPrecondition, "etcdserver: not leader";
    LeaderChanged, Unavailable, "etcdserver: leader changed";
    NotCapable, Unavailable, "etcdserver: not capable";
    Stopped, Unavailable, "etcdserver: server stopped";
    Timeout, Unavailable, "etcdserver: request timed out";
    TimeoutLeaderLost, Unavailable, "etcdserver: request timed out, possibly due to previous leader failure";
    TimeoutConnectionLost, Unavailable, "etcdserver: request timed out, possibly due to connection lost";
    TimeoutApply, Unavailable, "etcdserver: request timed out, waiting for the applied index took too long";
    LeaderTransferTimeout, Unknown, "etcdserver: request timed out, leader transfer took too long";
    DeadlineExceeded, Unknown, "context deadline exceeded";
    Unhealthy, Unavailable, "etcdserver: unhealthy cluster";
    Corrupt, DataLoss, "etcdserver: corrupt cluster";
    BackupFailed, Internal, "etcdserver: failed to create snapshot; see the member's log";
    NotSupportedForLearner, Unavailable, "etcdserver: rpc not supported for learner";
    BadLeaderTransferee, FailedPrecondition, "etcdserver: bad leader transferee";
    ClusterVersionUnavailable, Unavailable, "etcdserver: cluster version not found during downgrade";
    WrongDowngradeFormat, InvalidArgument, "etcdserver: wrong downgrade target version format";
    InvalidDowngradeTarget, InvalidArgument, "etcdserver: invalid downgrade target version";
    DowngradeInProgress, FailedPrecondition, "etcdserver: cluster has a downgrade job in progress";
    NoDowngrade, FailedPrecondition, "etcdserver: no inflight downgrade job";
    SessionExpired, Unknown, "mutex: session is expired";
    NobodyElected, Unknown, "election: no leader";
    NotElected, Unknown, "election: not leader";
    LeaderKeyMissing, Unknown, "\"leader\" field must be provided";
    StreamSorted, Unimplemented, "RangeStream does not support custom sort orders";
    StreamFiltered, Unimplemented, "RangeStream does not support revision filters";
    UnknownMethod, Unknown, "etcdserver: unknown method";
    RootUserMissing, FailedPrecondition, "etcdserver: root user does not exist";
    RootRoleMissing, FailedPrecondition, "etcdserver: root user does not have root role";
    UserExists, FailedPrecondition, "etcdserver: user name already exists";
    UserEmpty, InvalidArgument, "etcdserver: user name is empty";
    PasswordTooLong, Unknown, "bcrypt: password length exceeds 72 bytes";
    UserNotFound, FailedPrecondition, "etcdserver: user name not found";
    RoleExists, FailedPrecondition, "etcdserver: role name already exists";
    RoleNotFound, FailedPrecondition, "etcdserver: role name not found";
    RoleEmpty, InvalidArgument, "etcdserver: role name is empty";
    AuthFailed, InvalidArgument, "etcdserver: authentication failed, invalid user ID or password";
    PermissionNotGiven, InvalidArgument, "etcdserver: permission not given";
    PermissionDenied, PermissionDenied, "etcdserver: permission denied";
    RoleNotGranted, FailedPrecondition, "etcdserver: role is not granted to the user";
    PermissionNotGranted, FailedPrecondition, "etcdserver: permission is not granted to the role";
    AuthNotEnabled, FailedPrecondition, "etcdserver: authentication is not enabled";
    InvalidAuthToken, Unauthenticated, "etcdserver: invalid auth token";
    InvalidAuthManagement, InvalidArgument, "etcdserver: invalid auth management";
    AuthOldRevision, InvalidArgument, "etcdserver: revision of auth store is old";
    VerifyOnly, Unknown, "auth: token signing attempted with verify-only key";
    NoPasswordUser, Unknown, "auth: authentication failed, password was given for no password user";
}

/// A fatal error, which stops the member. It can't be sent as the response to a request, because other replicas would
/// not produce the same result.
#[derive(Debug, Error)]
pub enum Fault {
    /// A disk or file operation failed. The operation is never retried.
    #[error("{what}: {source}")]
    Io {
        /// A description of the operation that failed, including the file's path.
        what: String,
        /// The underlying I/O error.
        source: std::io::Error,
    },
    /// Stored data are corrupt. The text says where the damage is. A member that stops with this error appends recovery
    /// advice for the operator.
    #[error("{0}")]
    Corrupt(String),
    /// The operator requested something that can't be done, such as a start on a data directory that is in use. The
    /// text describes the problem and its remedy.
    #[error("{0}")]
    Refused(String),
}

/// Recovery advice for the operator of a member with corrupt data. A [`Fault::Corrupt`] contains only the cause,
/// because the remedy depends on the context, so the advice is appended where the error is reported. No advice ever
/// tells the operator to delete the only copy of the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[doc(hidden)]
pub enum Advice {
    /// Advises the operator to replace the member, or to salvage its data if no member is intact.
    Replace,
    /// Advises the operator to replace the member, and adds that the failed start has changed nothing on disk.
    ReplaceUnchanged,
    /// Advises the operator to put back the backend directory that belongs to the WAL, or else to replace the member.
    RestoreBackend,
    /// Advises the operator to keep the data directory. Its committed entries differ from those of the peers, so it may
    /// be the only copy of the data.
    KeepHistory,
}

impl Advice {
    /// Advice for the operator of a damaged member that has no peers, or whose peers have permanently lost their
    /// quorum.
    #[doc(hidden)]
    pub const WITHOUT_QUORUM: &str = "If they have lost their quorum for good, keep all data directories, and force a new \
         cluster from the member that `kontiki utl survivors` names. If no member is intact, this may be the only copy: \
         `kontiki utl salvage` saves what is left as a backup.";

    /// Advice for recovery from a loss of quorum, when the surviving member with the newest log is too damaged to force
    /// a new cluster from it.
    #[doc(hidden)]
    pub const SALVAGE_NEWEST: &str = "Save its data with `kontiki utl salvage`, and restore that backup. Only if salvage has \
         lost rows, or ends before a sound survivor's log (by term first, then by index), stop that member and go on without it";

    /// Advice for a CORRUPT alarm that names a running member, when the other members have the correct data.
    #[doc(hidden)]
    pub const REPLACE_AND_DISARM: &str = "Remove the member from the cluster, add it again with an empty data \
         directory, then disarm the alarm";

    /// Advice for a CORRUPT alarm when no majority has the same data, so that the alarm may name the member whose data
    /// are correct.
    #[doc(hidden)]
    pub const NO_MAJORITY: &str = "no majority of the members has the same data, so none is repaired and nothing was \
         changed. Start the members that are down, which may decide it. If all are up, save a snapshot of each, and choose the \
         member whose data are right. Remove all others from the cluster, disarm the alarm, and add them again with empty data \
         directories";

    /// Returns the complete message for the operator: `cause`, followed by the text of this advice.
    #[doc(hidden)]
    pub fn after(self, cause: &str) -> String {
        const REPLACE: &str = "remove this member from the cluster, move its data directory (and its --wal-dir) aside and add it again";
        let replace = format!(
            "If the other members are healthy and have a quorum, {REPLACE}. {}",
            Self::WITHOUT_QUORUM
        );
        let cause = cause.trim_end_matches(['.', ' ']);
        match self {
            Self::Replace => format!("{cause}. {replace}"),
            Self::ReplaceUnchanged => format!("{cause}. Nothing was changed. {replace}"),
            Self::RestoreBackend => format!("{cause}: put the backend directory back if you can. {replace}"),
            Self::KeepHistory => format!(
                "{cause}. Nothing was changed. Keep this data directory: if the other members lost their disks, it is the \
                 only copy of the data. In that case stop them, and force a new cluster from this member: under `kontiki managed` \
                 with a file named force-new-cluster in its data directory, and otherwise with the flag of that name. Only if the \
                 others have the right data, {REPLACE}."
            ),
        }
    }
}

/// The errno values with which Linux reports unreadable stored data (EIO, EBADMSG and EUCLEAN), each with its message.
#[doc(hidden)]
pub const MEDIA_ERRORS: [(i32, &str); 3] =
    [(5, "Input/output error"), (74, "Bad message"), (117, "Structure needs cleaning")];

impl Fault {
    /// Creates the fatal error for a failed read of `what`. A media error (EIO, EBADMSG or EUCLEAN) counts as
    /// corruption, like a checksum mismatch. Any other error becomes [`Fault::Io`].
    #[doc(hidden)]
    pub fn reading(what: String, source: std::io::Error) -> Self {
        let is_media_error = MEDIA_ERRORS.iter().any(|(code, _)| source.raw_os_error() == Some(*code));
        if is_media_error {
            return Self::Corrupt(format!("{what}: {source}; the file is corrupt"));
        }
        Self::Io { what, source }
    }

    /// Returns whether a write has failed because the disk, or the user's quota on it, is full.
    #[doc(hidden)]
    pub fn is_out_of_space(&self) -> bool {
        use std::io::ErrorKind::{QuotaExceeded, StorageFull};
        matches!(self, Self::Io { source, .. } if matches!(source.kind(), StorageFull | QuotaExceeded))
    }

    /// Creates a [`Fault::Io`]. `what` names the operation that failed, and the file.
    pub fn io(what: impl Into<String>, source: std::io::Error) -> Self {
        Self::Io { what: what.into(), source }
    }

    /// Creates a [`Fault::Corrupt`]. `text` says where the damage is.
    pub fn corrupt(text: impl Into<String>) -> Self {
        Self::Corrupt(text.into())
    }
}
