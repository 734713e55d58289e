//! Converts the v3 watch events under the emulation's prefix into v2 events, and selects those that a v2 watch should
//! receive.

use super::layout::{self, Layout};
use crate::{
    types::{KeyValue, Revision},
    v2::{Action, Event, Request},
    watch::{Frame, WatchEvent},
};

/// Converts a v3 watch response into v2 events: one for each revision in it that an emulated v2 write produced.
pub(super) fn of_frame(layout: &Layout, frame: &Frame) -> Vec<Event> {
    let changes: Vec<(KeyValue, &WatchEvent)> =
        frame.events.iter().filter_map(|event| Some((event.kv.decode().ok()?, event))).collect();
    let action_key = layout.action();
    changes
        .chunk_by(|(a, _), (b, _)| a.modified == b.modified)
        .filter_map(|changes| of_revision(layout, &action_key, changes, frame.revision))
        .collect()
}

/// Converts the `changes` of one revision into a v2 event. Returns `None` unless an emulated v2 write made them, which
/// also puts `action_key`.
fn of_revision(
    layout: &Layout,
    action_key: &[u8],
    changes: &[(KeyValue, &WatchEvent)],
    frame_revision: Revision,
) -> Option<Event> {
    let (action_kv, _) = changes.iter().find(|(kv, _)| kv.key == action_key)?;
    let action_name = str::from_utf8(&action_kv.value).ok()?;
    let action: Action = serde_json::from_value(action_name.into()).ok()?;

    // A put may create the directories above its node, and a delete removes the nodes below it.
    let nodes = changes.iter().filter_map(|(kv, change)| Some((layout.node(kv)?, *change)));
    let (node, change) = match action {
        Action::Delete => nodes.min_by_key(|(node, _)| node.key.len())?,
        _ => nodes.max_by_key(|(node, _)| node.key.len())?,
    };

    let mut event = Event::new(action, node, layout::index(frame_revision));
    event.prev_node = layout.nodes(&change.prev_kv).ok()?.pop();
    Some(event)
}

/// Returns whether the v2 `watch` should receive `event`. That is the case for the watched node, for a non-hidden
/// descendant if the watch is recursive, and for the deletion of an ancestor directory.
pub(super) fn concerns(watch: &Request, event: &Event) -> bool {
    let Some(node) = &event.node else { return false };
    if node.key == watch.path {
        return true;
    }

    let is_visible_descendant = below(&watch.path, &node.key).is_some_and(|rest| !rest.contains("/_"));
    if watch.recursive && is_visible_descendant {
        return true;
    }

    let is_ancestor = node.dir && below(&node.key, &watch.path).is_some();
    event.action == Action::Delete && is_ancestor
}

/// If `path` is inside `directory`, returns the rest of the path, starting with its slash.
fn below<'p>(directory: &str, path: &'p str) -> Option<&'p str> {
    path.strip_prefix(directory).filter(|rest| rest.starts_with('/'))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::v2::{Method, Node};

    #[test]
    fn a_watch_gets_the_events_of_its_own_tree() {
        for (watched, recursive, action, key, expected) in [
            ("/1/a", false, Action::Set, "/1/a", true),
            ("/1/a", false, Action::Set, "/1/a/b", false),
            ("/1/a", true, Action::Set, "/1/a/b/c", true),
            ("/1/a", true, Action::Set, "/1/ab", false),
            ("/1/a", true, Action::Set, "/1/a/_b/c", false),
            ("/1/_a", true, Action::Set, "/1/_a/b", true),
            ("/1/a/b", false, Action::Delete, "/1/a", true),
            ("/1/a/b", false, Action::Set, "/1/a", false),
            ("/1/ab", false, Action::Delete, "/1/a", false),
        ] {
            let mut watch = Request::new(Method::Get, watched);
            watch.recursive = recursive;
            let mut node = Node::new(key, 1, 1);
            node.dir = true;
            let event = Event::new(action, node, 1);
            assert_eq!(concerns(&watch, &event), expected, "{watched}: {action:?} {key}");
        }
    }
}
