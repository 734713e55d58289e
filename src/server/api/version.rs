//! Parses cluster versions, and decides the next step of a cluster downgrade. The `Downgrade` handler validates targets
//! with it, and the leader uses it to carry a downgrade through.

use std::fmt;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Version {
    major: u64,
    minor: u64,
}

impl Version {
    /// The oldest etcd version that can apply the log entries that Kontiki writes.
    pub(crate) const OLDEST: Self = Self { major: 3, minor: 5 };

    /// Parses a version of the form `X.Y` or `X.Y.Z`. The patch number must be valid, but is ignored, as is any suffix
    /// after `-` or `+`.
    pub(crate) fn of_target(text: &str) -> Option<Self> {
        let numbers = text.split(['-', '+']).next()?;
        let mut parts = numbers.split('.');
        let major = parse_number(parts.next()?)?;
        let minor = parse_number(parts.next()?)?;

        let has_valid_patch = parts.next().is_none_or(|patch| parse_number(patch).is_some());
        if !has_valid_patch || parts.next().is_some() {
            return None;
        }
        Some(Self { major, minor })
    }

    /// Formats the version as `X.Y`, as a `Downgrade` response reports it.
    pub(super) fn major_minor(self) -> String {
        format!("{}.{}", self.major, self.minor)
    }

    /// Returns the previous minor version, which is the only valid downgrade target. Returns `None` if the minor
    /// version is 0.
    pub(super) fn one_minor_down(self) -> Option<Self> {
        Some(Self { minor: self.minor.checked_sub(1)?, ..self })
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.0", self.major, self.minor)
    }
}

/// The error message for a downgrade to a version below [`Version::OLDEST`].
pub(crate) const TOO_OLD: &str = "can't downgrade below 3.5: etcd 3.4 panics at entries that Kontiki writes. \
                                  Move all members to etcd 3.5 first";

/// The leader's next action on the cluster version, during or after a downgrade.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Leave the cluster version as it is, and check again later.
    Wait,
    /// Propose this version as the cluster version.
    Set(Version),
    /// The downgrade is complete, so propose to disable it.
    Finish,
    /// The downgrade can't proceed, because its target is older than Kontiki supports. See [`TOO_OLD`].
    Unsupported,
}

/// Decides the next downgrade step from the `cluster` version and the downgrade's `target`, if there is one. `etcd`
/// lists the version of each member that is not known to run Kontiki, with `None` for one that did not respond.
///
/// These are the rules of etcd's version monitor, except that Kontiki members count as compatible with every version
/// from 3.5 on. They report 3.5, so an etcd leader would neither start nor finish a downgrade to 3.6.
pub(crate) fn next_step(cluster: Version, target: Option<Version>, etcd: &[Option<Version>]) -> Step {
    match target {
        // A leader that ran etcd began a downgrade to 3.4, which was cancelled.
        None if cluster < Version::OLDEST && etcd.iter().all(|v| *v >= Some(Version::OLDEST)) => {
            Step::Set(Version::OLDEST)
        }
        Some(target) if target < Version::OLDEST => Step::Unsupported,
        Some(target) if cluster.one_minor_down() == Some(target) => Step::Set(target),
        Some(target) if cluster == target && etcd.iter().all(|v| *v == Some(target)) => Step::Finish,
        None | Some(_) => Step::Wait,
    }
}

/// Parses a decimal number that consists of digits only. The standard parser would also accept a sign.
fn parse_number(text: &str) -> Option<u64> {
    if text.bytes().all(|c| c.is_ascii_digit()) { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn version_parses_with_two_or_three_components() {
        for text in ["3.4", "3.4.0", "3.4.27", "3.4.0-rc.1"] {
            assert_eq!(Version::of_target(text).map(|v| v.to_string()).as_deref(), Some("3.4.0"), "{text}");
        }
        for text in ["", "3", "3.", "3.4.", "3.4.0.1", "v3.4", "+3.4", "a.b"] {
            assert_eq!(Version::of_target(text), None, "{text}");
        }
    }

    #[test]
    fn downgrade_lowers_cluster_version_then_waits_for_etcd_members() {
        let v = |minor| Version { major: 3, minor };
        for (cluster, target, etcd, step) in [
            (7, None, vec![Some(7)], Step::Wait),
            (7, Some(6), vec![Some(7), None], Step::Set(v(6))),
            (6, Some(6), vec![Some(6), Some(7)], Step::Wait),
            (6, Some(6), vec![Some(6), None], Step::Wait),
            (6, Some(6), vec![Some(6), Some(6)], Step::Finish),
            (6, Some(6), vec![], Step::Finish),
            (5, Some(4), vec![Some(5)], Step::Unsupported),
            (4, None, vec![Some(5)], Step::Set(v(5))),
            (4, None, vec![None], Step::Wait),
        ] {
            let etcd: Vec<_> = etcd.into_iter().map(|minor: Option<u64>| minor.map(v)).collect();
            assert_eq!(next_step(v(cluster), target.map(v), &etcd), step, "{cluster} {target:?} {etcd:?}");
        }
    }

    #[test]
    fn downgrade_target_is_the_previous_minor_version() {
        let down = Version::of_target("3.5.0").and_then(Version::one_minor_down);
        assert_eq!(down, Version::of_target("3.4"));
        assert_eq!(Version::of_target("4.0").and_then(Version::one_minor_down), None);
    }
}
