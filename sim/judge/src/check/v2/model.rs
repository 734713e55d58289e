//! A reference model of etcd's v2 store, written from the documentation of the API. The v2 oracle replays events on it,
//! and compares responses with it.

use std::collections::BTreeMap;

use kontiki::v2::{Action, ErrorCode, Event, KEYS, Method, Node, Request, Timestamp};

/// A node of the v2 store in the model: a key, or a directory without its children.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The value of the key; `None` for a directory.
    pub value: Option<String>,
    pub created: u64,
    pub modified: u64,
    pub expiration: Option<Timestamp>,
}

impl Entry {
    pub fn of(node: &Node) -> Self {
        Self {
            value: if node.dir { None } else { node.value.clone() },
            created: node.created_index,
            modified: node.modified_index,
            expiration: node.expiration,
        }
    }
}

/// A model of the v2 store: all keys and directories below [`KEYS`], by path.
#[derive(Clone, Debug, Default)]
pub(super) struct Model(BTreeMap<String, Entry>);

pub(super) fn is_below(path: &str, dir: &str) -> bool {
    path.strip_prefix(dir).is_some_and(|rest| rest.starts_with('/'))
}

/// Returns true if `path`, which must be below `dir`, has a component below `dir` that starts with `_`. The v2 API
/// hides such nodes.
pub(super) fn is_hidden(path: &str, dir: &str) -> bool {
    path[dir.len()..].contains("/_")
}

/// Returns true if a v2 write is a TTL refresh, which keeps the node's value and notifies no watcher.
pub(super) fn refreshes(request: &Request, action: Action) -> bool {
    request.refresh && matches!(action, Action::Set | Action::Update | Action::CompareAndSwap)
}

/// Returns true if the response to the v2 read `request` has the node at `path`.
fn is_listed(request: &Request, path: &str) -> bool {
    let root = request.path.as_str();
    if path == root {
        return true;
    }
    if !is_below(path, root) {
        return false;
    }
    let is_shown = request.hidden || !is_hidden(path, root);
    let is_child = !path[root.len() + 1..].contains('/');
    is_shown && (request.recursive || is_child)
}

fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    path.match_indices('/').map(|(at, _)| &path[..at]).filter(|dir| is_below(dir, KEYS))
}

impl Model {
    pub fn get(&self, path: &str) -> Result<&Entry, ErrorCode> {
        if ancestors(path).any(|dir| self.0.get(dir).is_some_and(|entry| entry.value.is_some())) {
            return Err(ErrorCode::NOT_DIR);
        }
        self.0.get(path).ok_or(ErrorCode::KEY_NOT_FOUND)
    }

    /// Returns the nodes that a v2 read must return, by path, or the error code that it must get.
    pub fn read(&self, request: &Request) -> Result<BTreeMap<String, Entry>, ErrorCode> {
        self.get(&request.path)?;
        let listed = self.0.iter().filter(|(path, _)| is_listed(request, path));
        Ok(listed.map(|(path, entry)| (path.clone(), entry.clone())).collect())
    }

    /// Returns the action and the path of the event that a v2 write would produce at `index`, or the error code that it
    /// must get. The model is not changed.
    pub fn write(&self, request: &Request, index: u64) -> Result<(Action, String), ErrorCode> {
        let path = match request.method {
            Method::Post => format!("{}/{index:020}", request.path),
            _ => request.path.clone(),
        };
        let found = self.get(&path);
        let compares = !request.prev_value.is_empty() || request.prev_index != 0;
        let action = match (request.method, request.prev_exist) {
            (Method::Post, _) | (Method::Put, Some(false)) => match found {
                Ok(_) => return Err(ErrorCode::NODE_EXIST),
                Err(ErrorCode::KEY_NOT_FOUND) => Action::Create,
                Err(code) => return Err(code),
            },
            (Method::Put, _) if compares => {
                check_conditions(found?, request).map(|()| Action::CompareAndSwap)?
            }
            (Method::Put, Some(true)) => file_value(found?).map(|_| Action::Update)?,
            (Method::Put, None) if found == Err(ErrorCode::KEY_NOT_FOUND) && !request.refresh => Action::Set,
            (Method::Put, None) => file_value(found?).map(|_| Action::Set)?,
            _ if compares => check_conditions(found?, request).map(|()| Action::CompareAndDelete)?,
            _ => self.check_deletable(found?, request).map(|()| Action::Delete)?,
        };
        Ok((action, path))
    }

    fn check_deletable(&self, entry: &Entry, request: &Request) -> Result<(), ErrorCode> {
        if entry.value.is_some() || request.recursive {
            Ok(())
        } else if !request.dir {
            Err(ErrorCode::NOT_FILE)
        } else if self.0.keys().any(|path| is_below(path, &request.path)) {
            Err(ErrorCode::DIR_NOT_EMPTY)
        } else {
            Ok(())
        }
    }

    /// Returns the node that a successful v2 write at `index` leaves at `path`. `None` for a deletion.
    pub fn written(&self, request: &Request, action: Action, path: &str, index: u64) -> Option<Entry> {
        let created = match action {
            Action::Set | Action::Create => index,
            Action::Update | Action::CompareAndSwap => self.0.get(path)?.created,
            _ => return None,
        };
        let value = match action {
            Action::Set | Action::Create if request.dir => None,
            _ if refreshes(request, action) => self.0.get(path)?.value.clone(),
            _ => Some(request.value.clone()),
        };
        Some(Entry { value, created, modified: index, expiration: request.expiration })
    }

    pub fn apply(&mut self, event: &Event, node: &Node) {
        if is_deletion(event) {
            self.0.retain(|path, _| *path != node.key && !is_below(path, &node.key));
            return;
        }
        let index = node.modified_index;
        for dir in ancestors(&node.key) {
            let made = Entry { value: None, created: index, modified: index, expiration: None };
            self.0.entry(dir.to_owned()).or_insert(made);
        }
        self.0.insert(node.key.clone(), Entry::of(node));
    }
}

pub(super) fn is_deletion(event: &Event) -> bool {
    matches!(event.action, Action::Delete | Action::CompareAndDelete | Action::Expire)
}

fn file_value(entry: &Entry) -> Result<&str, ErrorCode> {
    entry.value.as_deref().ok_or(ErrorCode::NOT_FILE)
}

fn check_conditions(entry: &Entry, request: &Request) -> Result<(), ErrorCode> {
    let same_value = request.prev_value == file_value(entry)? || request.prev_value.is_empty();
    let same_index = request.prev_index == entry.modified || request.prev_index == 0;
    if same_value && same_index { Ok(()) } else { Err(ErrorCode::TEST_FAILED) }
}
