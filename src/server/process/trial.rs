//! Runs the temporary learner with which `ctl trial` tries Kontiki in an existing cluster, and which must not affect
//! that cluster. `Settings::on_trial` describes how it differs from a normal member.

use std::sync::Arc;

use axum::Router;
use futures_util::{FutureExt as _, future::BoxFuture};
use tokio::sync::mpsc::UnboundedSender;

use super::{production::Production, serve::start, server::Hooks};
use crate::{
    error::Fault,
    server::{
        member::{Exit, Handle},
        net::Tls,
        ports::open::{Sockets, Transport},
        settings::{Config, Extensions, SetLevel},
        startup::Startup,
    },
};

/// Checks that the trial learner's ports can be bound and its certificates read. Returns the TLS configuration for peer
/// connections.
pub(crate) async fn check(config: &Config) -> Result<Arc<Tls>, Fault> {
    Sockets::bind(config).await?;
    Ok(Transport::prepare(config)?.peers)
}

/// Runs the trial learner, and blocks until it stops by itself; it does not handle signals. The learner's handle is
/// sent to `started` once it runs.
pub(crate) fn run(
    mut config: Config,
    mut extensions: Extensions,
    set_level: SetLevel,
    started: UnboundedSender<Handle<Production>>,
) -> Exit {
    extensions.on_trial = true;
    // A repair would hide the problems that the trial is meant to find.
    extensions.integrity.repair = false;
    // Older clients take the client URLs of learners, too, when they sync their endpoints.
    config.advertise_client.clear();
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Exit::Fault(Fault::io("start the runtime", error)),
    };
    let hooks = SendHandle(started);
    let serve = async {
        let server = start(config, extensions, set_level, Startup::default(), Some(&hooks)).await?;
        server.run(std::future::pending::<()>(), Some(&hooks), drop).await
    };
    let ended = runtime.block_on(serve.boxed_local());
    runtime.shutdown_background();
    match ended {
        Ok(()) => Exit::Stopped,
        Err(reason) => reason.into(),
    }
}

struct SendHandle(UnboundedSender<Handle<Production>>);

impl Hooks for SendHandle {
    fn started(&self, handle: &Handle<Production>) -> Result<Router, Fault> {
        // Without a receiver, the trial has ended.
        let _ = self.0.send(handle.clone());
        Ok(Router::new())
    }

    fn before_serving(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn before_stopping(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }
}
