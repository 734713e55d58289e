//! The events and nodes that v2 requests return and watchers receive. They serialize to etcd's JSON, which is used in
//! HTTP responses, snapshots and the stored event history.

use serde::{Deserialize, Serialize};

use super::{Timestamp, is_zero};

/// The operation that a v2 event reports for its key or directory.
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
    /// Returns the action's name in etcd's JSON, such as `compareAndSwap`.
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
    /// The full path of the key or directory.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub key: String,
    /// The key's value. `None` for a directory and for a deleted key.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<String>,
    /// Whether the node is a directory rather than a key.
    #[serde(skip_serializing_if = "is_zero")]
    pub dir: bool,
    /// The time at which the node expires; `None` if it has no TTL.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expiration: Option<Timestamp>,
    /// The seconds until the node expires, rounded up; 0 if it has no TTL.
    #[serde(skip_serializing_if = "is_zero")]
    pub ttl: i64,
    /// The children of a directory that was listed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub nodes: Vec<Node>,
    /// The v2 store's index at which the node was last modified.
    #[serde(skip_serializing_if = "is_zero")]
    pub modified_index: u64,
    /// The v2 store's index at which the node was created.
    #[serde(skip_serializing_if = "is_zero")]
    pub created_index: u64,
}

impl Node {
    /// Creates a node without a value, TTL or children.
    pub fn new(key: impl Into<String>, created_index: u64, modified_index: u64) -> Self {
        Self { key: key.into(), created_index, modified_index, ..Self::default() }
    }

    pub(super) fn set_ttl(&mut self, now: Timestamp) {
        self.ttl = self.expiration.map_or(0, |expiration| expiration.ttl(now));
    }
}

/// The result of a v2 read or write, which is also what a watcher receives.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct Event {
    /// The operation that produced the event.
    pub action: Action,
    /// The node after the operation. `None` only in the response to a request with `noValueOnSuccess`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<Node>,
    /// The node before the operation, if a write replaced or deleted one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prev_node: Option<Node>,
    /// The v2 store's index, for the response header `X-Etcd-Index`. It is not part of the JSON.
    #[serde(skip)]
    pub etcd_index: u64,
    /// Whether the write only refreshed a TTL. etcd clears this flag before it responds to a client.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub refresh: bool,
}

impl Event {
    /// Creates an event without a previous node.
    pub fn new(action: Action, node: Node, etcd_index: u64) -> Self {
        Self { action, node: Some(node), prev_node: None, etcd_index, refresh: false }
    }

    /// Returns whether the event created its node, in which case the HTTP status is 201.
    pub fn is_created(&self) -> bool {
        self.action == Action::Create || (self.action == Action::Set && self.prev_node.is_none())
    }

    /// Computes, as of `now`, the TTLs of the event's nodes that have none yet. They are missing if the log entry had
    /// no timestamp, as with entries that etcd proposes.
    #[doc(hidden)]
    pub fn fill_ttls(&mut self, now: Timestamp) {
        for node in self.nodes_mut().filter(|node| node.ttl == 0 && node.expiration > Some(now)) {
            node.set_ttl(now);
        }
    }

    /// Returns the total length of the keys and values of the event's node and previous node, excluding their children.
    #[doc(hidden)]
    pub fn bytes(&self) -> usize {
        let nodes = self.node.iter().chain(&self.prev_node);
        nodes.map(|node| node.key.len() + node.value.as_ref().map_or(0, String::len)).sum()
    }

    pub(super) fn nodes_mut(&mut self) -> impl Iterator<Item = &mut Node> {
        self.node.iter_mut().chain(&mut self.prev_node)
    }

    pub(super) fn key(&self) -> &str {
        self.node.as_ref().map_or("", |node| &node.key)
    }

    /// Returns the v2 store index at which the event's change happened.
    pub(super) fn index(&self) -> u64 {
        self.node.as_ref().map_or(0, |node| node.modified_index)
    }
}
