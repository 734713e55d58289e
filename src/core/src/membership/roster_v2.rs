//! Converts the roster to and from the JSON of etcd's v2 store, which `.snap` files and Raft's snapshot messages carry.
//!
//! ```text
//! /0/members/<hex id>/raftAttributes   {"peerURLs":[…],"isLearner":true}
//! /0/members/<hex id>/attributes       {"name":"n1","clientURLs":[…]}     once it has started
//! /0/removed_members/<hex id>
//! /0/version                           3.5.0
//! ```
//!
//! The rest of the store belongs to the module `v2`. Here it is written empty, and skipped when read.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Member, Roster, roster_json::non_empty};
use crate::{go, types::NodeId};

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Store<Root> {
    root: Root,
    #[serde(default)]
    current_version: u32,
}

/// The root of a v2 store, parsed only for the membership directory `/0`. The clients' keys are skipped, because they
/// may be nested too deeply to parse recursively.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ClusterOnly {
    children: Option<ClusterChild>,
}

#[derive(Deserialize)]
struct ClusterChild {
    #[serde(rename = "0")]
    cluster: Option<Node>,
}

/// A node of etcd's v2 store: a directory, or a file if `children` is `None`. The roster ignores the index fields,
/// which count v2 API requests.
#[derive(Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Node {
    #[serde(default)]
    path: String,
    #[serde(default)]
    created_index: u64,
    #[serde(default)]
    modified_index: u64,
    #[serde(default = "no_expiry_time")]
    expire_time: String,
    #[serde(default)]
    value: String,
    #[serde(default)]
    children: Option<BTreeMap<String, Node>>,
}

#[derive(Serialize, Deserialize)]
struct RaftAttributes {
    #[serde(rename = "peerURLs", default)]
    peer_urls: Option<Vec<String>>,
    #[serde(rename = "isLearner", default, skip_serializing_if = "std::ops::Not::not")]
    learner: bool,
}

#[derive(Default, Serialize, Deserialize)]
struct Attributes {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    name: String,
    #[serde(rename = "clientURLs", default, skip_serializing_if = "Option::is_none")]
    client_urls: Option<Vec<String>>,
}

/// Returns Go's zero time, the expiry time of a v2 node that never expires.
fn no_expiry_time() -> String {
    "0001-01-01T00:00:00Z".into()
}

impl Node {
    fn file(path: String, value: String) -> Self {
        Self { path, value, expire_time: no_expiry_time(), ..Self::default() }
    }

    fn dir(path: &str, children: impl IntoIterator<Item = Self>) -> Self {
        let mut by_name = BTreeMap::new();
        for child in children {
            let name = child.path.rsplit('/').next().unwrap_or_default().to_owned();
            by_name.insert(name, child);
        }
        Self { path: path.into(), expire_time: no_expiry_time(), children: Some(by_name), ..Self::default() }
    }

    fn child(&self, name: &str) -> Option<&Self> {
        self.children.as_ref()?.get(name)
    }

    fn children(&self) -> impl Iterator<Item = (&String, &Self)> {
        self.children.iter().flatten()
    }
}

impl Roster {
    /// Encodes the roster as a JSON snapshot of etcd's v2 store that has no client keys.
    pub fn to_snapshot(&self) -> Vec<u8> {
        let root = Node::dir("/", [self.node(), Node::dir("/1", [])]);
        go::json(&Store { root, current_version: 2 }).into_bytes()
    }

    /// Encodes the roster as the JSON of the v2 store's membership directory, `/0`.
    pub(crate) fn to_snapshot_node(&self) -> String {
        go::json(&self.node())
    }

    fn node(&self) -> Node {
        let members = self.members.values().map(member_node);
        let mut tree = vec![Node::dir("/0/members", members)];
        if !self.removed.is_empty() {
            let removed =
                self.removed.iter().map(|id| Node::file(format!("/0/removed_members/{id}"), String::new()));
            tree.push(Node::dir("/0/removed_members", removed));
        }
        if let Some(version) = &self.version {
            tree.push(Node::file("/0/version".into(), version.clone()));
        }
        Node::dir("/0", tree)
    }

    /// Reads the roster from a JSON snapshot of etcd's v2 store. The error describes what is malformed.
    pub fn from_snapshot(bytes: &[u8]) -> Result<Self, String> {
        let store: Store<ClusterOnly> = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        let tree = store.root.children.and_then(|root| root.cluster).ok_or("v2 store has no /0 node")?;
        let mut roster = Self::default();
        if let Some(members) = tree.child("members") {
            for (name, node) in members.children() {
                let member = read_member(name, node)?;
                roster.members.insert(member.id, member);
            }
        }
        if let Some(removed) = tree.child("removed_members") {
            for (name, _) in removed.children() {
                roster.removed.insert(read_id(name)?);
            }
        }
        roster.version = tree.child("version").map(|node| node.value.clone());
        Ok(roster)
    }
}

fn member_node(member: &Member) -> Node {
    let path = format!("/0/members/{}", member.id);
    let raft = RaftAttributes { peer_urls: non_empty(&member.peer_urls), learner: member.learner };
    let mut files = vec![Node::file(format!("{path}/raftAttributes"), go::json(&raft))];
    if member.is_started() || member.has_published() {
        let attributes =
            Attributes { name: member.name.clone(), client_urls: non_empty(&member.client_urls) };
        files.push(Node::file(format!("{path}/attributes"), go::json(&attributes)));
    }
    Node::dir(&path, files)
}

fn read_member(name: &str, node: &Node) -> Result<Member, String> {
    let describe_error = |error: serde_json::Error| format!("member {name}: {error}");
    let raft = node.child("raftAttributes").ok_or_else(|| format!("member {name} has no raftAttributes"))?;
    let raft: RaftAttributes = serde_json::from_str(&raft.value).map_err(describe_error)?;
    let attributes: Attributes = match node.child("attributes") {
        Some(node) => serde_json::from_str(&node.value).map_err(describe_error)?,
        None => Attributes::default(),
    };
    Ok(Member {
        id: read_id(name)?,
        name: attributes.name,
        peer_urls: raft.peer_urls.unwrap_or_default(),
        client_urls: attributes.client_urls.unwrap_or_default(),
        learner: raft.learner,
    })
}

fn read_id(name: &str) -> Result<NodeId, String> {
    name.parse().map_err(|error| format!("member id {name:?}: {error}"))
}
