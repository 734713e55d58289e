//! The released names of items and modules that have been renamed. Each module here is re-exported with `*` where those
//! names were defined. `docs/reference/library.md` lists them, and the simulator itself does not use them.

use crate::{
    base::units::{Address, Micros},
    clients::client::Client,
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    plan::{Scenario, swarm::Swarm},
};

pub mod units {
    use crate::base::units::{Address, parse_peer_url};

    /// An old name of [`parse_peer_url`].
    #[deprecated = "use `parse_peer_url`"]
    pub fn place_of(url: &str) -> Option<(Address, u16)> {
        parse_peer_url(url)
    }
}

pub mod clients {
    /// The old path of [`crate::clients::burst`].
    #[deprecated = "use `clients::burst`"]
    pub mod rush {
        pub use crate::deprecated::renamed::rush::*;
    }
}

pub mod rush {
    pub use crate::clients::burst::{Burst as Rush, burst as rush};
}

pub mod client {
    pub use crate::clients::client::is_token_error as asks_who;
}

pub mod cluster {
    /// The old path of [`crate::cluster::simulated`].
    #[deprecated = "use `cluster::simulated`"]
    pub mod world {
        pub use crate::{cluster::simulated::*, deprecated::renamed::world::*};
    }
}

pub mod world {
    /// An old name of [`crate::cluster::simulated::SimCluster`].
    #[deprecated = "use `cluster::simulated::SimCluster`"]
    pub type World<H> = crate::cluster::simulated::SimCluster<H>;
}

pub mod net {
    /// An old name of [`crate::cluster::net::ResponseFuture`].
    #[deprecated = "use `ResponseFuture`"]
    pub type Answering = crate::cluster::net::ResponseFuture;
}

pub mod drivers {
    /// The old path of [`crate::drivers::event_loop`].
    #[deprecated = "use `drivers::event_loop`"]
    pub mod storm {
        pub use crate::drivers::event_loop::*;
    }

    /// The old path of [`crate::drivers::madsim_driver`].
    #[cfg(madsim)]
    #[deprecated = "use `drivers::madsim_driver`"]
    pub mod whole {
        pub use crate::drivers::madsim_driver::*;
    }
}

pub mod run {
    pub use crate::run::{
        LIVENESS_PHASE_MIN as CALM, on_event_loop as storm, scenario_on_event_loop as storm_scenario,
    };
    #[cfg(madsim)]
    pub use crate::run::{on_madsim as whole, scenario_on_madsim as whole_scenario};
}

impl<H: Host> Client<H> {
    /// An old name of [`Self::with_timeout`].
    #[deprecated = "use `with_timeout`"]
    #[must_use]
    pub fn patient(&self, patience: Micros) -> Self {
        self.with_timeout(patience)
    }
}

impl Process {
    /// An old name of [`Self::SIMULATOR`].
    #[deprecated = "use `SIMULATOR`"]
    pub const WORLD: Self = Self::SIMULATOR;
}

impl<H: Host> SimCluster<H> {
    /// An old name of [`Self::exempt`].
    #[deprecated = "use `exempt`"]
    pub fn excuse(&self, address: Address) {
        self.exempt(address);
    }

    /// An old name of [`Self::exempt_from_starting`].
    #[deprecated = "use `exempt_from_starting`"]
    pub fn excuse_from_starting(&self, address: Address) {
        self.exempt_from_starting(address);
    }

    /// An old name of [`Self::exempt_members`].
    #[deprecated = "use `exempt_members`"]
    pub fn excused(&self) -> Vec<Address> {
        self.exempt_members()
    }
}

impl Swarm {
    /// An old name of [`Self::backup_scenario`].
    #[deprecated = "use `backup_scenario`"]
    pub fn archive_life(&self, seed: u64) -> Scenario {
        self.backup_scenario(seed)
    }
}
