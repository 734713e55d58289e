//! Converts the v2 store to and from the JSON that etcd keeps in its `.snap` files and Raft snapshot messages, so that
//! it can be exchanged with etcd.
//!
//! ```text
//!   {"Root":NODE, "WatcherHub":{"EventHistory":…}, "CurrentIndex":7, "CurrentVersion":2}
//!   NODE = {"Path":"/1/a", "CreatedIndex":4, "ModifiedIndex":4, "ExpireTime":…, "Value":"", "Children":{"b":NODE} or null}
//! ```
//!
//! The directory `/0` holds the cluster's members, and is handled by the [`Roster`]. The tree may have any depth, so it
//! is written and read without recursion.

use std::fmt::Write as _;

use serde::{
    Deserialize, Serialize,
    de::{DeserializeOwned, IgnoredAny},
};

use super::{
    Action, Event, IndexState, KEYS, Node, Store, Timestamp,
    history::EVENTS_MAX,
    path::{CLUSTER, is_within, name},
    tree::{Stored, is_root},
};
use crate::{go, membership::Roster};

/// Go's zero `time.Time`, which etcd writes as the `ExpireTime` of a node without a TTL.
const NEVER: &str = "0001-01-01T00:00:00Z";

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Hub {
    event_history: EventHistory,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct EventHistory {
    queue: Ring,
    start_index: u64,
    last_index: u64,
}

#[derive(Default, Serialize, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Ring {
    events: Vec<Option<Event>>,
    size: u64,
    front: u64,
    back: u64,
    capacity: u64,
}

impl Store {
    /// Serializes the whole v2 store, with the members of `roster`, as etcd's snapshot JSON.
    pub fn to_snapshot(&self, roster: &Roster) -> Vec<u8> {
        // A failed first write leaves no node and no event, yet it has fixed the agreed index, so record it explicitly.
        // etcd ignores the field.
        let written = if self.is_written() { r#","KontikiWritten":true"# } else { "" };
        let hub = go::json(&self.watcher_hub());
        self.encode_snapshot(roster, &format!(r#"{written},"WatcherHub":{hub}"#))
    }

    /// Serializes only the members of `roster` and the store's index as etcd's snapshot JSON, for readers that get the
    /// v2 nodes and history from backend rows.
    pub fn to_bare_snapshot(&self, roster: &Roster) -> Vec<u8> {
        Self { index: self.index, ..Self::default() }.encode_snapshot(roster, "")
    }

    fn encode_snapshot(&self, roster: &Roster, more_fields: &str) -> Vec<u8> {
        let mut out = String::from(r#"{"Root":"#);
        open_node("/", &Stored::default(), &mut out);
        let _ = write!(out, r#""0":{}"#, roster.to_snapshot_node());

        // The tree does not store the directory `KEYS`, which always exists.
        let keys_path = KEYS.to_owned();
        let keys_dir = Stored::default();
        let mut top_level = vec![(&keys_path, &keys_dir)];
        top_level.extend(self.tree.children("/"));
        // For each directory whose JSON object is open, the children that remain to be written.
        let mut open = vec![top_level.into_iter()];
        while let Some(children) = open.last_mut() {
            let Some((path, node)) = children.next() else {
                out.push_str("}}");
                open.pop();
                continue;
            };
            let comma = if out.ends_with('{') { "" } else { "," };
            let _ = write!(out, "{comma}{}:", go::json(&name(path)));
            open_node(path, node, &mut out);
            if node.is_dir() {
                open.push(self.tree.children(path).collect::<Vec<_>>().into_iter());
            }
        }
        let _ = write!(out, r#"{more_fields},"CurrentIndex":{},"CurrentVersion":2}}"#, self.index);
        out.into_bytes()
    }

    /// Builds the event history in the form of etcd's `WatcherHub`. etcd finds an event by its offset in a ring buffer,
    /// so indexes that cluster changes consumed get a filler event.
    fn watcher_hub(&self) -> Hub {
        let start_index =
            self.history.cleared_through.max(self.index.saturating_sub(EVENTS_MAX)).saturating_add(1);
        let mut events = Vec::with_capacity(EVENTS_MAX as usize);
        for index in start_index..=self.index {
            let event = match self.history.since(index).next() {
                Some(event) if event.index() == index => event.clone(),
                Some(_) | None => Event::new(Action::Set, Node::new(CLUSTER, index, index), index),
            };
            events.push(Some(event));
        }

        let size = events.len() as u64;
        events.resize(EVENTS_MAX as usize, None);
        let queue = Ring { events, size, front: 0, back: size % EVENTS_MAX, capacity: EVENTS_MAX };
        Hub { event_history: EventHistory { queue, start_index, last_index: self.index } }
    }

    /// Parses a v2 store from etcd's snapshot JSON, ignoring the cluster's members. The error describes what is wrong
    /// with the JSON.
    pub fn from_snapshot(json: &[u8]) -> Result<Self, String> {
        let mut store = Self::default();
        let mut hub = Hub::default();
        let mut nodes = Vec::new();
        let mut reader = Reader(json);
        let mut is_written = false;
        reader.expect(b'{')?;
        while let Some(field) = reader.read_field_name()? {
            match field.as_str() {
                "Root" => nodes = reader.read_tree()?,
                "WatcherHub" => hub = reader.read_value::<Option<Hub>>()?.unwrap_or_default(),
                "CurrentIndex" => store.index = reader.read_value()?,
                "KontikiWritten" => is_written = reader.read_value()?,
                _ => reader.skip()?,
            }
        }

        nodes.retain(|(path, _)| !is_root(path) && !is_within(path, CLUSTER));
        // A node can be restored only after its parent, which sorts before it.
        nodes.sort_by(|(one, _), (other, _)| one.cmp(other));
        for (path, node) in nodes {
            store.restore(&path, node).ok_or_else(|| format!("v2 node {path:?} is not in a directory"))?;
        }

        let EventHistory { queue, start_index, .. } = hub.event_history;
        let mut events: Vec<Event> = queue.events.into_iter().flatten().collect();
        events.retain(|event| !is_within(event.key(), CLUSTER));
        events.sort_by_key(Event::index);
        if is_written || !events.is_empty() || store.tree.count() > 0 {
            store.index_state = IndexState::Written;
        }
        for event in events {
            store.history.push(event);
        }
        store.history.cleared_through = start_index.saturating_sub(1);
        store.history.trim(store.index);
        Ok(store)
    }
}

/// Appends a node's snapshot JSON to `out`: completely for a key, and up to the opening brace of its children for a
/// directory.
fn open_node(path: &str, node: &Stored, out: &mut String) {
    let expiration = match node.expiration {
        Some(time) => time.to_string(),
        None => NEVER.to_owned(),
    };
    let path = go::json(&path);
    let value = go::json(&node.value.as_deref().unwrap_or_default());
    let Stored { created, modified, .. } = node;
    let children = if node.is_dir() { "{" } else { "null}" };
    let _ = write!(out, r#"{{"Path":{path},"CreatedIndex":{created},"ModifiedIndex":{modified},"#);
    let _ = write!(out, r#""ExpireTime":"{expiration}","Value":{value},"Children":{children}"#);
}

/// A cursor over the unread part of a snapshot's JSON. It walks the nested node objects without recursion, and leaves
/// all other values to serde.
struct Reader<'a>(&'a [u8]);

/// A v2 node whose JSON object has been opened, with the fields parsed so far.
#[derive(Default)]
struct OpenNode {
    path: String,
    node: Stored,
    value: String,
    dir: bool,
    in_children: bool,
}

impl Reader<'_> {
    /// Parses the JSON object of the root node, and returns it and all its descendants with their paths.
    fn read_tree(&mut self) -> Result<Vec<(String, Stored)>, String> {
        self.expect(b'{')?;
        let mut nodes = Vec::new();
        let mut open = vec![OpenNode::default()];
        while let Some(mut top) = open.pop() {
            match self.read_field_name()? {
                // Each field of `Children` is a child node.
                Some(_) if top.in_children => {
                    self.expect(b'{')?;
                    open.push(top);
                    open.push(OpenNode::default());
                }
                Some(field) => {
                    self.read_node_field(&field, &mut top)?;
                    open.push(top);
                }
                None if top.in_children => {
                    top.in_children = false;
                    open.push(top);
                }
                None => {
                    let value = if top.dir { None } else { Some(top.value) };
                    nodes.push((top.path, Stored { value, ..top.node }));
                }
            }
        }
        Ok(nodes)
    }

    /// Reads the value of a node's `field` into `open`. Of a directory's `Children`, it reads only the opening brace.
    fn read_node_field(&mut self, field: &str, open: &mut OpenNode) -> Result<(), String> {
        match field {
            "Path" => open.path = self.read_value()?,
            "CreatedIndex" => open.node.created = self.read_value()?,
            "ModifiedIndex" => open.node.modified = self.read_value()?,
            "Value" => open.value = self.read_value()?,
            "ExpireTime" => {
                let time: String = self.read_value()?;
                open.node.expiration = if time == NEVER { None } else { Some(time.parse::<Timestamp>()?) };
            }
            // A key has `null` as its children, which the next arm skips.
            "Children" if self.consume(b'{') => {
                open.dir = true;
                open.in_children = true;
            }
            _ => self.skip()?,
        }
        Ok(())
    }

    /// Reads the name of the current JSON object's next field, or returns `None` after consuming the object's closing
    /// brace.
    fn read_field_name(&mut self) -> Result<Option<String>, String> {
        if self.consume(b'}') {
            return Ok(None);
        }
        self.consume(b',');
        let name = self.read_value()?;
        self.expect(b':')?;
        Ok(Some(name))
    }

    fn read_value<T: DeserializeOwned>(&mut self) -> Result<T, String> {
        let mut values = serde_json::Deserializer::from_slice(self.0).into_iter();
        let value = values.next().ok_or("v2 store ends too early")?;
        self.0 = &self.0[values.byte_offset()..];
        value.map_err(|error| format!("v2 store: {error}"))
    }

    fn skip(&mut self) -> Result<(), String> {
        self.read_value().map(|IgnoredAny| ())
    }

    /// Consumes `byte` if it comes next, after any whitespace. Returns whether it did.
    fn consume(&mut self, byte: u8) -> bool {
        let Some(rest) = self.0.trim_ascii_start().strip_prefix(&[byte]) else { return false };
        self.0 = rest;
        true
    }

    fn expect(&mut self, byte: u8) -> Result<(), String> {
        if self.consume(byte) { Ok(()) } else { Err(format!("v2 store: expected `{}`", char::from(byte))) }
    }
}
