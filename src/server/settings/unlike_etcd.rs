//! The settings in a configuration file or the environment that Kontiki obeys, although etcd ignores them. They may be
//! leftovers that nobody has missed, so they are logged, and a takeover checks them.
#![allow(dead_code, reason = "builds without the command line or the takeover use only a part")]

/// Why etcd ignores a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WhyIgnored {
    /// etcd has no such key at that place in a configuration file.
    Misplaced,
    /// etcd has dropped the setting in the release 3.N, for this N.
    RemovedIn(u32),
    /// Only Kontiki has the setting.
    KontikisOwn,
}

/// A setting that differs from its default, and that etcd ignores.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IgnoredByEtcd {
    /// The flag that the setting stands for.
    pub flag: &'static str,
    /// The key or the variable, as the operator has written it.
    pub setting: String,
    pub why: WhyIgnored,
}

impl IgnoredByEtcd {
    /// Returns whether etcd 3.`minor` ignores the setting.
    pub fn applies_to(&self, minor: u32) -> bool {
        match self.why {
            WhyIgnored::RemovedIn(removed) => minor >= removed,
            WhyIgnored::Misplaced | WhyIgnored::KontikisOwn => true,
        }
    }
}

/// The given settings that etcd would ignore. They record where options came from, so all such lists are equal: two
/// sets of options must not differ for that.
#[derive(Clone, Debug, Default, Eq)]
pub(crate) struct IgnoredSettings(pub Vec<IgnoredByEtcd>);

impl PartialEq for IgnoredSettings {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
