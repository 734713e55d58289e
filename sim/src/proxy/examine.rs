//! The liveness checks for the gRPC proxies, which the proxy workload runs after the faults have ended. Watches must
//! get their events, calls must get responses, and the caches must be used and stay within their limits.
//!
//! The cluster may still be recovering at that time. So a proxy counts as late only if it makes no progress for a
//! while, although it is not waiting for the cluster and none of its upstream requests has failed.

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, request_op::Request};

use super::{
    instance::{Instance, Proxies},
    site::{MS, SECOND, Site},
};
use crate::{
    base::units::{Address, Micros},
    check::{Exemption, proxy::Served},
    drivers::host::Host,
    history::{Outcome, Reply},
};

/// How long after the end of the faults the proxy checks are retried, if the cluster fails their requests. After that
/// they are skipped.
const TRIED_FOR: Micros = 7 * SECOND;
const RETRY_PAUSE: Micros = 300 * MS;
const POLL_INTERVAL: Micros = 20 * MS;
/// How long a proxy may be idle, with no upstream request in flight and no events outstanding, before a missing result
/// counts as a violation.
const IDLE_MAX: Micros = 3 * SECOND;
/// How many upstream calls the proxies may make while a check waits for a result, before the missing result counts as a
/// violation.
const CALLS_MAX: u64 = 300;
/// The longest interval of the members' watch progress notifications, in milliseconds, at which the checks still wait
/// for such a notification.
const PROGRESS_MS_MAX: u64 = 500;

/// Checks that the proxies work after the faults: client watches get their events and share upstream watches, calls get
/// responses, and the caches are used and stay within their limits. Retries for `TRIED_FOR` if the cluster fails a
/// request.
pub(super) async fn check_liveness<H: Host>(proxies: &Proxies<H>) {
    let site = &proxies.site;
    let rounds = async {
        while check_once(proxies).await.is_none() {
            site.cluster.host.sleep(RETRY_PAUSE).await;
        }
        site.cluster.probe.count("proxy: examined");
    };
    tokio::select! {
        biased;
        () = rounds => {}
        () = site.cluster.until(site.calm_from + TRIED_FOR) => Exemption::UnfinishedCheck.count(),
    }
}

/// Checks that the proxies have closed all their upstream watches. Call this after all their clients have left.
pub(super) async fn check_watches_closed<H: Host>(proxies: &Proxies<H>) {
    proxies.site.cluster.host.sleep(RETRY_PAUSE).await;
    for instance in proxies.ready() {
        let wrong = instance.upstream.observer().unshared(0, 0);
        proxies.site.cluster.fail_if(wrong);
    }
}

/// Runs all liveness checks of the proxies once. Returns `None` if they could not finish because the cluster had no
/// leader or failed a request.
async fn check_once<H: Host>(proxies: &Proxies<H>) -> Option<()> {
    let site = &proxies.site;
    let leader = site.cluster.leader()?;
    site.traffic().pinned = Some(leader);
    check_watches(proxies, leader).await?;
    check_watches(proxies, leader).await?;
    revoke_lost_sessions(site, &proxies.ready(), leader).await?;
    for instance in proxies.ready() {
        check_calls(site, &instance).await?;
        check_caches(site, &instance).await?;
    }
    Some(())
}

/// Waits until `wrong` returns no violation, and fails the run with that violation if the proxy stays idle or keeps
/// calling the cluster for too long. Time does not count as idle while `is_owed` says that the cluster has yet to send
/// events. Returns `None` if an upstream request fails meanwhile, or a proxy replaces a lost leasing session: the keys
/// of that session stay held until its lease expires.
async fn require_eventually<H: Host>(
    site: &Site<H>,
    is_owed: impl Fn() -> bool,
    wrong: impl Fn() -> Option<String>,
) -> Option<()> {
    let before = site.traffic().clone();
    let mut idle = 0;
    while let Some(wrong) = wrong() {
        let now = site.traffic().clone();
        if now.failures > before.failures || now.sessions.len() > before.sessions.len() {
            return None;
        }
        if idle > IDLE_MAX || now.calls > before.calls + CALLS_MAX {
            site.cluster.fail(wrong);
            return std::future::pending().await;
        }
        if now.in_flight == 0 && !is_owed() {
            idle += POLL_INTERVAL;
        }
        site.cluster.host.sleep(POLL_INTERVAL).await;
    }
    Some(())
}

/// Awaits a `call` to a proxy, and fails the run if the proxy stalls on it; `what` names the call in the violation.
/// Returns `None` if an upstream request fails meanwhile.
async fn await_or_fail<H: Host, T>(site: &Site<H>, what: &str, call: impl Future<Output = T>) -> Option<T> {
    let late = require_eventually(site, || false, || Some(format!("proxy/late: {what} has no response")));
    tokio::select! { biased; response = call => Some(response), _ = late => None }
}

/// Applies `op` to every key of the proxy workload, in one transaction that is sent directly to `member`. Returns the
/// resulting revision, or `None` if the call fails.
async fn write_all<H: Host>(site: &Site<H>, member: Address, op: fn(Bytes) -> Request) -> Option<i64> {
    let mut txn = pb::TxnRequest::default();
    for key in &site.requests.keys {
        let key = [site.setup.namespace.as_bytes(), key].concat();
        txn.success.push(pb::RequestOp { request: Some(op(key.into())) });
    }
    let outcome = site.logins.direct.call(member, txn).await;
    Some(outcome.reply()?.header()?.revision)
}

fn put_op(key: Bytes) -> Request {
    Request::RequestPut(pb::PutRequest { key, ..Default::default() })
}

fn delete_op(key: Bytes) -> Request {
    Request::RequestDeleteRange(pb::DeleteRangeRequest { key, ..Default::default() })
}

/// Puts and then deletes all keys, so that every watch has an event. Then checks that the proxies deliver the events,
/// and merge client watches into shared upstream watches. Returns `None` if the cluster fails a request.
async fn check_watches<H: Host>(proxies: &Proxies<H>, leader: Address) -> Option<()> {
    let site = &proxies.site;
    let instances = proxies.ready();
    let before: Vec<u64> = instances.iter().map(|instance| instance.upstream.observer().tick()).collect();
    let put_revision = write_all(site, leader, put_op).await?;
    let delete_revision = write_all(site, leader, delete_op).await?;

    let progress =
        !Exemption::ProxyRareProgress.applies(site.cluster.knobs.watch_progress_ms > PROGRESS_MS_MAX);
    for (Instance { upstream, .. }, before) in instances.iter().zip(before) {
        let wrong = || {
            let observer = upstream.observer();
            observer.late(put_revision, progress).or_else(|| observer.unshared(put_revision, before))
        };
        require_eventually(site, || upstream.observer().awaits(delete_revision, progress), wrong).await?;
    }
    Some(())
}

/// Revokes the leases of all leasing sessions except the current session of each of the `instances`. Otherwise writers
/// would wait for the keys held by abandoned sessions until those leases expire. Returns `None` if a revocation gets no
/// response.
pub(super) async fn revoke_lost_sessions<H: Host>(
    site: &Site<H>,
    instances: &[Instance<H>],
    leader: Address,
) -> Option<()> {
    let mut sessions = site.traffic().sessions.clone();
    for instance in instances {
        let last = sessions.iter().rposition(|(client, _)| *client == instance.upstream.client.number);
        if let Some(last) = last {
            sessions.remove(last);
        }
    }
    for (client, id) in sessions {
        if site.logins.direct.call(leader, pb::LeaseRevokeRequest { id }).await.is_unknown() {
            return None;
        }
        site.traffic().sessions.retain(|session| *session != (client, id));
    }
    Some(())
}

async fn check_calls<H: Host>(site: &Site<H>, instance: &Instance<H>) -> Option<()> {
    for identity in 0..site.logins.count() {
        let leases = vec![site.requests.lease(), site.requests.lease()];
        await_or_fail(site, "a renewal", instance.renew(site.logins.metadata(identity), leases)).await?;
    }
    // With authentication, a proxy has no user with which to release its held keys. With slow reads, a member takes
    // long to notify it.
    let may_keep_keys = site.has_leasing() && (site.cluster.knobs.auth || site.cluster.knobs.read > 0);
    if !Exemption::ProxyHeldKey.applies(may_keep_keys) {
        for key in &site.requests.keys {
            let put = pb::PutRequest { lease: 0, ..site.requests.put(key.clone()) };
            await_or_fail(site, "a put", instance.call(site.logins.metadata(0), put.into())).await?;
        }
    }
    Some(())
}

async fn read<H: Host>(
    instance: &Instance<H>,
    key: &Bytes,
    serializable: bool,
) -> Option<(pb::RangeResponse, Served)> {
    let site = &instance.upstream.site;
    let range = pb::RangeRequest { key: key.clone(), serializable, ..Default::default() };
    let call = instance.call(site.logins.metadata(0), range.into());
    match await_or_fail(site, "a range", call).await?? {
        (Outcome::Ok(Reply::Range(reply)), served) => Some((reply, served)),
        _ => None,
    }
}

async fn check_caches<H: Host>(site: &Site<H>, instance: &Instance<H>) -> Option<()> {
    let cluster = &site.cluster;
    let keys = &site.requests.keys;
    for key in keys {
        let Some((first, _)) = read(instance, key, false).await else {
            // A user may not be permitted to read.
            if Exemption::UnfinishedCheck.applies(cluster.knobs.auth) {
                return Some(());
            }
            return None;
        };
        let (second, served) = read(instance, key, true).await?;
        // With ordering, a newer response in between makes the cached one stale.
        if served != Served::Cached
            && !Exemption::ProxyOutdatedCache.applies(first.header != second.header || site.setup.ordering)
        {
            cluster.fail(format!("proxy/cache: the response for {key:?} was not kept"));
        }
    }

    // A linearizable read that takes no virtual time was served from a key that the proxy holds by leasing.
    let now = cluster.host.now();
    let mut count = 0;
    let mut bytes = 0;
    for key in keys.iter().rev() {
        let (reply, _) = read(instance, key, false).await?;
        if cluster.host.now() > now {
            break;
        }
        count += 1;
        bytes +=
            reply.kvs.iter().filter_map(|kv| kv.decode_kv().ok()).map(|kv| kv.value.len()).sum::<usize>();
    }
    if count > 0 {
        judge::judged!("proxy/limit");
    }
    if count > site.limits.held_keys_max || bytes > site.limits.held_bytes_max {
        cluster
            .fail(format!("proxy/limit: it holds {count} keys with {bytes} bytes, beyond {:?}", site.limits));
    }
    Some(())
}
