//! Deprecated aliases that keep earlier public names in `check` and `history` compiling. Each module here is glob
//! re-exported by the module that originally had its names.

pub mod check {
    pub use crate::check::{
        auth::authz,
        kv::{compaction, model, order, request, watch},
    };

    /// The old path of [`crate::check::invariants`].
    #[deprecated = "use `check::invariants`"]
    pub mod promises {
        pub use crate::check::invariants::*;

        /// An old name of [`Invariants`].
        #[deprecated = "use `check::invariants::Invariants`"]
        pub type Promises = Invariants;
    }

    /// The old path of [`crate::check::kv::linear`].
    #[deprecated = "use `check::kv::linear` and `check::kv::claims`"]
    pub mod linear {
        pub use crate::check::kv::{
            claims::{Owner, Timeline},
            linear::{check, timeline},
        };
    }
}

pub mod api {
    /// The old path of [`crate::check::api::responses`].
    #[deprecated = "use `check::api::responses`"]
    pub mod answers {
        pub use crate::check::api::responses::*;
    }
}

pub mod members {
    use crate::history::History;

    /// An old name of [`crate::check::members::requested_removals`].
    #[deprecated = "use `requested_removals`"]
    pub fn asked_to_leave(history: &History) -> impl Iterator<Item = u64> {
        crate::check::members::requested_removals(history)
    }
}

pub mod kv {
    pub use crate::check::kv::types::{Kv, Span, show, show_kv};
}

pub mod history {
    /// An old name of [`crate::history::ConfigFact`].
    #[deprecated = "use `history::ConfigFact`"]
    pub type Config = crate::history::ConfigFact;

    /// An old name of [`crate::history::StateHashFact`].
    #[deprecated = "use `history::StateHashFact`"]
    pub type MarkFact = crate::history::StateHashFact;
}

impl crate::history::Outcome {
    /// An old name of [`Self::NO_RESPONSE`].
    #[deprecated = "use `NO_RESPONSE`"]
    pub const NO_ANSWER: &str = Self::NO_RESPONSE;
}
