//! The scripted check `endpoint/reflection`. Once an endpoint has acknowledged a write, its later reads, hashes,
//! snapshots and new watches must include that write, or fail. This is at risk when a member relays the write to a peer
//! and has not applied it itself.

use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{Check, resources::Watch, revision};
use crate::{base::units::Address, clients::api::back_up, drivers::host::Host};

const KEY: &str = "endpoint/reflection";

impl<H: Host> Check<'_, H> {
    /// Cuts a follower off from the leader, so that it relays a write or mirrors the write's watch event, and sometimes
    /// from its relay target as well. Checks that a later call at that follower either fails or reflects the write.
    pub(super) async fn acknowledged_write_is_reflected(&self) -> Option<()> {
        let member = *self.rng.pick(&self.followers);
        self.put(member, KEY, "first").await?;
        let watch = if self.rng.chance(300_000) { self.open_watch(member, KEY).await } else { None };
        self.set_links(member, &[self.leader], |link| link.cut = true);
        self.wait(self.rng.between(1, 4)).await;
        let served = self.serve_after_write(member, watch).await;
        self.heal(member);
        let (acknowledged, (what, revision)) = served?;
        self.require("endpoint/reflection", revision.is_none_or(|revision| revision >= acknowledged), || {
            format!(
                "member {member} has acknowledged revision {acknowledged}, and serves {what} at {revision:?}"
            )
        });
        Some(())
    }

    /// Has `member` acknowledge a write, or deliver its event on `watch`, and then makes a random read-like call there.
    /// Returns the write's revision, the name of that call, and the revision that it served (`None` if it failed).
    async fn serve_after_write(
        &self,
        member: Address,
        watch: Option<Watch>,
    ) -> Option<(i64, (&'static str, Option<i64>))> {
        let acknowledged = match watch {
            None => self.put(member, KEY, "second").await?,
            Some((_requests, mut events, _)) => {
                self.put(self.leader, KEY, "second").await?;
                self.client.within(events.recv()).await??.ok()?.header?.revision
            }
        };
        if self.rng.chance(500_000) {
            self.set_links(member, &self.followers, |link| link.cut = true);
            self.wait(3).await;
        }
        let get = pb::RangeRequest { key: KEY.into(), serializable: true, ..Default::default() };
        let served = match self.rng.below(4) {
            0 => {
                let is_saved = back_up(&self.client, member, 0).await;
                ("a snapshot", is_saved.then_some(self.world.handle(member)?.header().revision.0))
            }
            1 => ("a hash", revision(&self.client.call(member, pb::HashKvRequest::default()).await)),
            2 => ("a serializable read", revision(&self.client.call(member, get).await)),
            _ => {
                let created = self.open_watch(member, KEY).await.filter(|(.., created)| !created.canceled);
                ("a new watch", created.and_then(|(.., created)| Some(created.header?.revision)))
            }
        };
        Some((acknowledged, served))
    }
}
