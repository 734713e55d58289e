//! The options of a server that [`Config`] has no field for.

use thiserror::Error;

use super::{Config, V2Deprecation, V2Options, V2ProxyOptions};
use crate::runtime::MemoryBudget;

/// Further options of a server, which travel beside its [`Config`].
///
/// Programs build a `Config` field by field, so it can't gain any. This struct can: start from
/// [`Extensions::default`], which has the defaults of the flags, and assign to its fields.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Extensions {
    /// The v2 API.
    pub v2: V2Options,
    /// The proxy for the v2 API, which runs in place of a member.
    pub proxy: V2ProxyOptions,
    /// The [`MemoryBudget`] (`--memory-budget-bytes`). 0 is 1 GiB, or half of what the process may use if that is less.
    pub memory_budget_bytes: u64,
}

/// Why the [`Extensions`] can't be used, in etcd's words.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum ExtensionsError {
    /// The v2 API is enabled at a stage of deprecation that has none.
    #[error("--enable-v2 and --v2-deprecation={0} are mutually exclusive")]
    V2Deprecated(V2Deprecation),
    /// The memory budget is below the smallest.
    #[error("--memory-budget-bytes={0} is too small: give at least {min} (64 MiB), or 0 for the default", min = MemoryBudget::BYTES_MIN)]
    MemoryBudget(u64),
}

impl Extensions {
    /// Checks the options against each other, and against `config`.
    pub fn check(&self, config: &Config) -> Result<(), ExtensionsError> {
        if (1..MemoryBudget::BYTES_MIN).contains(&self.memory_budget_bytes) {
            return Err(ExtensionsError::MemoryBudget(self.memory_budget_bytes));
        }
        match self.v2.stage(config) {
            stage if self.v2.enabled && stage != V2Deprecation::NotYet => {
                Err(ExtensionsError::V2Deprecated(stage))
            }
            _ => Ok(()),
        }
    }
}
