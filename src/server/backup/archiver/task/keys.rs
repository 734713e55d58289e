//! The part of the archiver's loop that follows the archive's key, and switches it. [`key_choice`] has the rules.

use super::Uploader;
use crate::{
    archive::KeyId,
    error::Fault,
    runtime::Runtime,
    server::backup::archiver::{
        cursor::Cursor,
        key_choice::{self, KeyChoice},
    },
};

impl<R: Runtime> Uploader<R> {
    /// Returns the key of the archive's new objects, or `None` while the archive is not encrypted.
    pub(super) fn current_key(&self, cursor: &Cursor) -> Option<KeyId> {
        key_choice::current_key(self.timelines.key_switches(), &cursor.recent)
    }

    fn key_choice(&self, cursor: &Cursor) -> KeyChoice {
        let own: Vec<KeyId> = self.feed.archive.keys.ids().collect();
        key_choice::choose(&own, self.timelines.key_switches(), self.current_key(cursor))
    }

    /// Returns whether this member lacks the archive's key, and publishes both for the problem list.
    pub(super) fn lacks_key(&mut self, cursor: &Cursor) -> bool {
        let key = self.current_key(cursor);
        let lacks_key = matches!(self.key_choice(cursor), KeyChoice::Missing(_));
        let lacked_key = {
            let mut summary = self.feed.summary();
            summary.key = key;
            std::mem::replace(&mut summary.lacks_key, lacks_key)
        };
        if let Some(key) = key
            && lacks_key
            && !lacked_key
        {
            tracing::warn!(%key, "this member lacks the key of the continuous backup, and uploads nothing");
        }
        lacks_key
    }

    /// Returns the key for the next upload. If this member's first key is new to the archive, it records the switch
    /// first. Fails if the member lacks the archive's key.
    pub(super) async fn upload_key(&mut self, cursor: &Cursor) -> Result<Option<KeyId>, Fault> {
        if let KeyChoice::Switch(_) = self.key_choice(cursor) {
            // Another member may have switched since the last survey.
            self.timelines.list_key_switches().await?;
        }
        match self.key_choice(cursor) {
            KeyChoice::Use(key) => Ok(key),
            KeyChoice::Missing(key) => Err(self.missing_key_error(key)),
            KeyChoice::Switch(switch) => {
                self.timelines.record_key_switch(switch).await?;
                tracing::info!(key = %switch.key, "the continuous backup is encrypted with a new key");
                Ok(Some(switch.key))
            }
        }
    }

    fn missing_key_error(&self, key: KeyId) -> Fault {
        Fault::Refused(format!(
            "the archive is encrypted with {}",
            self.feed.archive.keys.describe_missing(key)
        ))
    }
}
