//! Deprecated aliases that keep earlier public names in `check` and `history` compiling. Each module here is glob
//! re-exported by the module that originally had its names.

pub mod check {
    pub use crate::check::{
        auth::authz,
        kv::{compaction, model, order, request, watch},
    };

    /// The old path of [`crate::check::kv::linear`].
    #[deprecated = "use `check::kv::linear` and `check::kv::claims`"]
    pub mod linear {
        pub use crate::check::kv::{
            claims::{Owner, Timeline},
            linear::{check, timeline},
        };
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
