//! The final check `endpoint/lost-write`: a write that is lost on a cut link must not block those of other clients.

use futures_util::future::join;

use super::{Check, REQUEST_TIMEOUT};
use crate::drivers::host::Host;

const KEY: &str = "endpoint/order";

impl<H: Host> Check<'_, H> {
    /// Loses a follower's write on a cut link to the leader. Checks that a later write at that follower is relayed, and
    /// succeeds before the lost write times out.
    pub(super) async fn check_lost_write_blocks_no_other(&self) -> Option<()> {
        let member = self.follower_that_can_relay()?;
        self.put(member, KEY, "first").await?;
        if self.election > REQUEST_TIMEOUT / 5 {
            return None;
        }

        self.set_links(member, &[self.leader], |link| link.cut = true);
        let timeout = self.cluster.host.now() + REQUEST_TIMEOUT + 2 * self.election;
        let later = async {
            self.wait(3).await;
            self.put(member, "endpoint/other", "later").await?;
            Some(self.cluster.host.now())
        };
        let (_, written_at) = join(self.put(member, KEY, "lost"), later).await;
        self.heal(member);

        let written_at = written_at?;
        self.require("endpoint/lost-write", written_at < timeout, || {
            format!("a write at member {member} has waited for the timeout of another")
        });
        Some(())
    }
}
