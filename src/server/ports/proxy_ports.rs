//! Opens the listeners of a v2 proxy. The proxy takes a member's flags, but binds only `--listen-client-urls`.

use std::{path::Path, sync::Arc};

use super::{
    files::Connections,
    limits::client_options,
    listen::{Port, ServeOptions},
    open::{Sockets, Transport, distinct_hosts},
};
use crate::{
    error::Fault,
    server::{
        net::{Secure, Tls, self_signed},
        settings::Config,
    },
};

/// A v2 proxy's bound sockets for `--listen-client-urls`, before TLS is set up and before any file is written.
pub(crate) struct ProxySockets {
    sockets: Sockets,
    config: Config,
}

/// A v2 proxy's client ports with TLS set up, ready to be served.
pub(crate) struct ProxyPorts {
    pub ports: Vec<Port>,
    pub options: ServeOptions,
    /// The TLS configuration for the proxy's connections to the members' peer URLs.
    pub peer_tls: Arc<Tls>,
}

impl ProxySockets {
    pub(crate) async fn bind(config: &Config) -> Result<Self, Fault> {
        let config = Config {
            listen_peer: Vec::new(),
            listen_client_http: Vec::new(),
            listen_metrics: Vec::new(),
            ..config.clone()
        };
        let sockets = Sockets::bind(&config).await?;
        Ok(Self { sockets, config })
    }

    /// Loads the TLS files and turns the sockets into ports. As in etcd, the `--auto-tls` certificate is generated
    /// under `dir`, the proxy's directory.
    pub(crate) fn secure(self, dir: &Path) -> Result<ProxyPorts, Fault> {
        let Self { sockets, mut config } = self;
        if config.client_tls.auto && config.client_tls.cert.is_empty() {
            let hosts = distinct_hosts(&[&config.listen_client[..], &config.advertise_client].concat());
            let files = self_signed(&dir.join("clientCerts"), hosts, config.tls.self_signed_years);
            config.client_tls = files.map_err(|error| Fault::Refused(error.to_string()))?;
        }
        let tls = Transport::prepare(&config)?;
        let secure = Arc::new(Secure::new(tls.clients, "client", false));
        Ok(ProxyPorts {
            ports: sockets.clients.into_iter().map(|bound| bound.into_port(&secure, false)).collect(),
            options: client_options(&config, Connections::prepare()),
            peer_tls: tls.peers,
        })
    }
}
