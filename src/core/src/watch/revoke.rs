//! Cancels the watches whose user has lost the permission to read their keys. The member's watch worker decides the
//! permissions, and calls this.

use super::{
    Frame, Hub, StreamId,
    index::WatchKey,
    stream::{Queued, Slot},
};
use crate::types::KeyRange;

/// The cancel reason for a watch whose user has lost the read permission. It is etcd's text for a watch that is not
/// permitted.
#[doc(hidden)]
pub const REVOKED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";

impl Frame {
    /// Whether the frame cancels a watch whose user has lost the permission to read it.
    #[doc(hidden)]
    pub fn is_revocation(&self) -> bool {
        self.canceled && !self.created && self.cancel_reason == REVOKED
    }
}

impl Hub {
    /// Cancels each watch of a stream for whose range `may_read` returns false, and drops its queued events.
    #[doc(hidden)]
    pub fn revoke(&mut self, id: StreamId, may_read: impl Fn(&KeyRange) -> bool) {
        let Some(stream) = self.streams.get(&id) else { return };
        let mut denied = Vec::new();
        for (&watch_id, slot) in &stream.slots {
            let Slot::Live(watch) = slot else { continue };
            let range = watch.span.truncated_range(usize::MAX);
            if !may_read(&range) {
                denied.push(watch_id);
            }
        }

        for watch_id in &denied {
            self.end_watch(WatchKey { stream: id, id: *watch_id });
        }
        // The ids stay in use until the client cancels them.
        if let Some(stream) = self.streams.get_mut(&id) {
            stream.slots.extend(denied.iter().map(|watch_id| (*watch_id, Slot::Canceled)));
        }

        for watch_id in denied {
            let revision = self.revision;
            let cancel_reason = REVOKED.into();
            let frame = Frame { watch_id, revision, canceled: true, cancel_reason, ..Frame::default() };
            self.push(id, Queued::Control(frame));
        }
        self.respond_to_progress(id);
    }
}
