//! Starts the listeners on a server's client ports and metrics ports. They listen from the very beginning of the start,
//! before the member runs, so that health probes are answered.

use std::{mem::take, sync::Arc};

use tokio::{sync::watch, task::JoinSet};

use crate::server::{
    net::{Secure, Tls},
    ports::{
        files::Connections,
        gate::Gate,
        limits::{client_options, http_options},
        listen,
        open::{Bound, Sockets},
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

        let grpc_options = client_options(config, connections);
        let http_options = http_options(config, connections);
        let port_count = sockets.clients.len() + sockets.clients_http.len() + sockets.metrics.len();
        let slot_pool = Arc::new(SlotPool::new(connections.clients_max, port_count));

        let secure = Arc::new(Secure::new(Arc::clone(tls), "client", true));
        for bound in take(&mut sockets.metrics) {
            let port = bound.into_port(&secure, false);
            tasks.spawn(listen::serve_grpc(
                port,
                slot_pool.for_port(),
                metrics.clone(),
                http_options,
                listen::stop_future(&stop),
            ));
        }

        let mut secure = Secure::new(Arc::clone(tls), "client", false);
        // A browser can't say that it only wants the console.
        if !has_console {
            secure = secure.holding_handshakes(startup);
        }
        let secure = Arc::new(secure);
        let mut serve_client_port = |bound: Bound, traffic: &'static str, gate: Gate, options| {
            serving_logs.push(Box::new(bound.serving_log(traffic)));
            let port = bound.into_port(&secure, config.client_tls.client_cert_auth);
            let slots = slot_pool.for_port();
            tasks.spawn(listen::serve_clients(
                port,
                slots,
                startup.clone(),
                gate,
                options,
                listen::stop_future(&stop),
            ));
        };

        // Without ports of its own, HTTP shares the gRPC ports.
        let shares_ports = sockets.clients_http.is_empty();
        for bound in take(&mut sockets.clients) {
            let traffic = if shares_ports { "grpc+http" } else { "grpc" };
            let options = if bound.has_tls() && shares_ports { http_options } else { grpc_options };
            serve_client_port(bound, traffic, clients.clone(), options);
        }
        for bound in take(&mut sockets.clients_http) {
            serve_client_port(bound, "http", clients_http.clone(), http_options);
        }
        Self { clients, clients_http, metrics, slot_pool, tasks, stop, serving_logs }
    }
}
