//! A cheap final check (the rule `liveness/served`): a healthy cluster must respond to each kind of
//! request.
//!
//! During the faults any call may time out, so the other oracles would accept a method that never succeeds.

use kontiki::wire::etcdserverpb as pb;

use super::{availability::leader_of_healthy, liveness::CHECK_TIMEOUT};
use crate::{
    base::rng::Rng,
    clients::client::{Client, ROOT},
    cluster::simulated::SimCluster,
    drivers::host::Host,
    history::Call,
    plan::Plan,
};

const CLIENT: u32 = 913;

/// The id of the lease that this check grants. No other simulated client uses it.
const LEASE: i64 = 0x5e12_1ce5;

/// How many times a request is tried before a missing response is a violation. A single attempt may get none if its
/// entry reaches the member in a snapshot.
const ATTEMPTS: usize = 3;

/// If the cluster is healthy, sends requests of the KV, Lease, Maintenance, Cluster and Auth
/// services to random voters, and checks that each gets a response. The other oracles check the contents.
pub(super) async fn examine<H: Host>(cluster: &SimCluster<H>, plan: &Plan) {
    let rng = Rng::of(plan.seed, "services");
    let voters = cluster.voters();
    if leader_of_healthy(cluster).is_none() {
        return;
    }
    let client = Client::new(cluster.clone(), CLIENT, CHECK_TIMEOUT).as_root();
    let calls: [Call; _] = [
        pb::LeaseGrantRequest { ttl: 60, id: LEASE }.into(),
        pb::PutRequest { key: "served".into(), lease: LEASE, ..Default::default() }.into(),
        pb::LeaseKeepAliveRequest { id: LEASE }.into(),
        pb::LeaseTimeToLiveRequest { id: LEASE, keys: true }.into(),
        pb::TxnRequest::default().into(),
        pb::DeleteRangeRequest { key: "served".into(), prev_kv: true, ..Default::default() }.into(),
        pb::LeaseRevokeRequest { id: LEASE }.into(),
        pb::StatusRequest {}.into(),
        pb::HashRequest {}.into(),
        pb::DefragmentRequest {}.into(),
        pb::AlarmRequest::default().into(),
        pb::MemberListRequest { linearizable: true }.into(),
        pb::AuthStatusRequest {}.into(),
        pb::AuthUserGetRequest { name: ROOT.into() }.into(),
        pb::AuthRoleListRequest {}.into(),
    ];
    for call in calls {
        let member = *rng.pick(&voters);
        judge::judged!("liveness/served");
        for attempt in 1.. {
            let outcome = client.call(member, call.clone()).await;
            if !outcome.is_unknown() {
                break;
            }
            if attempt == ATTEMPTS {
                cluster.fail(format!(
                    "liveness/served: member {member} keeps responding {outcome:?} to {call:?}"
                ));
                return;
            }
        }
    }
    cluster.probe.count("each service called");
}
