//! Makes the `object_store` crate resolve host names as all other dials do, so that backups go on while name servers
//! fail. The crate's own resolver starts a new lookup for each connection, and abandons it after the connect timeout.

use std::{net::IpAddr, sync::Arc};

use object_store::{
    ClientConfigKey, ClientOptions,
    client::{DnsFuture, DnsResolver},
};
use rand::seq::SliceRandom as _;

use crate::server::net::resolver::resolve_host_for_dial;

/// The ways in which the `object_store` crate lets an option be turned off.
const OFF: [&str; 5] = ["0", "false", "off", "no", "n"];

/// Returns `options` with a resolver that uses the process's shared lookups and last good answers.
pub(super) fn with_shared_lookups(options: ClientOptions) -> ClientOptions {
    // The crate ignores this option once it is given a resolver.
    let randomize = options.get_config_value(&ClientConfigKey::RandomizeAddresses).unwrap_or_default();
    let shuffles = !OFF.contains(&randomize.to_ascii_lowercase().as_str());
    options.with_dns_resolver(Arc::new(Resolver { shuffles }))
}

#[derive(Debug)]
struct Resolver {
    /// Whether to return the addresses in random order, which spreads connections over a store's servers.
    shuffles: bool,
}

impl DnsResolver for Resolver {
    fn resolve(&self, host: &str) -> DnsFuture {
        let host = host.to_owned();
        let shuffles = self.shuffles;
        Box::pin(async move {
            let found = resolve_host_for_dial(&host, 0).await?;
            let mut addresses: Vec<IpAddr> = found.iter().map(|address| address.ip()).collect();
            if shuffles {
                addresses.shuffle(&mut rand::rng());
            }
            Ok(addresses)
        })
    }
}
