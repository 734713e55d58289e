//! The version of etcd that clients see.

use super::config::COMPAT_VERSION;

/// The version in `Status`, in `/version` on the client URLs, and in the metrics (`--reported-version`).
///
/// Peers always see [`COMPAT_VERSION`]. A leader that runs etcd raises the cluster's version to the lowest one that the
/// members report, and etcd 3.5 could not rejoin after that.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum ReportedVersion {
    /// etcd 3.5.
    V3_5,
    /// etcd 3.7.
    #[default]
    V3_7,
}

impl ReportedVersion {
    /// The version with its patch number. It has no suffix, which semver would take for a pre-release.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::V3_5 => COMPAT_VERSION,
            Self::V3_7 => "3.7.4",
        }
    }
}
