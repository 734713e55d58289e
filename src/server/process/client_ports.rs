//! Starts the listeners on a server's client ports and metrics ports. They listen from the very beginning of the start,
//! before the member runs, so that health probes are answered.

use std::{mem::take, sync::Arc};

use futures_util::FutureExt as _;
use tokio::{sync::watch, task::JoinSet};

use crate::server::{
    net::{Secure, Tls},
    ports::{
        files::Connections,
        gate::Gate,
        limits::{client_options, http_options},
        listen,
        open::Sockets,
        slots::SlotPool,
    },
    settings::Config,
    startup::Startup,
};

/// The running listeners of a server's client and metrics ports. Each has a `Gate`, which answers health probes until
/// it is connected to the started member.
pub(crate) struct ClientPorts {
    pub clients: Gate,
    /// The gate of the HTTP-only client ports, those of `--listen-client-http-urls`.
    pub clients_http: Gate,
    pub metrics: Gate,
    /// The connection slots of all these ports.
    pub slot_pool: Arc<SlotPool>,
    pub tasks: JoinSet<()>,
    /// Sending `true` on this channel stops the listeners gracefully.
    pub stop: watch::Sender<bool>,
    /// One callback for each client port, which logs that the port serves clients. They are called once the member is
    /// ready.
    pub serving_logs: Vec<Box<dyn FnOnce() + Send>>,
}

impl ClientPorts {
    /// Takes the client and metrics sockets out of `sockets`, and listens on them.
    pub fn listen(
        config: &Config,
        has_console: bool,
        sockets: &mut Sockets,
        tls: &Arc<Tls>,
        connections: Connections,
        startup: &Startup,
    ) -> Self {
        let clients = Gate::for_clients(startup);
        let clients_http = Gate::for_clients(startup);
        let metrics = Gate::for_metrics(startup);
        let stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let mut serving_logs = Vec::<Box<dyn FnOnce() + Send>>::new();
        let stopped = || {
            let mut stopped = stop.subscribe();
            async move { drop(stopped.wait_for(|stop| *stop).await) }.boxed()
        };
        let as_grpc = client_options(config, connections);
        let as_http = http_options(config, connections);
        let ports = sockets.clients.len() + sockets.clients_http.len() + sockets.metrics.len();
        let slot_pool = Arc::new(SlotPool::new(connections.clients_max, ports));
        let secure = Arc::new(Secure::new(Arc::clone(tls), "client", true));
        for bound in take(&mut sockets.metrics) {
            let port = bound.port(&secure, false);
            tasks.spawn(listen::serve_grpc(port, slot_pool.for_port(), metrics.clone(), as_http, stopped()));
        }

        let mut secure = Secure::new(Arc::clone(tls), "client", false);
        // A browser can't say that it only wants the console.
        if !has_console {
            secure = secure.holding_handshakes(startup);
        }
        let secure = Arc::new(secure);
        let has_http = sockets.clients_http.is_empty();
        let grpc_ports = take(&mut sockets.clients).into_iter().map(|bound| {
            let options = if bound.has_tls() && has_http { as_http } else { as_grpc };
            (bound, if has_http { "grpc+http" } else { "grpc" }, clients.clone(), options)
        });
        let http_ports = take(&mut sockets.clients_http)
            .into_iter()
            .map(|bound| (bound, "http", clients_http.clone(), as_http));
        for (bound, traffic, gate, options) in grpc_ports.chain(http_ports) {
            serving_logs.push(Box::new(bound.serving_log(traffic)));
            let port = bound.port(&secure, config.client_tls.client_cert_auth);
            let slots = slot_pool.for_port();
            tasks.spawn(listen::serve_clients(port, slots, startup.clone(), gate, options, stopped()));
        }
        Self { clients, clients_http, metrics, slot_pool, tasks, stop, serving_logs }
    }
}
