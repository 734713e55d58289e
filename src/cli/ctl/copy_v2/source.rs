//! Reads the v2 keys that `copy-v2` copies. Each key gets the earliest expiry time on its path: its own, or that of a
//! parent directory.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
    time::Duration,
};

use hyper::{Method, StatusCode};
use tokio::{sync::OnceCell, time::Instant};

use crate::{
    cli::ctl2::{
        client::{Client, Error},
        keys_api::{Reply, request},
    },
    go,
    lease::TTL_MAX,
    server::v2::{HIDDEN_FIELD, HIDDEN_HEADER},
    v2::{self, ErrorCode, Node},
};

/// The time at which the TTL of a v2 key or directory expires. The copies of all keys that expire with it share one v3
/// lease.
#[derive(Debug)]
pub struct Expiry {
    pub at: Instant,
    /// The id of the shared v3 lease, which is granted when the first key with this expiry is written.
    pub lease: OnceCell<i64>,
}

#[derive(Debug)]
pub struct Key {
    pub value: String,
    pub expiry: Option<Rc<Expiry>>,
}

/// The keys and directories that `copy-v2` has read from the v2 API.
#[derive(Debug, Default)]
pub struct Source {
    pub keys: BTreeMap<String, Key>,
    /// The paths of the empty v2 directories. They are not copied, because the v3 API has no directories.
    pub empty_directories: BTreeSet<String>,
    /// Whether a directory listing omitted the hidden keys (names that begin with `_`). etcd always omits them, and
    /// Kontiki does so for users other than root.
    pub lacks_hidden_keys: bool,
}

impl Source {
    /// Reads the keys at and below each path. Each path is one linearizable read.
    pub async fn read(client: &Client, paths: &[String]) -> Result<Self, String> {
        let mut source = Self::default();
        for path in paths.iter().map(|path| v2::clean(path)) {
            let mut inherited = None;
            for (end, _) in path.match_indices('/').skip(1) {
                let directory = get(client, &path[..end], false).await?.node;
                inherited = first_expiry(inherited, &directory, Instant::now());
            }
            let Listing { node, has_hidden_keys } = get(client, &path, true).await?;
            source.lacks_hidden_keys |= node.dir && !has_hidden_keys;
            source.add(node, inherited, Instant::now());
        }
        Ok(source)
    }

    /// Adds the keys in the v2 tree `node`, counting their TTLs from `now`. `inherited` is the earliest expiry of the
    /// node's parent directories.
    fn add(&mut self, node: Node, inherited: Option<Rc<Expiry>>, now: Instant) {
        let expiry = first_expiry(inherited, &node, now);
        if !node.dir {
            self.keys.entry(node.key).or_insert(Key { value: node.value.unwrap_or_default(), expiry });
            return;
        }
        // The root has no key.
        if node.nodes.is_empty() && !node.key.is_empty() {
            self.empty_directories.insert(node.key);
        }
        for child in node.nodes {
            self.add(child, expiry.clone(), now);
        }
    }
}

/// Returns the earlier of `inherited` and the expiry of `node`, whose TTL counts from `now`.
fn first_expiry(inherited: Option<Rc<Expiry>>, node: &Node, now: Instant) -> Option<Rc<Expiry>> {
    if node.expiration.is_none() {
        return inherited;
    }
    // Use the TTL, not the expiration time, because this machine's clock may differ from the member's.
    let at = now + Duration::from_secs(node.ttl.clamp(0, TTL_MAX).cast_unsigned());
    match inherited {
        Some(inherited) if inherited.at <= at => Some(inherited),
        Some(_) | None => Some(Rc::new(Expiry { at, lease: OnceCell::new() })),
    }
}

/// A v2 key or directory, as a member has returned it.
struct Listing {
    node: Node,
    /// Whether the member included hidden keys.
    has_hidden_keys: bool,
}

/// Reads the v2 key or directory at `path` with a quorum read.
async fn get(client: &Client, path: &str, recursive: bool) -> Result<Listing, String> {
    let query = [("quorum", true), ("recursive", recursive), (HIDDEN_FIELD, recursive)];
    let read = request(Method::GET, path, query.map(|(name, on)| (name, on.to_string())));
    let failed = |why: &str| {
        format!("failed to read {} from the v2 API: {}", go::quote(path.as_bytes()), why.trim_end())
    };
    let response = client.send(&read).await.map_err(|error| failed(&error.to_string()))?;
    match Reply::of(&response) {
        Ok(reply) => {
            Ok(Listing { node: reply.node, has_hidden_keys: response.headers().contains_key(HIDDEN_HEADER) })
        }
        Err(Error::InvalidJson) if response.status() == StatusCode::NOT_FOUND => Err(failed(
            "the member does not serve it; set --v2-endpoints to a member that runs with --enable-v2",
        )),
        Err(Error::Store(error)) if error.code == ErrorCode::UNAUTHORIZED => {
            Err(failed("permission denied; set --v2-user to a user of the v2 API that has the role root"))
        }
        Err(error) => Err(failed(&error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_key_expires_with_the_first_ttl_on_its_path() {
        const AT: &str = "2030-01-01T00:00:00Z";
        let root = json!({"dir": true, "nodes": [
            {"key": "/plain"},
            {"key": "/empty", "dir": true},
            {"key": "/overdue", "expiration": AT, "ttl": -1},
            {"key": "/d", "dir": true, "expiration": AT, "ttl": 50, "nodes": [
                {"key": "/d/sooner", "expiration": AT, "ttl": 10},
                {"key": "/d/later", "expiration": AT, "ttl": 90},
                {"key": "/d/e", "dir": true, "nodes": [{"key": "/d/e/none"}]},
            ]},
        ]});
        let mut source = Source::default();
        let now = Instant::now();
        source.add(serde_json::from_value(root).unwrap(), None, now);
        let ttl = |key: &Key| key.expiry.as_ref().map(|expiry| (expiry.at - now).as_secs());
        let ttls: Vec<_> = source.keys.iter().map(|(path, key)| (path.as_str(), ttl(key))).collect();
        assert_eq!(
            ttls,
            [
                ("/d/e/none", Some(50)),
                ("/d/later", Some(50)),
                ("/d/sooner", Some(10)),
                ("/overdue", Some(0)),
                ("/plain", None)
            ]
        );
        let expiry = |path: &str| source.keys[path].expiry.as_ref().unwrap();
        assert!(Rc::ptr_eq(expiry("/d/later"), expiry("/d/e/none")));
        assert_eq!(Vec::from_iter(&source.empty_directories), ["/empty"]);
    }
}
