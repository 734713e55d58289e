//! The results of requests, with etcd's JSON.

use serde::{Deserialize, Serialize};

use super::{Timestamp, is_zero};

/// What happened to a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
#[allow(missing_docs)]
pub enum Action {
    Get,
    Create,
    Set,
    Update,
    Delete,
    CompareAndSwap,
    CompareAndDelete,
    Expire,
}

impl Action {
    /// The name that it has in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "get",
            Self::Create => "create",
            Self::Set => "set",
            Self::Update => "update",
            Self::Delete => "delete",
            Self::CompareAndSwap => "compareAndSwap",
            Self::CompareAndDelete => "compareAndDelete",
            Self::Expire => "expire",
        }
    }
}

/// A key or a directory as clients see it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
#[non_exhaustive]
pub struct Node {
    /// The path.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// None for a directory and for a deleted key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether it is a directory.
    #[serde(skip_serializing_if = "is_zero")]
    pub dir: bool,
    /// When it expires.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<Timestamp>,
    /// The seconds until it expires, rounded up.
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl: i64,
    /// The children of a directory that was listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<Node>,
    /// The store's index at its last change.
    #[serde(skip_serializing_if = "is_zero")]
    pub modified_index: u64,
    /// The store's index at its creation.
    #[serde(skip_serializing_if = "is_zero")]
    pub created_index: u64,
}

impl Node {
    /// A node without value, TTL or children.
    pub fn new(key: impl Into<String>, created_index: u64, modified_index: u64) -> Self {
        Self { key: key.into(), created_index, modified_index, ..Self::default() }
    }

    pub(super) fn set_ttl(&mut self, now: Timestamp) {
        self.ttl = self.expiration.map_or(0, |at| at.ttl(now));
    }
}

/// The result of a read or a write, and what a watcher receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Event {
    /// What happened.
    pub action: Action,
    /// The node after it. None only in a response with `noValueOnSuccess`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Node>,
    /// The node before it, if a write replaced or deleted one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_node: Option<Node>,
    /// The store's index, for the header `X-Etcd-Index`. It is not part of the JSON.
    #[serde(skip)]
    pub etcd_index: u64,
    /// The write only changed a TTL. etcd clears this before it responds to a client.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub refresh: bool,
}

impl Event {
    /// An event without a previous node.
    pub fn new(action: Action, node: Node, etcd_index: u64) -> Self {
        Self { action, node: Some(node), prev_node: None, etcd_index, refresh: false }
    }

    /// Whether the node is new, so that the HTTP status is 201.
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.prev_node.is_none())
    }

    /// Computes the TTLs that are missing because the entry had no time.
    pub(crate) fn fill_ttls(&mut self, now: Timestamp) {
        for node in self.nodes_mut().filter(|node| node.ttl == 0 && node.expiration > Some(now)) {
            node.set_ttl(now);
        }
    }

    /// The bytes of its keys and values, without those of children.
    pub(crate) fn bytes(&self) -> usize {
        let nodes = self.node.iter().chain(&self.prev_node);
        nodes.map(|node| node.key.len() + node.value.as_ref().map_or(0, String::len)).sum()
    }

    pub(super) fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.node.iter_mut().chain(&mut self.prev_node)
    }

    pub(super) fn key(&self) -> &str {
        self.node.as_ref().map_or("", |node| &node.key)
    }

    /// The index that the change took.
    pub(super) fn index(&self) -> u64 {
        self.node.as_ref().map_or(0, |node| node.modified_index)
    }
}
