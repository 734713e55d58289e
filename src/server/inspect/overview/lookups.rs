//! Looks up the host names in the members' peer URLs regularly. Connections between members stay open for months, so a
//! slow or failing name server would otherwise go unnoticed until a member restarts.
//!
//! The results also show whether the member's advertised peer URLs lead to the address that the cluster has for it.
#![allow(clippy::disallowed_types, reason = "tokio's Instant")]

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;

use crate::{
    go::net::parse_ip,
    membership::{
        Member,
        resolved::{self, Resolved},
        urls::Url,
    },
    server::net::{Proxy, lookups::LookupError, resolver},
    sync::{Mutex, lock},
    wire::kontikipb::NameLookup,
};

/// How long the result of a quick and successful lookup is kept. Other lookups are repeated at each sample.
const REPEAT_AFTER: Duration = Duration::from_secs(30);
const QUICK: Duration = Duration::from_millis(200);

#[derive(Default)]
struct Host {
    /// When the lookup in flight began.
    running_since: Option<Instant>,
    last: Option<Outcome>,
}

struct Outcome {
    began: Instant,
    took: Duration,
    addresses: Result<Vec<String>, LookupError>,
}

impl Host {
    fn is_due(&self) -> bool {
        let is_fresh = self.last.as_ref().is_some_and(|last| {
            last.addresses.is_ok() && last.took < QUICK && last.began.elapsed() < REPEAT_AFTER
        });
        self.running_since.is_none() && !is_fresh
    }
}

/// The latest lookup of each host name that matters to this member. Clones share the results.
#[derive(Clone, Default)]
pub(super) struct NameChecks(Arc<Mutex<BTreeMap<String, Host>>>);

fn parse(urls: &[String]) -> Vec<Url> {
    let mut urls: Vec<Url> = urls.iter().filter_map(|url| Url::parse(url).ok()).collect();
    urls.sort();
    urls
}

/// Returns the host names that this member looks up when it dials `peer`. A proxy looks names up by itself.
pub(super) fn dialled_names(peer: &Member) -> Vec<String> {
    let mut names = Vec::new();
    for url in parse(&peer.peer_urls) {
        let is_name = !url.scheme().is_unix() && parse_ip(url.host()).is_none() && url.host() != "localhost";
        if is_name && matches!(Proxy::for_http(url.scheme(), url.address()), Ok(None)) {
            names.push(url.host().to_owned());
        }
    }
    names
}

/// Returns the host names that decide whether the `advertised` and the `registered` peer URLs are equivalent.
pub(super) fn deciding_names(advertised: &[String], registered: &[String]) -> BTreeSet<String> {
    resolved::names_to_resolve(&parse(advertised), &parse(registered))
}

impl NameChecks {
    /// Starts the lookups of those `names` that are due, and forgets all other names. It does not wait for them.
    pub fn refresh(&self, names: BTreeSet<String>) {
        let mut hosts = lock(&self.0);
        hosts.retain(|name, _| names.contains(name));
        for name in names {
            let host = hosts.entry(name.clone()).or_default();
            if host.is_due() {
                host.running_since = Some(Instant::now());
                tokio::spawn(self.clone().look_up(name));
            }
        }
    }

    async fn look_up(self, name: String) {
        let began = Instant::now();
        let found = resolver::look_up(&name).await;
        let addresses = found.map(|found| found.iter().map(|address| address.ip().to_string()).collect());
        if let Some(host) = lock(&self.0).get_mut(&name) {
            host.running_since = None;
            host.last = Some(Outcome { began, took: began.elapsed(), addresses });
        }
    }

    /// Describes the lookups of the names under which this member dials `peer`.
    pub fn of_peer(&self, peer: &Member) -> Vec<NameLookup> {
        let hosts = lock(&self.0);
        let mut lookups = Vec::new();
        for name in dialled_names(peer) {
            let Some(host) = hosts.get(&name) else { continue };
            // A lookup that hangs counts as slow before it ends.
            let running_for = host.running_since.map(|since| since.elapsed()).unwrap_or_default();
            let last_took = host.last.as_ref().map(|last| last.took).unwrap_or_default();
            let took = last_took.max(running_for);
            let error = host.last.as_ref().and_then(|last| last.addresses.as_ref().err());
            lookups.push(NameLookup {
                name,
                seconds: took.as_secs_f64(),
                error: error.map(ToString::to_string).unwrap_or_default(),
                is_unknown_name: error == Some(&LookupError::NoSuchHost),
            });
        }
        lookups
    }

    /// Returns whether the `advertised` and the `registered` peer URLs are known to lead to different addresses.
    pub fn differ(&self, advertised: &[String], registered: &[String]) -> bool {
        let hosts = lock(&self.0);
        let mut results = Resolved::new();
        for name in deciding_names(advertised, registered) {
            let Some(host) = hosts.get(&name) else { return false };
            let Some(last) = &host.last else { return false };
            let result = match &last.addresses {
                Ok(addresses) => Ok(addresses.clone()),
                Err(LookupError::NoSuchHost) => Err(LookupError::NoSuchHost.to_string()),
                Err(LookupError::Failed(_)) => return false,
            };
            results.insert(name, result);
        }
        resolved::compare(&parse(advertised), &parse(registered), &results).is_err()
    }
}
