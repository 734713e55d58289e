//! `--v2-deprecation`. There is no v2 API here, so all that it decides is whether a takeover may drop etcd's v2 keys.

use super::config::Config;

/// Stands among [`Config::given`] if the keys may be dropped.
const DROP_DATA: &str = "v2-deprecation=write-only-drop-data";

impl Config {
    /// Takes the value of `--v2-deprecation`.
    pub fn set_v2_deprecation(&mut self, stage: &str) {
        if matches!(stage, "write-only-drop-data" | "gone") {
            self.given.insert(DROP_DATA);
        } else {
            self.given.remove(DROP_DATA);
        }
    }

    /// Whether a takeover may drop the keys of the v2 API.
    pub fn may_drop_v2_keys(&self) -> bool {
        self.given.contains(DROP_DATA)
    }
}
