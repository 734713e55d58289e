//! Observes elections. `Observe` only looks at the keys below a name, so the candidates of this client's own election
//! are plain keys that come and go quickly.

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

/// The candidates, and two keys just outside of the election.
const KEYS: [&str; 5] = ["observed/a", "observed/b", "observed/c", "observed", "observed0"];

/// How long streams stay open in the liveness phase: less than the shortest one lasts.
const LINGER: Micros = 400_000;

/// What one stream brought.
struct Observed {
    name: Bytes,
    start: history::Micros,
    responses: Vec<electionpb::LeaderResponse>,
}

impl<H: Host> ApiClient<H> {
    /// Observes this client's election and one of the plan's, and judges what came.
    pub(super) async fn hold_an_election(&self) {
        let names = [ELECTION.into(), ELECTION.into(), turn_name(true, self.rng.below(2) as u8)];
        let observing = join_all(names.map(|name| self.observe(name)));
        let (observed, ()) = join(observing, self.in_time(self.stand())).await;
        let ledger = self.world.ledger();
        let timeline = self.world.record(|history| timeline_with_ledger(history, &ledger));
        for Observed { name, start, responses } in observed.into_iter().flatten() {
            responses.iter().for_each(|_| self.world.probe.count("leader observed"));
            let wrong = observe::wrong(&timeline, &name, start, &responses, self.world.compacted());
            self.world
                .fail_if(wrong.map(|wrong| format!("api/observe: in a stream from {start} on, {wrong}")));
        }
    }

    /// Gives `work` up when it is time to judge.
    async fn in_time(&self, work: impl Future) {
        tokio::select! {
            biased;
            _ = work => {}
            () = self.world.until(self.until + LINGER) => {}
        }
    }

    /// Candidates come, proclaim and go, often several at once.
    async fn stand(&self) {
        let rounds = self.rng.log_between(4, 16);
        while let Some(member) = self.member() {
            let call = |_| {
                let key = Bytes::from_static(self.rng.pick(&KEYS).as_bytes());
                let call: Call = match self.rng.chance(400_000) {
                    true => pb::DeleteRangeRequest { key, ..Default::default() }.into(),
                    false => {
                        pb::PutRequest { key, value: self.requests.value(), ..Default::default() }.into()
                    }
                };
                self.client.call(member, call)
            };
            join_all((0..self.rng.between(1, 4)).map(call)).await;
            let next = self.world.host.now() + self.rng.below(2 * self.until / rounds);
            self.world.until(next.min(self.until)).await;
        }
    }

    /// Observes an election, at another member whenever the stream ends.
    async fn observe(&self, name: Bytes) -> Vec<Observed> {
        let mut all = Vec::new();
        while let Some(member) = self.member() {
            let mut observed =
                Observed { name: name.clone(), start: self.world.time(), responses: Vec::new() };
            let (client, pause) =
                (self.client.sending(self.metadata()).patient(self.until / 2), self.pause());
            let read = async {
                let opening = Opening::Observe(electionpb::LeaderRequest { name: name.clone() });
                let mut stream = Incoming::open(&client, member, opening).await?;
                loop {
                    match stream.next().await? {
                        Ok(Part::Reply(Reply::Leader(response))) => observed.responses.push(response),
                        Ok(part) => break stream.fail_if("api/observe", Some(format!("{part:?} came"))),
                        Err(status) => break stream.learn_from(&status).await,
                    }
                    self.world.host.sleep(pause).await;
                }
                Some(())
            };
            self.in_time(read).await;
            self.in_time(self.world.host.sleep(self.until / 16)).await;
            all.push(observed);
        }
        all
    }
}
