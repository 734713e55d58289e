//! Defines the parts of a member's responses that differ between etcd versions. The operator chooses the reported
//! version, and each client's own version selects its error codes.
//!
//! | what | depends on | 3.5 | 3.6 and 3.7 |
//! |---|---|---|---|
//! | the version that clients see | [`ReportedVersion`] | 3.5.33 | 3.7.4 |
//! | the gRPC code of three errors | [`ClientVersion`] | `Unavailable` | `FailedPrecondition` |

use super::config::COMPAT_VERSION;
use crate::error::{Code, Refusal};

/// The version of etcd's Go client that sent a request, from the metadata `client-api-version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClientVersion {
    /// The client's version is 3.5 or older, or the client did not send a version.
    Before3_6,
    Since3_6,
}

impl ClientVersion {
    /// Returns the gRPC code that a client of this version expects when a unary call fails with `refusal`. For example,
    /// a client fails over from a learner to its next endpoint only if it gets the code that its own etcd version uses.
    ///
    /// Streams always get [`Refusal::code`], because clients of every version reopen a watch on `Unavailable`, and
    /// abandon it on `FailedPrecondition`.
    pub(crate) const fn code(self, refusal: Refusal) -> Code {
        match (self, refusal) {
            (
                Self::Since3_6,
                Refusal::NotSupportedForLearner | Refusal::NotCapable | Refusal::ClusterVersionUnavailable,
            ) => Code::FailedPrecondition,
            _ => refusal.code(),
        }
    }

    /// Parses the `MAJOR.MINOR` in a request's `client-api-version` metadata. An invalid value counts as older than
    /// 3.6.
    pub(crate) fn parse(text: &str) -> Self {
        let mut numbers = text.split('.').map_while(|number| number.parse::<u32>().ok());
        let Some(major) = numbers.next() else { return Self::Before3_6 };
        let Some(minor) = numbers.next() else { return Self::Before3_6 };
        if (major, minor) >= (3, 6) { Self::Since3_6 } else { Self::Before3_6 }
    }
}

/// The etcd version that a member reports in `Status`, in `/version` on the client URLs, and in its metrics
/// (`--reported-version`).
///
/// Peers always see [`COMPAT_VERSION`] instead. Otherwise a leader that runs etcd could raise the cluster version,
/// which is the lowest version that the members report, and etcd 3.5 members could not rejoin.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReportedVersion {
    /// The member reports itself to clients as etcd 3.5.
    V3_5,
    /// The member reports itself to clients as etcd 3.7.
    #[default]
    V3_7,
}

impl ReportedVersion {
    /// Returns the full version string, such as `3.7.4`. It has no Kontiki suffix, because semver parsers would read
    /// that as a pre-release.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V3_5 => COMPAT_VERSION,
            Self::V3_7 => "3.7.4",
        }
    }
}
