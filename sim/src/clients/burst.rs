//! Bursts of requests, which a plan uses to put load on a member around a fault. Two clients write and read one or two
//! keys and renew a lease, one at the target member and one at the others, without waiting for responses. Some reads at
//! the target look for a value that was just written elsewhere.
//!
//! The effects of a fault show when the target's responses are compared with writes made elsewhere at the same time. A
//! sequential client has only one call in flight when its member is cut off, whereas a burst has many.

use bytes::Bytes;
use kontiki::wire::etcdserverpb::{self as pb, request_op::Request};

use super::{client::Client, names};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::{Call, Outcome},
};

/// The maximum number of calls in one burst of requests.
const CALLS_MAX: u64 = 60;

/// The first client number for bursts of requests. Each burst uses two numbers.
const NUMBERS: u32 = 1_000;

/// The base of the lease ids that bursts of requests use. The burst's client number is added to it.
const LEASES: i64 = 1_000_000;

/// The parameters of a request burst.
#[derive(Clone, Copy, Debug)]
pub struct Burst {
    /// The target member of the burst. It gets half of the calls, and the other running members get the rest.
    pub hit: Address,
    /// Whether some writes at other members are followed, once acknowledged, by a read of the same key at the target
    /// member.
    pub looks: bool,
    /// Whether most calls of the burst are lease renewals.
    pub leases: bool,
    /// The average interval between two calls of the burst.
    pub pause: Micros,
    /// The virtual time at which the burst ends.
    pub until: Micros,
}

/// Sends a burst of up to `CALLS_MAX` requests to the member `hit` and its peers, without waiting for the responses.
pub async fn burst<H: Host>(
    cluster: SimCluster<H>,
    rng: Rng,
    Burst { hit, looks, leases, pause, until }: Burst,
) {
    let first = rng.below(4) as u8;
    let second = if rng.chance(500_000) { first } else { first + 1 };
    let keys = [names::key(first), names::key(second)];
    // The first of the two clients calls only the target member.
    let number = NUMBERS + cluster.probe.turn("rush") * 2;
    let timeout = cluster.knobs.patience;
    let lease = LEASES + i64::from(number);
    let ttl = rng.between(1, 6) as i64;
    let clients = [number, number + 1].map(|number| Client::new(cluster.clone(), number, timeout).as_root());

    for call in 0..CALLS_MAX {
        cluster.host.sleep(rng.below(pause * 2 + 1)).await;
        if cluster.host.now() >= until {
            return;
        }
        let others: Vec<Address> = cluster.living().into_iter().filter(|member| *member != hit).collect();
        let elsewhere = rng.chance(500_000) && !others.is_empty();
        let member = if elsewhere { *rng.pick(&others) } else { hit };
        let client = clients[usize::from(elsewhere)].clone();
        let value = format!("{}.{call}", client.number);
        let request = if call == 0 {
            pb::LeaseGrantRequest { id: lease, ttl }.into()
        } else if looks && elsewhere && rng.chance(400_000) {
            let write = pb::PutRequest { key: keys[0].clone(), value: value.into(), ..Default::default() };
            write_then_read(&cluster, (client, member, write), (clients[0].clone(), hit));
            continue;
        } else if leases && rng.chance(600_000) {
            pb::LeaseKeepAliveRequest { id: lease }.into()
        } else {
            draw(&rng, rng.pick(&keys).clone(), value, lease)
        };
        cluster
            .host
            .spawn(Process::SIMULATOR, Box::pin(async move { drop(client.call(member, request).await) }));
    }
}

/// Spawns a task that sends a put to one member and, as soon as it is acknowledged, reads the key from another member
/// with a second client.
fn write_then_read<H: Host>(
    cluster: &SimCluster<H>,
    (writer, write_at, write): (Client<H>, Address, pb::PutRequest),
    (reader, read_at): (Client<H>, Address),
) {
    let read = pb::RangeRequest { key: write.key.clone(), ..Default::default() };
    let both = async move {
        if let Outcome::Ok(_) = writer.call(write_at, write).await {
            reader.call(read_at, read).await;
        }
    };
    cluster.host.spawn(Process::SIMULATOR, Box::pin(both));
}

fn draw(rng: &Rng, key: Bytes, value: String, id: i64) -> Call {
    let get = pb::RangeRequest { key: key.clone(), ..Default::default() };
    let lease = if rng.chance(100_000) { id } else { 0 };
    let put = pb::PutRequest { key: key.clone(), value: value.into(), lease, ..Default::default() };
    match rng.below(40) {
        0..14 => put.into(),
        14..28 => get.into(),
        28..31 => pb::DeleteRangeRequest { key, ..Default::default() }.into(),
        31..35 => pb::LeaseKeepAliveRequest { id }.into(),
        35 => pb::LeaseRevokeRequest { id }.into(),
        36 => pb::LeaseTimeToLiveRequest { id, keys: false }.into(),
        _ => {
            let success = vec![
                pb::RequestOp { request: Some(Request::RequestRange(get)) },
                pb::RequestOp { request: Some(Request::RequestPut(put)) },
            ];
            pb::TxnRequest { success, ..Default::default() }.into()
        }
    }
}
