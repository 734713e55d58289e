//! Clients that let a token or a lease grow old while faults happen, and ask how much life it has left. The ledger
//! oracle checks the responses.

use kontiki::wire::etcdserverpb as pb;

use super::client::Client;
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::ledger::token_probe,
    cluster::simulated::SimCluster,
    drivers::host::Host,
};

/// The base of the ids of the leases. The client's number is added to it.
const LEASES: i64 = 6_000_000;

/// The TTL of a lease that is never renewed, in seconds. It outlasts the run.
const TTL: i64 = 300;

const POLL_INTERVAL: Micros = 500_000;

/// Logs in at `member`, and uses the token there until the time `until`. The pauses between uses are mostly shorter
/// than the token's TTL, and sometimes longer.
pub(crate) async fn use_token<H: Host>(cluster: &SimCluster<H>, rng: &Rng, member: Address, until: Micros) {
    let client = Client::for_task(cluster).certified(false);
    let ttl = cluster.knobs.token_life().as_micros() as Micros;
    let too_long = ttl + 2 * cluster.knobs.token_ttl * cluster.knobs.drift_ppm + 1_100_000;
    let mut has_token = false;
    while cluster.host.now() < until {
        // A call without a response may use the token at any later time, so each failure is followed by a new login.
        if !has_token && !client.log_in(member).await {
            cluster.host.sleep(POLL_INTERVAL).await;
            continue;
        }
        let fits = cluster.host.now() + too_long < until;
        let pause = if fits && rng.chance(300_000) { too_long } else { rng.between(ttl / 4, ttl / 2) };
        cluster.until(until.min(cluster.host.now() + pause)).await;
        has_token = client.call_once(member, token_probe().into()).await.reply().is_some();
    }
}

/// Grants a long lease, never renews it, and asks random members for its remaining TTL until the time `until`.
pub(crate) async fn age_lease<H: Host>(cluster: &SimCluster<H>, rng: &Rng, until: Micros) {
    let client = Client::for_task(cluster);
    let id = LEASES + i64::from(client.number);
    client.call_eventually(pb::LeaseGrantRequest { id, ttl: TTL }).await;
    while cluster.host.now() < until
        && let Some(member) = cluster.anywhere(rng)
    {
        client.call(member, pb::LeaseTimeToLiveRequest { id, keys: false }).await;
        cluster.host.sleep(rng.below(2 * POLL_INTERVAL)).await;
    }
    client.revoke_eventually(id).await;
}

/// Grants a lease with the shortest TTL at `member`, and leaves it to expire.
pub(crate) async fn grant_short_lease<H: Host>(cluster: &SimCluster<H>, member: Address) {
    Client::for_task(cluster).call(member, pb::LeaseGrantRequest { id: 0, ttl: 1 }).await;
}
