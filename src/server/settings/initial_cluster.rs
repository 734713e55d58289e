//! Parses and validates `--initial-cluster`, the list of the members with which a [`Config`] starts a new cluster or
//! joins an existing one.

use std::collections::{BTreeMap, BTreeSet};

use super::config::{Config, ConfigError, INITIAL_CLUSTER_DEFAULT, InitialState, NAME_DEFAULT};
use crate::membership::{
    Roster,
    resolved::{self, Resolved},
    urls::Url,
};

impl Config {
    /// Sets `initial_cluster` to this member alone, at its advertised peer URLs, if the operator has not set it. As in
    /// etcd, a member that has the default name and explicit advertise URLs gets etcd's default value instead.
    pub(super) fn fill_initial_cluster(&mut self) {
        let is_default = self.initial_cluster == INITIAL_CLUSTER_DEFAULT && self.name != NAME_DEFAULT;
        if !self.initial_cluster.is_empty() && !is_default {
            return;
        }
        if self.name == NAME_DEFAULT && self.given.contains("initial-advertise-peer-urls") {
            self.initial_cluster = INITIAL_CLUSTER_DEFAULT.into();
        } else {
            let name = if self.name.is_empty() { NAME_DEFAULT } else { &self.name };
            self.initial_cluster = format_member_urls(name, self.advertise_peer.iter().map(Url::to_string));
        }
    }

    /// Parses `initial_cluster` into a map from each member's name to its sorted peer URLs.
    pub fn initial_members(&self) -> Result<BTreeMap<String, Vec<String>>, ConfigError> {
        let mut members: BTreeMap<String, Vec<Url>> = BTreeMap::new();
        for pair in self.initial_cluster.split(',').filter(|pair| !pair.is_empty()) {
            let (name, url) = pair.split_once('=').unwrap_or((pair, ""));
            let url = Url::parse(url).map_err(ConfigError::InitialCluster)?;
            members.entry(name.into()).or_default().push(url);
        }

        let mut texts = BTreeMap::new();
        for (name, mut urls) in members {
            urls.sort();
            texts.insert(name, urls.iter().map(Url::to_string).collect());
        }
        Ok(texts)
    }

    /// Returns the cluster's initial membership, for a member that has no data yet. In a new cluster, this member's
    /// URLs in `initial_cluster` must equal those that it advertises. Host names are not resolved here, because the
    /// server does that earlier, in `discovery`.
    pub fn initial_roster(&self) -> Result<Roster, ConfigError> {
        let members = self.initial_members()?;
        let given = self.given_urls()?;
        if self.initial_state == InitialState::New {
            self.check_advertised_in_cluster(&given, &Resolved::new())?;
        }
        let mut seen = BTreeSet::new();
        let has_duplicate = members.values().flatten().any(|url| !seen.insert(url));
        if has_duplicate {
            let all: Vec<String> =
                members.iter().map(|(name, urls)| format_member_urls(name, urls.iter().cloned())).collect();
            return Err(ConfigError::DuplicateUrl(all.join(",")));
        }
        Ok(Roster::initial(&members, &self.initial_cluster_token)?)
    }

    /// Returns the peer URLs that `initial_cluster` lists for this member, or an error if it does not list this
    /// member's name.
    pub(crate) fn given_urls(&self) -> Result<Vec<Url>, ConfigError> {
        let members = self.initial_members()?;
        let own = members.get(&self.name).ok_or_else(|| ConfigError::LocalName(self.name.clone()))?;
        own.iter().map(|url| Url::parse(url).map_err(ConfigError::InitialCluster)).collect()
    }

    /// Checks that this member's advertised peer URLs match `given`, its URLs in `--initial-cluster`. URLs also match
    /// if their hosts have the same address in `resolved`.
    pub(crate) fn check_advertised_in_cluster(
        &self,
        given: &[Url],
        resolved: &Resolved,
    ) -> Result<(), ConfigError> {
        let mut advertised = self.advertise_peer.clone();
        advertised.sort();
        let Err(why) = resolved::compare(&advertised, given, resolved) else { return Ok(()) };

        let all: Vec<String> = advertised.iter().map(Url::to_string).collect();
        let missing = missing_from(given, &advertised);
        if !missing.is_empty() {
            let missing = format_member_urls(&self.name, missing.into_iter());
            return Err(ConfigError::NotAdvertised { missing, advertised: all.join(","), why });
        }
        let missing = missing_from(&advertised, given).join(",");
        Err(ConfigError::NotInCluster { missing, cluster: format_member_urls(&self.name, all.into_iter()) })
    }
}

/// Returns those of `urls` that are not in `others`.
fn missing_from(urls: &[Url], others: &[Url]) -> Vec<String> {
    urls.iter().filter(|url| !others.contains(url)).map(Url::to_string).collect()
}

/// Formats one member's `urls` in the syntax of `--initial-cluster`: `name=url,name=url`.
fn format_member_urls(name: &str, urls: impl Iterator<Item = String>) -> String {
    urls.map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}
