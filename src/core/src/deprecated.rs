//! Old public names of items that have been renamed. `docs/reference/library.md` lists them.
//!
//! Each module here is re-exported with `*` by the module that originally defined the names, so that programs written
//! for earlier releases still compile.

use std::time::Duration;

use bytes::Bytes;

use crate::{
    auth::Need,
    membership::Configuration,
    mvcc::{Cut, Overtaken, Store},
    node::{Compactor, Node, Retention},
    raft::{Input, Raft, StateHash},
    state::Machine,
    table::Tables,
    types::{Index, Instant, Revision},
};

/// Declares a deprecated type alias for each `Old = module::New;`. The path is relative to the root of the calling
/// crate.
#[doc(hidden)]
#[macro_export]
#[allow(clippy::crate_in_macro_def, reason = "the caller's crate is meant")]
macro_rules! aliases {
    ($($old:ident = $first:ident $(:: $rest:ident)+;)+) => {$(
        #[doc = concat!("An old name of [`crate::", stringify!($first), $("::", stringify!($rest),)+ "`].")]
        #[deprecated = concat!("use `", stringify!($first), $("::", stringify!($rest),)+ "`")]
        pub type $old = crate::$first$(::$rest)+;
    )+};
}

pub mod auth {
    aliases! { Store = auth::AuthStore; }
}

pub mod lease {
    aliases! { ExpirerConfig = lease::ExpirerOptions; }
}

pub mod mvcc {
    use crate::{mvcc::Occasion, types::Revision};

    aliases! {
        CheckpointName = mvcc::SavedIndexName;
        Config = mvcc::StoreOptions;
    }

    /// An old name of [`crate::mvcc::SAVED_INDEX_KEY`].
    #[deprecated = "use `mvcc::SAVED_INDEX_KEY`"]
    pub const CHECKPOINT_KEY: &[u8] = crate::mvcc::SAVED_INDEX_KEY;

    /// Describes how much an MVCC store has changed since its key index was last saved to disk.
    #[deprecated = "a member counts the changes of its keys by itself"]
    #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
    pub struct Changed {
        /// The revision at which the key index was last saved to disk, or `None` if there is no saved index.
        pub saved: Option<Revision>,
        /// The current revision of the store.
        pub now: Revision,
        /// The revision up to which the store is compacted.
        pub compacted: Revision,
        /// The number of keys in the store.
        pub keys: u64,
    }

    #[allow(deprecated)]
    impl Changed {
        /// Returns whether the store has changed enough, relative to its number of keys, to save the key index to disk
        /// on this `occasion`. Always true if there is no saved index.
        pub fn is_enough(self, occasion: Occasion) -> bool {
            let Some(saved) = self.saved else { return true };
            let changes = self.now.0.abs_diff(saved.0);
            let is_share = |part: u64| changes > 0 && changes.saturating_mul(part) >= self.keys;
            let useless = self.compacted > saved;
            match occasion {
                Occasion::Checkpoint => is_share(if useless { 16 } else { 4 }),
                Occasion::Compaction => useless && is_share(16),
                Occasion::Stop => is_share(if useless { u64::MAX } else { 64 }),
            }
        }
    }
}

pub mod node {
    pub use crate::node::Response as Answer;

    aliases! { Config = node::NodeOptions; }
}

pub mod raft {
    aliases! {
        ConfState = membership::Configuration;
        Config = raft::RaftOptions;
        StateMark = raft::StateHash;
    }
}

pub mod state {
    pub use crate::lease::LeaseChange;

    aliases! { Config = state::MachineOptions; }

    /// An old name of [`crate::state::STATE_HASH_EVERY`].
    #[deprecated = "use `state::STATE_HASH_EVERY`"]
    pub const MARK_EVERY: u64 = crate::state::STATE_HASH_EVERY;
}

pub mod watch {
    aliases! { Config = watch::HubOptions; }
}

/// Keeps `raft::ConfState::from(&configuration)` compiling, since `ConfState` is an alias of `Configuration`.
impl From<&Self> for Configuration {
    fn from(configuration: &Self) -> Self {
        configuration.clone()
    }
}

#[allow(non_snake_case, reason = "stands in for a variant")]
impl Input {
    /// Creates an [`Input::StateHash`]. `Mark` is the old name of that variant.
    #[deprecated = "use `Input::StateHash`"]
    pub fn Mark(hash: StateHash) -> Self {
        Self::StateHash(hash)
    }
}

impl<T: Tables> Machine<T> {
    /// An old name of [`Machine::state_hash`].
    #[deprecated = "use `state_hash`"]
    pub fn mark(&self) -> Option<StateHash> {
        self.state_hash()
    }
}

impl Compactor {
    /// An old name of [`Compactor::sample`].
    #[deprecated = "use `sample`"]
    pub fn look(&mut self, now: Instant, revision: Revision, leads: bool) -> Option<Revision> {
        self.sample(now, revision, leads)
    }
}

impl Cut {
    /// An old name of [`Cut::next_chunk`].
    #[deprecated = "use `next_chunk`"]
    pub fn piece<T: Tables>(&mut self, store: &Store<T>) -> Result<Option<Bytes>, Overtaken> {
        self.next_chunk(store)
    }
}

impl Need {
    /// An old name of [`Need::needs_lease_lookup`].
    #[deprecated = "use `needs_lease_lookup`"]
    pub const fn asks_leases(&self) -> bool {
        self.needs_lease_lookup()
    }
}

impl<W> Node<W> {
    /// Returns the index of the last applied Raft entry.
    #[deprecated = "use `raft().applied()`"]
    pub fn applied(&self) -> Index {
        self.raft().applied()
    }
}

impl Raft {
    /// Returns a clone of [`Raft::configuration`], the current sets of voters and learners.
    #[deprecated = "use `configuration`"]
    pub fn conf_state(&self) -> Configuration {
        self.configuration().clone()
    }
}

#[allow(non_snake_case, non_upper_case_globals, reason = "stand in for variants of `AutoCompaction`")]
impl Retention {
    /// An old name of [`Retention::All`].
    #[deprecated = "use `Retention::All`"]
    pub const Off: Self = Self::All;

    /// Creates a [`Retention::Period`]. `Periodic` is the old name of that variant.
    #[deprecated = "use `Retention::Period`"]
    pub const fn Periodic(period: Duration) -> Self {
        Self::Period(period)
    }
}
