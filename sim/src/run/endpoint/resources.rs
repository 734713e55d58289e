//! Scripted endpoint checks on the lifetime of watch streams, locks and leases. A finished watch stream must close, a
//! lock call must outlive its token, a failed lock call must leave no key, and a lease must survive a pause of all
//! members.

use futures_util::future::join;
use kontiki::wire::etcdserverpb::{self as pb, watch_request::RequestUnion};
use tokio::sync::mpsc;
use tonic::Status;

use super::{CLIENT, Check};
use crate::{
    base::units::{Address, Micros},
    clients::{client::Client, sessions::queue_for},
    drivers::host::Host,
    history::{Outcome, Reply},
};

const LOCK: &str = "endpoint/lock";

/// The fixed part of the time for which a lock waiter's member is partitioned. Together with two election timeouts, it
/// exceeds a member's request timeout.
const OUTAGE: Micros = 10_000_000;

/// A client's open watch stream with one watch: the sender for requests, the receiver for responses, and the response
/// that confirmed the watch's creation.
pub(super) type Watch = (
    mpsc::UnboundedSender<pb::WatchRequest>,
    mpsc::Receiver<Result<pb::WatchResponse, Status>>,
    pb::WatchResponse,
);

impl<H: Host> Check<'_, H> {
    pub(super) async fn open_watch(&self, member: Address, key: &'static str) -> Option<Watch> {
        let ((requests, asked), (sent, mut responses)) = (mpsc::unbounded_channel(), mpsc::channel(1));
        let (process, api) = self.world.api(member)?;
        self.world.host.watch(process, member, api, self.client.shown().0, asked, sent);
        let create = pb::WatchCreateRequest { key: key.into(), ..Default::default() };
        requests.send(pb::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) }).ok()?;
        let created = self.client.within(responses.recv()).await??.ok()?;
        Some((requests, responses, created))
    }

    /// Checks that a member ends a watch stream after the client has canceled its only watch and closed its sending
    /// side, as jetcd does.
    pub(super) async fn closed_watch_ends(&self) -> Option<()> {
        let member = *self.rng.pick(&self.voters());
        self.put(member, "endpoint/watched", "").await?;
        let (requests, mut responses, created) = self.open_watch(member, "endpoint/watched").await?;
        let cancel = RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id: created.watch_id });
        requests.send(pb::WatchRequest { request_union: Some(cancel) }).ok()?;
        drop(requests);
        let ended = self.client.within(async { while responses.recv().await.is_some() {} }).await;
        self.require("endpoint/closed-watch", ended.is_some(), || {
            format!("member {member} keeps a stream that has no watch and can get none")
        });
        Some(())
    }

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

    /// Checks that a lock waiter's key is eventually deleted if its client gives up while the member is partitioned.
    /// The partition outlasts the member's first attempt to delete the key.
    pub(super) async fn failed_lock_leaves_no_key(&self) -> Option<()> {
        let member = *self.rng.pick(&self.followers);
        let (holder, waiter) = (self.grant(member, 3_600).await?.id, self.grant(member, 3_600).await?.id);
        let key = format!("{LOCK}/{waiter:x}");
        queue_for(&self.client, member, LOCK.into(), holder, false).await.reply()?;
        let outage = async {
            self.wait(1).await;
            self.get(member, &key).await.filter(|found| found.count == 1)?;
            self.set_links(member, &self.voters(), |link| link.cut = true);
            self.world.host.sleep(OUTAGE + 8 * self.election).await;
            self.heal(member);
            Some(())
        };
        let impatient = self.client.patient(4 * self.election);
        join(queue_for(&impatient, member, LOCK.into(), waiter, false), outage).await.1?;
        self.world.host.sleep(2 * OUTAGE + 8 * self.election).await;
        let is_gone = self.get(member, &key).await?.count == 0;
        self.require("endpoint/failed-lock", is_gone, || {
            format!("member {member} leaves {key} in the queue")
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
