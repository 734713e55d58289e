//! Final checks on the lifetime of locks and leases. A lock call must outlive its token, and a lease must
//! survive a pause of all members.

use futures_util::future::join;
use kontiki::wire::etcdserverpb as pb;

use super::{CLIENT, Check};
use crate::{
    base::units::Address,
    clients::{client::Client, sessions::queue_for},
    drivers::host::Host,
    history::{Outcome, Reply},
};

const LOCK: &str = "endpoint/lock";

impl<H: Host> Check<'_, H> {
    async fn grant(&self, member: Address, ttl: i64) -> Option<pb::LeaseGrantResponse> {
        let granted = self.client.call(member, pb::LeaseGrantRequest { id: 0, ttl }).await;
        let Outcome::Ok(Reply::LeaseGrant(granted)) = granted else { return None };
        Some(granted)
    }

    /// Checks that a `Lock` call succeeds although it has to wait for longer than the TTL of its auth token.
    pub(super) async fn lock_outlives_token(&self) -> Option<()> {
        let (member, wait) = (*self.rng.pick(&self.voters()), 3 * self.world.knobs.token_ttl * 1_000_000);
        let (holder, waiter) = (self.grant(member, 3_600).await?.id, self.grant(member, 3_600).await?.id);

        queue_for(&self.client, member, LOCK.into(), holder, false).await.reply()?;
        let other = Client::new(self.world.clone(), CLIENT - 1, wait + self.client.patience).as_root();
        other.log_in(member).await.then_some(())?;
        let release = async {
            self.world.host.sleep(wait).await;
            self.client.call(member, pb::LeaseRevokeRequest { id: holder }).await
        };
        let (locked, released) = join(queue_for(&other, member, LOCK.into(), waiter, false), release).await;
        released.reply()?;
        self.require("endpoint/lock-outlives-token", locked.reply().is_some(), || {
            format!("the waiter at member {member} gets {locked:?}")
        });
        Some(())
    }

    /// Pauses all voters for longer than a lease's TTL, as when a laptop sleeps, and checks that the lease can still be
    /// renewed afterwards. Its client had no chance to renew it during the pause.
    pub(super) async fn paused_leader_extends_leases(&self) -> Option<()> {
        let lease = self.grant(self.leader, 2 + 2 * self.election as i64 / 1_000_000).await?;
        let processes: Vec<_> =
            self.voters().into_iter().filter_map(|voter| self.world.process(voter)).collect();
        processes.iter().for_each(|process| self.world.host.pause(*process, true));
        self.world.host.sleep(2 * lease.ttl as u64 * 1_000_000).await;
        processes.iter().for_each(|process| self.world.host.pause(*process, false));
        self.wait(1).await;
        let renewed = self.client.call(self.leader, pb::LeaseKeepAliveRequest { id: lease.id }).await;
        let Outcome::Ok(Reply::LeaseKeepAlive(renewed)) = renewed else { return None };
        self.require("endpoint/paused-leader", renewed.ttl > 0, || {
            format!("lease {} has expired while member {} was paused", lease.id, self.leader)
        });
        Some(())
    }
}
