//! The client and the checks of a managed-membership run. The client writes throughout the run. After each episode it
//! checks that the voters are exactly the pods, and that each pod has all acknowledged writes.

use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex},
};

use kontiki::{
    server::api::{Api, MemberApi as _},
    types::NodeId,
    wire::etcdserverpb as pb,
};

use super::pods::{Pods, SECOND};
use crate::{
    base::{
        lock::lock,
        rng::Rng,
        units::{Address, Micros, address_of},
    },
    drivers::host::Host,
    history::{Call, Reply},
};

/// The maximum number of pods in a run.
pub(super) const PODS_MAX: Address = 7;

/// How long the cluster's membership may take to match the set of pods, once an episode's faults have ended.
const CONVERGES_WITHIN: Micros = 90 * SECOND;

/// A client that writes to the pods and remembers which writes were acknowledged, in order to check the cluster. Clones
/// share that record.
#[derive(Clone)]
pub(super) struct Client {
    pods: Pods,
    seen: Arc<Mutex<Seen>>,
}

#[derive(Default)]
struct Seen {
    acknowledged: BTreeSet<String>,
    revision: i64,
    last_write: Micros,
    longest_gap: Micros,
    paused: bool,
}

/// The parts of an entry of a member list on which the pods must agree.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ListedMember {
    id: NodeId,
    /// The pod that the member's first peer URL names.
    pod: Option<Address>,
    is_learner: bool,
}

impl Client {
    pub fn new(pods: Pods) -> Self {
        Self { pods, seen: Arc::default() }
    }

    async fn call(&self, address: Address, call: Call) -> Option<Reply> {
        let process = self.pods.process(address)?;
        let api = Api::new(self.pods.serving(address)?);
        tokio::select! {
            biased;
            reply = self.pods.host.call(process, address, api, call, None) => reply.ok(),
            () = self.pods.host.sleep(SECOND) => None,
        }
    }

    /// Puts one new key after another on random serving pods, and never returns. Reports a violation if the
    /// acknowledged revisions do not increase.
    pub async fn write(self, rng: Rng) {
        for number in 0_u64.. {
            self.pods.host.sleep(rng.between(SECOND / 10, SECOND / 2)).await;
            let serving: Vec<Address> =
                (1..=PODS_MAX).filter(|pod| self.pods.serving(*pod).is_some()).collect();
            if serving.is_empty() || lock(&self.seen).paused {
                continue;
            }
            let address = *rng.pick(&serving);
            let key = format!("k{number}");
            let put = pb::PutRequest { key: key.clone().into(), ..Default::default() };
            let Some(Reply::Put(reply)) = self.call(address, put.into()).await else { continue };

            let revision = reply.header.map_or(0, |header| header.revision);
            let now = self.pods.host.now();
            let mut seen = lock(&self.seen);
            judge::judged!("not-empty");
            if revision <= seen.revision {
                self.pods.fail(format!(
                    "not-empty: m{address} is at revision {revision}, after {}",
                    seen.revision
                ));
            }
            seen.acknowledged.insert(key);
            seen.longest_gap = seen.longest_gap.max(now - seen.last_write);
            seen.revision = revision;
            seen.last_write = now;
            self.pods.probe.count("writes acknowledged");
        }
    }

    pub fn pause(&self, paused: bool) {
        lock(&self.seen).paused = paused;
    }

    /// Returns the longest time without an acknowledged write since the previous call of this method, and resets the
    /// measurement.
    pub fn take_longest_gap(&self) -> Micros {
        let mut seen = lock(&self.seen);
        let now = self.pods.host.now();
        let current_gap = now - seen.last_write;
        seen.last_write = now;
        std::mem::take(&mut seen.longest_gap).max(current_gap)
    }

    /// Whether pods 1 to `replicas` all serve clients, and each lists exactly these pods as the members, all of them
    /// voters.
    fn has_converged(&self, replicas: u32) -> bool {
        let mut expected = BTreeSet::new();
        for pod in 1..=replicas {
            let Some(handle) = self.pods.serving(pod) else { return false };
            expected.insert(ListedMember { id: handle.header().member, pod: Some(pod), is_learner: false });
        }

        for handle in (1..=replicas).filter_map(|pod| self.pods.serving(pod)) {
            let mut listed = BTreeSet::new();
            for member in handle.members() {
                let pod = member.peer_urls.first().and_then(|url| address_of(url));
                listed.insert(ListedMember { id: member.id, pod, is_learner: member.learner });
            }
            if listed != expected {
                return false;
            }
        }
        true
    }

    /// Describes the state of `pod`, for the report of a cluster that does not converge.
    fn describe(&self, pod: Address) -> String {
        let members = self.pods.serving(pod).map(|handle| handle.members().len());
        format!("m{pod} serves with {members:?} members, and waits for {:?}", self.pods.waiting_for(pod))
    }

    /// Returns whether each of the pods 1 to `replicas` responds to a linearizable read. Reports a violation if a
    /// response lacks an acknowledged write.
    async fn do_all_serve_reads(&self, replicas: u32) -> bool {
        for pod in 1..=replicas {
            let mut missing = lock(&self.seen).acknowledged.clone();
            let all = pb::RangeRequest {
                key: "k".into(),
                range_end: "l".into(),
                keys_only: true,
                ..Default::default()
            };
            let Some(Reply::Range(reply)) = self.call(pod, all.into()).await else { return false };
            if !missing.is_empty() {
                judge::judged!("durable");
            }
            for found in reply.kvs.iter().filter_map(|kv| kv.decode_kv().ok()) {
                missing.remove(&*String::from_utf8_lossy(&found.key));
            }
            if let Some(key) = missing.first() {
                self.pods.fail(format!(
                    "durable: m{pod} lacks {} acknowledged writes, such as {key}",
                    missing.len()
                ));
            }
        }
        true
    }

    /// Waits until the members are exactly the pods 1 to `replicas` and each serves reads, and returns the member ids
    /// in pod order. After `CONVERGES_WITHIN` it reports a violation and returns no ids.
    pub async fn converge(&self, replicas: u32) -> Vec<NodeId> {
        judge::judged!("converges");
        let until = self.pods.host.now() + CONVERGES_WITHIN;
        while !(self.has_converged(replicas)
            && self.do_all_serve_reads(replicas).await
            && self.has_converged(replicas))
        {
            if self.pods.host.now() > until {
                let states: Vec<String> = (1..=replicas).map(|pod| self.describe(pod)).collect();
                self.pods.fail(format!("converges: {}", states.join("; ")));
                return Vec::new();
            }
            self.pods.host.sleep(SECOND / 2).await;
        }
        self.pods.log(format!("converged to {replicas}"));
        (1..=replicas).filter_map(|pod| Some(self.pods.serving(pod)?.header().member)).collect()
    }
}
