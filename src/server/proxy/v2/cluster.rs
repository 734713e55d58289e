//! Tracks the cluster's membership for the v2 proxy by querying the members' peer URLs. It saves those URLs in a file,
//! so that a restarted proxy finds the cluster even if all initial members are gone.

use std::{
    io,
    path::{Path, PathBuf},
    slice,
    sync::Arc,
    time::Duration,
};

use futures_util::{FutureExt as _, future::select_ok};
use serde::{Deserialize, Serialize};

use crate::{
    error::Fault,
    membership::Member,
    server::{discovery, net::Tls, peer, settings::Config},
    storage::{Disk as _, OpenMode, OsDisk, StagedFile, read_all},
};

const FILE: &str = "cluster";

/// The timeout for fetching the member list from one peer URL, as in etcd.
const LIST_TIMEOUT: Duration = Duration::from_secs(10);

/// The JSON content of the v2 proxy's `cluster` file, in etcd's format.
#[derive(Serialize, Deserialize)]
struct Saved {
    #[serde(rename = "PeerURLs")]
    peer_urls: Vec<String>,
}

pub(super) struct Cluster {
    dir: PathBuf,
    tls: Arc<Tls>,
    /// The peer URLs from which the proxy fetches the member list. There is always at least one.
    peer_urls: Vec<String>,
    /// Whether the current `peer_urls` have been written to the `cluster` file.
    saved: bool,
}

impl Cluster {
    /// Loads the cluster's peer URLs from the `cluster` file in `dir`, or from the flags or discovery if that file does
    /// not exist. Then creates `dir` if necessary.
    pub(super) async fn open(dir: &Path, config: &Config, tls: Arc<Tls>) -> Result<Self, Fault> {
        let file = dir.join(FILE);
        let (peer_urls, saved) = match load(&file)? {
            Some(urls) => {
                let file = file.display();
                if config.discovery.is_configured() {
                    let kind =
                        if config.discovery.has_registry() { "discovery token" } else { "DNS SRV discovery" };
                    tracing::warn!(
                        "cluster-file" = %file,
                        "{kind} ignored since the proxy has already been initialized; valid cluster file found"
                    );
                }
                tracing::info!(
                    "peer-urls" = urls.join(","), "cluster-file" = %file, "proxy using peer URLS from cluster file"
                );
                (urls, true)
            }
            None => {
                let urls = discovery::peer_urls(config).await?;
                tracing::info!("peer-urls" = urls.join(","), "proxy using peer URLS");
                (urls, false)
            }
        };
        OsDisk.create_dir_all(dir).map_err(|error| Fault::io(format!("create {}", dir.display()), error))?;
        Ok(Self { dir: dir.to_owned(), tls, peer_urls, saved })
    }

    /// Fetches the member list from the known peers, updates and saves the peer URLs, and returns the members' client
    /// URLs. Returns `None` if no peer responds.
    pub(super) async fn refresh(&mut self) -> Option<Vec<String>> {
        // Query all peers concurrently, so that one that is down causes no delay.
        let requests = self
            .peer_urls
            .iter()
            .map(|url| peer::cluster_members(&self.tls, slice::from_ref(url), LIST_TIMEOUT).boxed());
        let members = match select_ok(requests).await {
            Ok((view, _)) => view.members,
            Err(error) => {
                let urls = self.peer_urls.join(",");
                tracing::warn!("peer-urls" = urls, %error, "failed to get cluster from remote peers");
                return None;
            }
        };

        let peer_urls = sorted(&members, |member| &member.peer_urls);
        if peer_urls.is_empty() {
            return None;
        }
        if peer_urls != self.peer_urls {
            let from = self.peer_urls.join(",");
            let to = peer_urls.join(",");
            tracing::info!(from, to, "proxy updated peer URLs");
            self.peer_urls = peer_urls;
            self.saved = false;
        }
        if !self.saved {
            match self.save().await {
                Ok(()) => self.saved = true,
                Err(error) => tracing::warn!(%error, "proxy failed to write cluster file"),
            }
        }
        Some(sorted(&members, |member| &member.client_urls))
    }

    async fn save(&self) -> io::Result<()> {
        let dir = self.dir.clone();
        let content = serde_json::to_vec(&Saved { peer_urls: self.peer_urls.clone() })?;
        tokio::task::spawn_blocking(move || StagedFile::replace(&OsDisk, &dir, FILE, &content)).await?
    }
}

fn sorted(members: &[Member], urls: fn(&Member) -> &Vec<String>) -> Vec<String> {
    let mut all: Vec<String> = members.iter().flat_map(urls).cloned().collect();
    all.sort();
    all.dedup();
    all
}

/// Reads the peer URLs from the `cluster` file at `path`. Returns `None` if the file does not exist.
fn load(path: &Path) -> Result<Option<Vec<String>>, Fault> {
    let content = match OsDisk.open(path, OpenMode::Read).and_then(|file| read_all(&file)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(Fault::io(format!("read {}", path.display()), error)),
        Ok(content) => content,
    };
    let why = match serde_json::from_slice(&content) {
        Ok(Saved { peer_urls }) if !peer_urls.is_empty() => return Ok(Some(peer_urls)),
        Ok(_) => "it has no peer URLs".to_owned(),
        Err(error) => error.to_string(),
    };
    Err(Fault::corrupt(format!(
        "{} is not a valid cluster file ({why}): remove it, and name the cluster with --initial-cluster",
        path.display()
    )))
}
