//! Deprecated aliases that keep the released paths of moved modules working. The crate root re-exports them, and the
//! simulator itself does not use them. Renamed items are in `renamed`.

pub(crate) mod renamed;

/// Declares deprecated alias modules. `old = folder::new;` creates a module `old` that re-exports everything in
/// `folder::new`. Further items for that module can follow in braces.
macro_rules! moved {
    ($($old:ident = $folder:ident::$new:ident $({ $($more:item)+ })?;)+) => {$(
        #[doc = concat!("The old path of [`crate::", stringify!($folder), "::", stringify!($new), "`].")]
        #[deprecated = concat!("use `", stringify!($folder), "::", stringify!($new), "`")]
        pub mod $old {
            #[allow(unused_imports, reason = "some modules have no public item")]
            pub use crate::$folder::$new::*;
            $($($more)+)?
        }
    )+};
}

moved! {
    backend = cluster::backend;
    cli = tools::cli;
    client = clients::client { pub use crate::base::units::CLIENTS; };
    clock = cluster::clock;
    coverage = run::coverage;
    host = drivers::host {
        pub use crate::base::units::Micros;

        /// Wraps `message` in a gRPC request that carries the auth token `token`, if there is one.
        #[deprecated = "use `drivers::host::with_proof`"]
        pub fn with_token<T>(message: T, token: Option<&str>) -> tonic::Request<T> {
            with_proof(message, token.map(|token| Proof::Token(token.to_owned())).as_ref())
        }
    };
    leaks = drivers::leaks;
    lock = base::lock;
    moments = cluster::moments;
    net = cluster::net {
        pub use crate::{base::units::{Address, address_of, peer_url}, plan::link::Link};
    };
    panics = base::panics;
    probe = cluster::probe;
    report = tools::report;
    rng = base::rng;
    rule = check::rules;
    runtime = cluster::seams { pub use crate::cluster::pace::Pace; };
    rush = clients::burst { pub use crate::deprecated::renamed::rush::*; };
    sessions = clients::sessions;
    shrink = tools::shrink;
    storm = drivers::event_loop;
    stream = clients::stream;
    swarm = plan::swarm;
    workload = clients::worker { pub use crate::clients::names::key; };
    world = cluster::simulated { pub use crate::deprecated::renamed::world::*; };
    zoo = tools::zoo;
}

#[cfg(madsim)]
moved! { whole = drivers::madsim_driver; }

/// The deprecated path of the generator of the clients' steps.
#[deprecated = "use `plan::swarm`, which draws a whole plan"]
pub mod mood {
    use crate::{
        base::{rng::Rng, units::Micros},
        plan::{ClusterSettings, Step},
    };

    /// Generates the steps of a run's clients, as one list per client.
    pub fn clients(rng: &Rng, knobs: &ClusterSettings, calm_from: Micros, steps_max: u64) -> Vec<Vec<Step>> {
        crate::plan::clients(rng, knobs, calm_from, steps_max)
    }
}
