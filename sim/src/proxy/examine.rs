//! What the proxies have to show in the liveness phase.
//!
//! The cluster may still be recovering then. So a proxy is late only if it does nothing for a while, although the
//! cluster owes it nothing and has failed none of its requests.

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, request_op::Request};

use super::{
    instance::{Instance, Proxies},
    site::{MS, SECOND, Site},
};
use crate::{
    base::units::{Address, Micros},
    check::{Excuse, proxy::Served},
    drivers::host::Host,
    history::{Outcome, Reply},
};

/// From the end of the faults on, for so long the cluster is given to serve the proxies.
const TRIED_FOR: Micros = 7 * SECOND;
const RETRY_PAUSE: Micros = 300 * MS;
const LOOK_EVERY: Micros = 20 * MS;
/// A proxy that is idle for so long is not going to do what is due.
const IDLE_MAX: Micros = 3 * SECOND;
/// Nor is one that has made so many calls for it.
const CALLS_MAX: u64 = 300;
/// Progress notifications are waited for if members send them this often, in milliseconds.
const PROGRESS_MS_MAX: u64 = 500;

/// Watches get their events and share the cluster's, calls get their responses, and the caches are used within bounds.
pub(super) async fn serves<H: Host>(proxies: &Proxies<H>) {
    let site = &proxies.site;
    let rounds = async {
        while round(proxies).await.is_none() {
            site.world.host.sleep(RETRY_PAUSE).await;
        }
        site.world.probe.count("proxy: examined");
    };
    tokio::select! {
        biased;
        () = rounds => {}
        () = site.world.until(site.calm_from + TRIED_FOR) => Excuse::UnfinishedCheck.count(),
    }
}

/// All clients have left, so the proxies need no watch of the cluster any more.
pub(super) async fn lets_go<H: Host>(proxies: &Proxies<H>) {
    proxies.site.world.host.sleep(RETRY_PAUSE).await;
    for instance in proxies.ready() {
        let wrong = instance.upstream.observer().unshared(0, 0);
        proxies.site.world.fail_if(wrong);
    }
}

/// None if the cluster has got in the way.
async fn round<H: Host>(proxies: &Proxies<H>) -> Option<()> {
    let site = &proxies.site;
    let leader = site.world.leader()?;
    site.traffic().pinned = Some(leader);
    watches(proxies, leader).await?;
    watches(proxies, leader).await?;
    revoke_lost_sessions(site, &proxies.ready(), leader).await?;
    for instance in proxies.ready() {
        calls(site, &instance).await?;
        caches(site, &instance).await?;
    }
    Some(())
}

/// Waits until nothing is `wrong`, and fails the run if that lasts. `is_owed` tells whether the cluster owes events.
async fn demand<H: Host>(
    site: &Site<H>,
    is_owed: impl Fn() -> bool,
    wrong: impl Fn() -> Option<String>,
) -> Option<()> {
    let traffic = || {
        let traffic = site.traffic();
        (traffic.failures, traffic.calls, traffic.in_flight)
    };
    let ((failed, called, _), mut idle) = (traffic(), 0);
    while let Some(wrong) = wrong() {
        let (failures, calls, in_flight) = traffic();
        if failures > failed {
            return None;
        }
        if idle > IDLE_MAX || calls > called + CALLS_MAX {
            site.world.fail(wrong);
            return std::future::pending().await;
        }
        idle += if in_flight > 0 || is_owed() { 0 } else { LOOK_EVERY };
        site.world.host.sleep(LOOK_EVERY).await;
    }
    Some(())
}

/// The same for a call.
async fn in_time<H: Host, T>(site: &Site<H>, what: &str, call: impl Future<Output = T>) -> Option<T> {
    let late = demand(site, || false, || Some(format!("proxy/late: {what} has no response")));
    tokio::select! { biased; response = call => Some(response), _ = late => None }
}

/// Does the same to all keys, at a member. Returns the revision.
async fn write_all<H: Host>(site: &Site<H>, member: Address, op: fn(Bytes) -> Request) -> Option<i64> {
    let mut txn = pb::TxnRequest::default();
    for key in &site.requests.keys {
        let key = [site.setup.namespace.as_bytes(), key].concat();
        txn.success.push(pb::RequestOp { request: Some(op(key.into())) });
    }
    Some(site.logins.direct.call(member, txn).await.reply()?.header()?.revision)
}

/// Puts all keys and deletes them, so that each watch has an event.
async fn watches<H: Host>(proxies: &Proxies<H>, leader: Address) -> Option<()> {
    let (site, instances) = (&proxies.site, proxies.ready());
    let before: Vec<u64> = instances.iter().map(|instance| instance.upstream.observer().tick()).collect();
    let put = |key| Request::RequestPut(pb::PutRequest { key, ..Default::default() });
    let delete = |key| Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() });
    let (put, deleted) = (write_all(site, leader, put).await?, write_all(site, leader, delete).await?);
    let progress = !Excuse::ProxyRareProgress.applies(site.world.knobs.watch_progress_ms > PROGRESS_MS_MAX);
    for (Instance { upstream, .. }, before) in instances.iter().zip(before) {
        let wrong = || {
            let observer = upstream.observer();
            observer.late(put, progress).or_else(|| observer.unshared(put, before))
        };
        demand(site, || upstream.observer().awaits(deleted, progress), wrong).await?;
    }
    Some(())
}

/// Writers would wait for the leasing keys of these until they expire.
pub(super) async fn revoke_lost_sessions<H: Host>(
    site: &Site<H>,
    instances: &[Instance<H>],
    leader: Address,
) -> Option<()> {
    let mut sessions = site.traffic().sessions.clone();
    for instance in instances {
        let last = sessions.iter().rposition(|(client, _)| *client == instance.upstream.client.number);
        last.into_iter().for_each(|last| _ = sessions.remove(last));
    }
    for (client, id) in sessions {
        if site.logins.direct.call(leader, pb::LeaseRevokeRequest { id }).await.is_unknown() {
            return None;
        }
        site.traffic().sessions.retain(|session| *session != (client, id));
    }
    Some(())
}

async fn calls<H: Host>(site: &Site<H>, instance: &Instance<H>) -> Option<()> {
    for identity in 0..site.logins.count() {
        let leases = vec![site.requests.lease(), site.requests.lease()];
        in_time(site, "a renewal", instance.renew(site.logins.metadata(identity), leases)).await?;
    }
    // Without a user, a holder can't give up its keys; and a slow member takes long to tell it to.
    if !Excuse::ProxyHeldKey
        .applies(site.has_leasing() && (site.world.knobs.auth || site.world.knobs.read > 0))
    {
        for key in &site.requests.keys {
            let put = pb::PutRequest { lease: 0, ..site.requests.put(key.clone()) };
            in_time(site, "a put", instance.call(site.logins.metadata(0), put.into())).await?;
        }
    }
    Some(())
}

async fn read<H: Host>(
    instance: &Instance<H>,
    key: &Bytes,
    serializable: bool,
) -> Option<(pb::RangeResponse, Served)> {
    let (site, range) =
        (&instance.upstream.site, pb::RangeRequest { key: key.clone(), serializable, ..Default::default() });
    match in_time(site, "a range", instance.call(site.logins.metadata(0), range.into())).await?? {
        (Outcome::Ok(Reply::Range(reply)), served) => Some((reply, served)),
        _ => None,
    }
}

async fn caches<H: Host>(site: &Site<H>, instance: &Instance<H>) -> Option<()> {
    let (world, keys) = (&site.world, &site.requests.keys);
    for key in keys {
        // A user may not be permitted to read.
        let Some((first, _)) = read(instance, key, false).await else {
            return Excuse::UnfinishedCheck.applies(world.knobs.auth).then_some(());
        };
        let (second, served) = read(instance, key, true).await?;
        // With ordering, a newer response in between outdates the first.
        if served != Served::Cached
            && !Excuse::ProxyOutdatedCache.applies(first.header != second.header || site.setup.ordering)
        {
            world.fail(format!("proxy/cache: the response for {key:?} was not kept"));
        }
    }
    // What is served without any time passing is held.
    let (now, mut count, mut bytes) = (world.host.now(), 0, 0);
    for key in keys.iter().rev() {
        let (reply, _) = read(instance, key, false).await?;
        if world.host.now() > now {
            break;
        }
        count += 1;
        bytes +=
            reply.kvs.iter().filter_map(|kv| kv.decode_kv().ok()).map(|kv| kv.value.len()).sum::<usize>();
    }
    if count > site.limits.held_keys_max || bytes > site.limits.held_bytes_max {
        world
            .fail(format!("proxy/limit: it holds {count} keys with {bytes} bytes, beyond {:?}", site.limits));
    }
    Some(())
}
