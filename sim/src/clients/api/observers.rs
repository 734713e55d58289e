//! Tests the election service's `Observe` stream, as part of the `WholeApi` workload. `Observe` only reads the keys
//! under an election's name, so this module simulates candidates by quickly putting and deleting plain keys.

use bytes::Bytes;
use futures_util::future::{join, join_all};
use kontiki::wire::{etcdserverpb as pb, v3electionpb as electionpb};

use super::{ApiClient, Incoming};
use crate::{
    base::units::Micros,
    check::{api::observe, timeline_with_ledger},
    clients::names::turn_name,
    drivers::{
        host::Host,
        streams::{Opening, Part},
    },
    history::{self, Call, Reply},
};

const ELECTION: &str = "observed";

/// Three candidate keys of the observed election, and two keys just outside of its prefix.
const KEYS: [&str; 5] = ["observed/a", "observed/b", "observed/c", "observed", "observed0"];

/// How long `Observe` streams stay open after the fault phase. This is less than the shortest liveness phase.
const LINGER: Micros = 400_000;

/// The responses that one `Observe` stream delivered, with the election's name and the time at which the stream was
/// opened.
struct Observed {
    name: Bytes,
    start: history::Micros,
    responses: Vec<electionpb::LeaderResponse>,
}

impl<H: Host> ApiClient<H> {
    /// Runs an election with simulated candidates, observes it and one election of the plan's clients, and checks the
    /// reported leaders against the history.
    pub(super) async fn hold_an_election(&self) {
        let names = [ELECTION.into(), ELECTION.into(), turn_name(true, self.rng.below(2) as u8)];
        let observing = join_all(names.map(|name| self.observe(name)));
        let (observed, ()) = join(observing, self.with_deadline(self.run_candidates())).await;
        let ledger = self.cluster.ledger();
        let timeline = self.cluster.record(|history| timeline_with_ledger(history, &ledger));
        for Observed { name, start, responses } in observed.into_iter().flatten() {
            for _ in &responses {
                self.cluster.probe.count("leader observed");
            }
            if let Some(wrong) = observe::wrong(&timeline, &name, start, &responses, self.cluster.compacted())
            {
                self.cluster.fail(format!("api/observe: in a stream from {start} on, {wrong}"));
            }
        }
    }

    /// Runs `work`, and cancels it `LINGER` after the end of the fault phase, when the observed responses must be
    /// checked.
    async fn with_deadline(&self, work: impl Future) {
        tokio::select! {
            biased;
            _ = work => {}
            () = self.cluster.until(self.until + LINGER) => {}
        }
    }

    /// Simulates candidates that campaign, proclaim and resign, by putting and deleting their keys until the fault
    /// phase ends. Several calls often run concurrently.
    async fn run_candidates(&self) {
        let rounds = self.rng.log_between(4, 16);
        while let Some(member) = self.pick_member() {
            let mut calls = Vec::new();
            for _ in 0..self.rng.between(1, 4) {
                let key = Bytes::from_static(self.rng.pick(&KEYS).as_bytes());
                let call: Call = if self.rng.chance(400_000) {
                    pb::DeleteRangeRequest { key, ..Default::default() }.into()
                } else {
                    pb::PutRequest { key, value: self.requests.value(), ..Default::default() }.into()
                };
                calls.push(self.client.call(member, call));
            }
            join_all(calls).await;

            let next = self.cluster.host.now() + self.rng.below(2 * self.until / rounds);
            self.cluster.until(next.min(self.until)).await;
        }
    }

    /// Observes the election `name` until the fault phase ends, and reopens the stream on a random member whenever it
    /// closes. Returns the responses of each stream.
    async fn observe(&self, name: Bytes) -> Vec<Observed> {
        let mut all = Vec::new();
        while let Some(member) = self.pick_member() {
            let mut observed =
                Observed { name: name.clone(), start: self.cluster.time(), responses: Vec::new() };
            let client = self.client.with_metadata(self.metadata()).with_timeout(self.until / 2);
            let pause = self.draw_pause();
            let read = async {
                let opening = Opening::Observe(electionpb::LeaderRequest { name: name.clone() });
                let mut stream = Incoming::open(&client, member, opening).await?;
                loop {
                    match stream.next().await? {
                        Ok(Part::Reply(Reply::Leader(response))) => observed.responses.push(response),
                        Ok(part) => {
                            stream.fail_if("api/observe", Some(format!("{part:?} came")));
                            break;
                        }
                        Err(status) => {
                            stream.log_in_if_needed(&status).await;
                            break;
                        }
                    }
                    self.cluster.host.sleep(pause).await;
                }
                Some(())
            };
            self.with_deadline(read).await;
            self.with_deadline(self.cluster.host.sleep(self.until / 16)).await;
            all.push(observed);
        }
        all
    }
}
