//! A client that treats one endpoint as a single server: it keeps one connection, writes its own key, and reads it back
//! in each way that a member can serve alone. The ledger oracle checks the order of its writes and the age of its
//! reads.

use bytes::Bytes;
use judge::judged;
use kontiki::{server::api::MemberApi as _, wire::etcdserverpb as pb};

use super::{
    api::back_up,
    client::{Client, GO_CLIENT},
    stream::{Reading, Wanted, keep_watching},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    check::ledger::label,
    cluster::simulated::SimCluster,
    drivers::host::{Host, Process},
    history::{Call, Outcome},
};

const FIRST_CLIENT: u32 = 100_000;

/// The timeout of the calls that the client does not give up early. It is longer than a member's own.
const TIMEOUT: Micros = 12_000_000;

/// The maximum number of writes of one client.
const WRITES_MAX: u64 = 40;

struct EndpointClient<H: Host> {
    cluster: SimCluster<H>,
    client: Client<H>,
    rng: Rng,
    member: Address,
    key: Bytes,
    has_deleted: bool,
    /// The newest revision that the member has acknowledged, and the process that did so.
    newest_acknowledged: Option<(Process, i64)>,
}

/// Runs a client at `member` until the time `until`.
pub(crate) async fn stay_at<H: Host>(
    cluster: SimCluster<H>,
    rng: Rng,
    member: Address,
    until: Micros,
    is_go_client: bool,
) {
    let number = FIRST_CLIENT + cluster.probe.turn("client that stays at one endpoint");
    let metadata = if is_go_client { GO_CLIENT } else { &[] };
    // With a certificate, no login has to get through the degraded member.
    let client = Client::new(cluster.clone(), number, TIMEOUT)
        .certified(true)
        .as_root()
        .on_one_connection()
        .with_metadata(metadata);
    let key = format!("endpoint/{number}").into();
    let mut this =
        EndpointClient { cluster, client, rng, member, key, has_deleted: false, newest_acknowledged: None };
    if this.rng.chance(500_000) {
        this.watch_until(until);
    }

    let pause_max = 3 * until.saturating_sub(this.cluster.host.now()) / WRITES_MAX;
    for number in 0..WRITES_MAX {
        if this.cluster.host.now() >= until {
            return;
        }
        // A failed write is followed by the next one at once.
        if !this.write(number).await.is_unknown() {
            this.read().await;
            this.cluster.host.sleep(this.rng.below(pause_max)).await;
        }
    }
}

impl<H: Host> EndpointClient<H> {
    /// Returns the client, half of the time with a timeout after which it gives up long before the member would.
    fn with_drawn_timeout(&self) -> Client<H> {
        let knobs = &self.cluster.knobs;
        if self.rng.chance(500_000) {
            return self
                .client
                .with_timeout(self.rng.between(knobs.write_time(), 2 * knobs.election_timeout()));
        }
        self.client.clone()
    }

    async fn write(&mut self, number: u64) -> Outcome {
        let label = label(self.client.number, number);
        let key = self.key.clone();
        let call: Call = if !self.has_deleted && self.rng.chance(100_000) {
            self.has_deleted = true;
            let range_end = [&key[..], label.as_bytes()].concat().into();
            pb::DeleteRangeRequest { key, range_end, prev_kv: false }.into()
        } else {
            pb::PutRequest { key, value: label.into(), ..Default::default() }.into()
        };
        // A write at another member makes this member's watch mirror an event, or overwrites an abandoned write.
        let member = match self.cluster.anywhere(&self.rng) {
            Some(other) if self.rng.chance(200_000) => other,
            _ => self.member,
        };
        let process = self.cluster.process(member);
        let outcome = self.with_drawn_timeout().call(member, call).await;
        if member == self.member
            && let Some(header) = outcome.reply().and_then(|reply| reply.header())
        {
            self.newest_acknowledged = process.map(|process| (process, header.revision));
        }
        outcome
    }

    async fn read(&self) {
        let client = self.with_drawn_timeout();
        let get = pb::RangeRequest { key: self.key.clone(), ..Default::default() };
        match self.rng.below(10) {
            0..=4 => drop(client.call(self.member, pb::RangeRequest { serializable: true, ..get }).await),
            5 => drop(client.call(self.member, get).await),
            6 => drop(client.call(self.member, pb::HashKvRequest::default()).await),
            7 | 8 => self.watch_until(self.cluster.host.now() + self.cluster.knobs.election_timeout()),
            _ => self.take_snapshot(&client).await,
        }
    }

    fn watch_until(&self, until: Micros) {
        let create = pb::WatchCreateRequest { key: self.key.clone(), ..Default::default() };
        let reading = Reading { until, slow: 0, slow_until: 0, ask_progress: 0 };
        let wanted = vec![Wanted::new(create)];
        let watching = keep_watching(
            self.cluster.clone(),
            self.client.clone(),
            self.rng.clone(),
            self.member,
            wanted,
            reading,
        );
        self.cluster.host.spawn(Process::SIMULATOR, Box::pin(watching));
    }

    /// Downloads a snapshot, which is not in the history. A member never relays it, so the member itself must have
    /// applied all that it has acknowledged.
    async fn take_snapshot(&self, client: &Client<H>) {
        let cluster = &self.cluster;
        let is_saved = back_up(client, self.member, 0).await;
        let Some((process, acknowledged)) = self.newest_acknowledged else { return };
        let Some(handle) = cluster.handle(self.member) else { return };
        if cluster.process(self.member) != Some(process) {
            return;
        }

        let applied = handle.header().revision.0;
        if applied >= acknowledged {
            return;
        }
        judged!("endpoint/reflection");
        if is_saved {
            cluster.fail(format!(
                "endpoint/reflection at {}: member {} has acknowledged revision {acknowledged}, and serves a snapshot at {applied}",
                cluster.time(),
                self.member
            ));
        }
    }
}
