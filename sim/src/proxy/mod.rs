//! The gRPC proxy in front of the members, in a run with [`Extra::Proxy`]: its shipped services, with clients of their own.
//!
//! ```text
//!   callers, watchers ──▶ instance: the proxy's services ──▶ upstream ──▶ members
//!                             └──────▶ Observer ◀──────────────┘└──▶ History
//! ```
//!
//! All of it is drawn from the seed, and is not part of the plan. [`crate::check::proxy`] has the rules.

mod callers;
mod examine;
mod instance;
mod logins;
mod requests;
mod site;
mod upstream;
mod watchers;

use std::sync::Arc;

use futures_util::{
    FutureExt as _,
    future::{join, join_all},
};
use tokio::sync::oneshot;

use self::{instance::Proxies, site::Site};
use crate::{
    base::{lock::lock, rng::Rng},
    check::timeline_with_ledger,
    clients::client::Passwords,
    cluster::world::World,
    drivers::host::{Host, Process},
    history::History,
    plan::{Extra, Plan},
};

/// Starts the proxies of a run, if it has any. What it returns waits until they have been examined.
pub(crate) fn begin<H: Host>(
    world: &World<H>,
    plan: &Plan,
    passwords: &Passwords,
) -> impl Future<Output = ()> + use<H> {
    let (running, examined) = oneshot::channel();
    if world.has(Extra::Proxy) {
        let rng = Rng::of(plan.seed, "proxy");
        let site = Arc::new(Site::draw(world.clone(), plan, passwords.clone(), rng));
        world.host.spawn(Process::WORLD, Box::pin(run(site, running)));
    }
    examined.map(drop)
}

async fn run<H: Host>(site: Arc<Site<H>>, running: oneshot::Sender<()>) {
    let (world, rng) = (&site.world, &site.rng);
    let proxies = Proxies::start(&site);
    let watchers = join_all((0..rng.between(1, 4)).map(|_| watchers::work(&proxies)));
    let work = async {
        let callers = join_all((0..rng.between(2, 4)).map(|_| callers::work(&proxies)));
        tokio::select! {
            biased;
            () = world.until(site.calm_from) => {}
            _ = join(callers, proxies.suffer()) => {}
        }
        proxies.heal();
        examine::serves(&proxies).await;
    };
    tokio::select! {
        biased;
        () = work => {}
        _ = join(watchers, std::future::pending::<()>()) => {}
    }
    examine::lets_go(&proxies).await;
    proxies.stop();
    drop(running);
    if let Some(leader) = world.leader() {
        examine::revoke_lost_sessions(&site, &[], leader).await;
    }
}

/// What the store says against the proxies of a run.
pub(crate) fn check<H: Host>(world: &World<H>, history: &History) -> Vec<String> {
    let observers = lock(&world.proxies);
    if observers.is_empty() {
        return Vec::new();
    }
    let timeline = timeline_with_ledger(history, &world.ledger());
    observers.iter().flat_map(|observer| lock(observer).check(history, &timeline, logins::is_proxy)).collect()
}
