//! Puts readers where a member least expects them, in runs with [`ScenarioOption::SlowReaders`]. The usual oracles
//! check what they get.
//!
//! - Any client may take a response piece by piece, and wait for a compaction or a snapshot in between. A member reads
//!   the values of a large response only as it sends them.
//! - A client reads between the application of a write and its publication.
//! - Cached values are evicted at random, as if other keys had filled the cache.

use bytes::Bytes;
use futures_util::future::{join, join_all};
use http_body_util::{BodyExt as _, StreamBody};
use kontiki::{
    internals::{self, Body},
    server::api::Api,
    wire::etcdserverpb as pb,
};

use super::{
    client::Client,
    names::key,
    stream::{Reading, Wanted, keep_watching},
    workload::{Setup, Workload},
};
use crate::{
    base::{
        rng::Rng,
        units::{Address, Micros},
    },
    cluster::simulated::{Occasion, SimCluster, SimHandle},
    drivers::host::{Host, Process},
    history::Call,
    plan::{Moment, ScenarioOption},
};

const CLIENT: u32 = 860;
const TIMEOUT: Micros = 3_000_000;

/// The longest pause before one chunk of a response.
const PAUSE_MAX: Micros = 400_000;

/// The maximum number of pauses in one response, so that most responses arrive before their clients give up.
const PAUSES_MAX: u32 = 3;

/// The maximum number of unpublished batches in a run that get readers.
const BATCHES_MAX: usize = 6;

/// Sometimes returns `api` changed so that `client` takes the response to `call` slowly, and otherwise `api` itself.
pub(super) fn maybe_slowed<H: Host>(
    client: &Client<H>,
    api: Api<SimHandle<H>>,
    call: &Call,
) -> Api<SimHandle<H>> {
    let cluster = &client.cluster;
    let may_be_large = matches!(call, Call::Range(_) | Call::Txn(_) | Call::DeleteRange(_));
    if !may_be_large || !cluster.has(ScenarioOption::SlowReaders) || cluster.fault_phase_left() == 0 {
        return api;
    }
    let rng = Rng::of(cluster.host.now() ^ u64::from(client.number), "slow reader");
    if client.number != CLIENT && !rng.chance(100_000) {
        return api;
    }
    let cluster = cluster.clone();
    internals::map_responses(api, move |body| slow_body(cluster.clone(), rng.clone(), body))
}

fn slow_body<H: Host>(cluster: SimCluster<H>, rng: Rng, mut body: Body) -> Body {
    let frames = async_stream::stream! {
        let mut pauses = 0;
        let mut data_frames = 0;
        loop {
            if pauses < PAUSES_MAX && rng.chance(600_000) {
                pauses += 1;
                pause(&cluster, &rng).await;
            }
            let Some(frame) = body.frame().await else { return };
            data_frames += u32::from(frame.as_ref().is_ok_and(|frame| frame.is_data()));
            if data_frames == 2 {
                cluster.probe.count("response taken in pieces");
            }
            yield frame;
        }
    };
    Body::new(StreamBody::new(frames))
}

/// Waits for a random time within the fault phase, but only until some member has removed rows.
async fn pause<H: Host>(cluster: &SimCluster<H>, rng: &Rng) {
    let span = rng.log_between(1_000, PAUSE_MAX).min(cluster.fault_phase_left());
    tokio::select! {
        biased;
        _ = cluster.moments.next(Moment::Compacts, 0) => cluster.probe.count("slow reader outlasted a compaction"),
        _ = cluster.moments.next(Moment::Installs, 0) => cluster.probe.count("slow reader outlasted a snapshot"),
        () = cluster.host.sleep(span) => {}
    }
}

/// The workload that reads all keys slowly, reads before publications, and evicts cached values.
#[derive(Clone)]
pub(crate) struct SlowReaders<H: Host> {
    cluster: SimCluster<H>,
    rng: Rng,
    calm_from: Micros,
}

impl<H: Host> Workload<H> for SlowReaders<H> {
    fn start(&Setup { cluster, plan, .. }: &Setup<'_, H>) -> Option<Self> {
        if !cluster.has(ScenarioOption::SlowReaders) {
            return None;
        }
        let rng = Rng::of(plan.seed, "slow readers");
        let readers = Self { cluster: cluster.clone(), rng, calm_from: plan.calm_from };
        let this = readers.clone();
        let work = async move {
            let lists = join_all((0..this.rng.between(1, 6)).map(|_| this.list_slowly()));
            let evictions = join_all((0..this.rng.log_between(1, 30)).map(|_| this.evict()));
            join(join(lists, evictions), this.follow_publications()).await;
        };
        cluster.host.spawn(Process::SIMULATOR, Box::pin(work));
        Some(readers)
    }
}

fn all_keys(serializable: bool) -> pb::RangeRequest {
    pb::RangeRequest { key: key(0), range_end: Bytes::from_static(b"l"), serializable, ..Default::default() }
}

impl<H: Host> SlowReaders<H> {
    fn client(&self, number: u32) -> Client<H> {
        Client::new(self.cluster.clone(), number, TIMEOUT).certified(true).as_root()
    }

    /// Waits for a random moment in the later part of the fault phase, when there are keys, and picks a member.
    async fn wait_and_pick_member(&self) -> Option<Address> {
        self.cluster.until(self.rng.between(self.calm_from / 2, self.calm_from)).await;
        self.cluster.anywhere(&self.rng)
    }

    async fn list_slowly(&self) {
        if let Some(member) = self.wait_and_pick_member().await {
            self.client(CLIENT).call(member, all_keys(self.rng.chance(500_000))).await;
        }
    }

    async fn evict(&self) {
        if let Some(member) = self.wait_and_pick_member().await
            && let Some(handle) = self.cluster.handle(member)
        {
            self.cluster.probe.count("cached values evicted");
            internals::evict_values(&handle, self.rng.log_between(1, 2_000) as usize);
        }
    }

    async fn follow_publications(&self) {
        let mut occasions = self.cluster.occasions.subscribe();
        let mut batches = 0;
        while batches < BATCHES_MAX
            && let Some((member, occasion)) = occasions.recv().await
        {
            if occasion == Occasion::Unpublished {
                batches += 1;
                let this = self.clone();
                let read = async move { this.read_unpublished(member).await };
                self.cluster.host.spawn(Process::SIMULATOR, Box::pin(read));
            }
        }
    }

    async fn read_unpublished(&self, member: Address) {
        self.cluster.probe.count("read before a publication");
        let client = self.client(CLIENT + 2);
        let calls: [Call; _] = [
            all_keys(true).into(),
            pb::RangeRequest { count_only: true, ..all_keys(true) }.into(),
            pb::RangeRequest { key: key(self.rng.below(3) as u8), serializable: true, ..Default::default() }
                .into(),
            pb::HashKvRequest::default().into(),
            pb::LeaseLeasesRequest {}.into(),
        ];
        let range = all_keys(true);
        let create = pb::WatchCreateRequest {
            key: range.key,
            range_end: range.range_end,
            prev_kv: true,
            ..Default::default()
        };
        let until = self.cluster.host.now() + 4 * self.cluster.knobs.write_time();
        let reading = Reading { until, slow: 0, slow_until: 0, ask_progress: 0 };
        let watching = keep_watching(
            self.cluster.clone(),
            client.clone(),
            self.rng.clone(),
            member,
            vec![Wanted::new(create)],
            reading,
        );
        join(join_all(calls.map(|call| client.call(member, call))), watching).await;
    }
}
