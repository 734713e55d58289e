//! The per-member operation counters of the v2 store, which the HTTP API serves at `/v2/stats/store` in etcd's JSON.

use serde::{Deserialize, Serialize};

use super::Action;

/// How many requests of each kind have succeeded and failed on a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
#[allow(missing_docs)]
pub struct Stats {
    pub gets_success: u64,
    pub gets_fail: u64,
    pub sets_success: u64,
    pub sets_fail: u64,
    pub delete_success: u64,
    pub delete_fail: u64,
    pub update_success: u64,
    pub update_fail: u64,
    pub create_success: u64,
    pub create_fail: u64,
    pub compare_and_swap_success: u64,
    pub compare_and_swap_fail: u64,
    pub compare_and_delete_success: u64,
    pub compare_and_delete_fail: u64,
    /// How many v2 keys and directories have expired because of their TTL.
    pub expire_count: u64,
    /// How many v2 watchers are currently waiting for events on this member.
    pub watchers: u64,
}

impl Stats {
    /// Increments the success or failure counter for `action`. An expiration has only one counter.
    #[doc(hidden)]
    pub fn count(&mut self, action: Action, succeeded: bool) {
        let (success, fail) = match action {
            Action::Get => (&mut self.gets_success, &mut self.gets_fail),
            Action::Create => (&mut self.create_success, &mut self.create_fail),
            Action::Set => (&mut self.sets_success, &mut self.sets_fail),
            Action::Update => (&mut self.update_success, &mut self.update_fail),
            Action::Delete => (&mut self.delete_success, &mut self.delete_fail),
            Action::CompareAndSwap => (&mut self.compare_and_swap_success, &mut self.compare_and_swap_fail),
            Action::CompareAndDelete => {
                (&mut self.compare_and_delete_success, &mut self.compare_and_delete_fail)
            }
            Action::Expire => {
                self.expire_count += 1;
                return;
            }
        };
        let counter = if succeeded { success } else { fail };
        *counter += 1;
    }
}
