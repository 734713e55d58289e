//! The options of etcd's legacy v2 API: whether a member serves it, what happens to existing v2 data
//! (`--v2-deprecation`), and whether the process runs as a v2 proxy instead of a member.

use std::{fmt, time::Duration};

use super::config::Config;

/// A marker in [`Config::given`] which records that `--v2-deprecation` permits dropping the v2 keys. `Config` has no
/// field for that flag.
const DROP_DATA: &str = "v2-deprecation=write-only-drop-data";

/// The options of the v2 API.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct V2Options {
    /// Whether the client listeners serve the v2 API (`--enable-v2`).
    pub enabled: bool,
    /// If set, the v2 API stores its keys in the v3 store under this prefix (`--experimental-enable-v2v3`). It has an
    /// effect only if `enabled` is true.
    pub v2v3_prefix: Option<String>,
    /// The deprecation stage of the v2 store, which decides what happens to existing v2 data (`--v2-deprecation`).
    pub deprecation: V2Deprecation,
}

impl V2Options {
    /// Returns the effective v2 deprecation stage. That is `deprecation`, unless it is the default and
    /// [`Config::set_v2_deprecation`] has permitted dropping the v2 data.
    pub(crate) fn stage(&self, config: &Config) -> V2Deprecation {
        match self.deprecation {
            V2Deprecation::NotYet if config.may_drop_v2_keys() => V2Deprecation::WriteOnlyDropData,
            stage => stage,
        }
    }
}

/// The values of `--v2-deprecation`: etcd's stages towards the removal of the v2 store. Only `NotYet` allows the v2 API
/// to be enabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum V2Deprecation {
    /// Existing v2 data are kept, and the v2 API may be enabled.
    #[default]
    NotYet,
    /// The v2 API can't be enabled, and a member that has v2 data fails to start.
    WriteOnly,
    /// The v2 API can't be enabled, but a member that has v2 data starts and keeps them.
    WriteOnlySkipCheck,
    /// The v2 API can't be enabled, and the only member of a cluster deletes its v2 data. In a larger cluster the data
    /// are kept, because other members may serve them.
    WriteOnlyDropData,
    /// etcd's final stage, which Kontiki treats like `WriteOnlyDropData`: the v2 API can't be enabled, and the only
    /// member of a cluster deletes its v2 data.
    Gone,
}

impl V2Deprecation {
    /// The error message of a member that has v2 data and so can't start with `--v2-deprecation=write-only`. It begins
    /// with etcd's message.
    pub(crate) const DISALLOWED: &str = "detected disallowed custom content in v2store for stage \
                                     --v2-deprecation=write-only: keep it with --v2-deprecation=write-only-skip-check";

    const ALL: [Self; 5] =
        [Self::NotYet, Self::WriteOnly, Self::WriteOnlySkipCheck, Self::WriteOnlyDropData, Self::Gone];

    /// The values of `--v2-deprecation`, in the order of the variants.
    pub(crate) const NAMES: [&'static str; 5] =
        ["not-yet", "write-only", "write-only-skip-check", "write-only-drop-data", "gone"];

    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|stage| stage.name() == name)
    }

    pub(crate) fn name(self) -> &'static str {
        Self::NAMES[self as usize]
    }

    /// Returns whether this deprecation stage permits deleting existing v2 data.
    pub(crate) fn drops_data(self) -> bool {
        matches!(self, Self::WriteOnlyDropData | Self::Gone)
    }
}

impl fmt::Display for V2Deprecation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Whether the process is a v2 proxy instead of a member (`--proxy`).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum V2ProxyMode {
    /// The process runs as a member, not as a proxy.
    #[default]
    Off,
    /// The process runs as a v2 proxy that forwards all requests.
    On,
    /// The process runs as a v2 proxy that forwards only `GET` requests.
    ReadOnly,
}

/// The options of the v2 proxy, which forwards v2 API requests to the members of a cluster. A timeout of zero means no
/// timeout.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct V2ProxyOptions {
    /// Whether the process runs as a v2 proxy, and whether that proxy is read-only (`--proxy`).
    pub mode: V2ProxyMode,
    /// Whether the process becomes a v2 proxy if v2 discovery finds that the cluster is full
    /// (`--discovery-fallback=proxy`).
    pub discovery_fallback: bool,
    /// How long the proxy sends no requests to a member's endpoint after that endpoint has failed.
    pub failure_wait: Duration,
    /// The interval at which the proxy refreshes its list of the members' endpoints.
    pub refresh_interval: Duration,
    /// The proxy's timeout for connecting to a member.
    pub dial_timeout: Duration,
    /// The proxy's timeout for a write on its connection to a member.
    pub write_timeout: Duration,
    /// The proxy's timeout for a read on its connection to a member.
    pub read_timeout: Duration,
}

impl Default for V2ProxyOptions {
    fn default() -> Self {
        Self {
            mode: V2ProxyMode::Off,
            discovery_fallback: true,
            failure_wait: Duration::from_secs(5),
            refresh_interval: Duration::from_secs(30),
            dial_timeout: Duration::from_secs(1),
            write_timeout: Duration::from_secs(5),
            read_timeout: Duration::ZERO,
        }
    }
}

impl V2ProxyOptions {
    /// Returns whether the process is a v2 proxy, or may become one after v2 discovery. Such a process need not
    /// advertise client URLs.
    pub(crate) fn may_run(&self, config: &Config) -> bool {
        self.mode != V2ProxyMode::Off || (self.discovery_fallback && !config.discovery.url.is_empty())
    }
}

impl Config {
    /// Records whether `stage`, a value of `--v2-deprecation`, permits dropping the v2 keys, which
    /// [`may_drop_v2_keys`](Self::may_drop_v2_keys) then reports. To select any other behaviour of a stage, set
    /// [`V2Options::deprecation`].
    pub fn set_v2_deprecation(&mut self, stage: &str) {
        if V2Deprecation::from_name(stage).is_some_and(V2Deprecation::drops_data) {
            self.given.insert(DROP_DATA);
        } else {
            self.given.remove(DROP_DATA);
        }
    }

    /// Returns whether the conversion of an etcd data directory (`--take-over-etcd`) may drop the keys of the v2 API.
    pub fn may_drop_v2_keys(&self) -> bool {
        self.given.contains(DROP_DATA)
    }
}
