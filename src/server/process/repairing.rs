//! Serves the peer ports of a member with managed membership while it repairs itself, before its server has started.
//! Its peers need its reports meanwhile, to decide whether they may force a new cluster.

use std::sync::Arc;

use axum::Router;
use futures_util::future::BoxFuture;
use hyper::StatusCode;
use tokio::task::JoinSet;

use crate::server::{
    member::StopReason,
    net::{Secure, responses::go_error},
    ports::{files::Connections, limits::peer_options, listen, open::Bound},
    startup::{Phase, Startup},
};

/// Once a repair has begun, serves the routes in `managed` on the peer sockets until this future is dropped. It
/// completes only if the future in `managed` interrupts the repair, which the next start then begins again.
pub(super) async fn serve_peers(
    managed: Option<(Router, BoxFuture<'_, StopReason>)>,
    startup: &Startup,
    sockets: &[Bound],
    secure: &Arc<Secure>,
    connections: Connections,
) -> StopReason {
    startup.wait_for_phase(Phase::Repairing).await;
    let Some((routes, interrupt)) = managed else {
        return std::future::pending().await;
    };
    let routes = routes
        .fallback(async || go_error(StatusCode::SERVICE_UNAVAILABLE, "this member is repairing itself"));
    let mut listeners = JoinSet::new();
    for bound in sockets.iter().filter_map(Bound::duplicate) {
        listeners.spawn(listen::serve(
            bound.into_port(secure, false),
            routes.clone(),
            peer_options(connections),
            std::future::pending(),
        ));
    }
    interrupt.await
}
