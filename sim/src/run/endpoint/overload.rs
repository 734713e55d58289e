//! The final checks of overload. They test that a heavy client mostly delays only itself: when
//! it floods a member with expensive writes, when disks are slow, and when it stops reading its responses.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use futures_util::future::{join, join_all};
use http_body_util::{BodyExt as _, Full};
use kontiki::{
    error::Refusal,
    internals::{self, Body},
    server::api::{Connection, Grpc, PerConnection as _},
    wire::etcdserverpb::{
        self as pb,
        compare::{CompareResult, CompareTarget, TargetUnion},
        request_op::Request,
    },
};
use prost::Message as _;
use tonic::codegen::Service as _;

use super::Check;
use crate::{
    base::units::{Address, Micros},
    check::Exemption,
    cluster::simulated::SimHandle,
    drivers::{event_loop::run_in, host::Host},
    history::Outcome,
    plan::ScenarioOption,
};

/// How many keys an expensive write compares. Comparing that many values costs a quarter of the write window, but adds
/// few bytes to the recorded history.
const COMPARED_KEYS: usize = 40;

const FLOOD_WRITES: usize = 60;

/// The size of the flood on slow disks. With three voters, its last write waits for the write window for longer than
/// the request timeout.
const LONG_FLOOD_WRITES: usize = 400;

/// The flood check applies only if ordinary puts are faster than this. Slower writes leave the write window because of
/// their age, so a flood is not held back.
const QUICK_WRITE: Micros = 20_000;

const SLOW_SYNC: Micros = 200_000;

/// The size of the large value that frozen readers request. `FROZEN_GETS` responses of this size exceed all response
/// buffers of the default memory budget.
const VALUE_BYTES: usize = 1 << 20;
const FROZEN_GETS: usize = 140;

/// The number of connections that stop reading their responses. Together they can occupy all of a member's response
/// buffers.
const FROZEN_READERS: usize = 10;

/// The extra latency from which a get counts as having waited for a response buffer. Such a wait always takes longer
/// than this.
const BUFFER_WAIT: Micros = 150_000;

/// How long the frozen readers read nothing. It is long enough for a member to be allowed to disconnect them.
const FROZEN_MAX: Micros = 35_000_000;

impl<H: Host> Check<'_, H> {
    /// Whether the server runs with its production limits. Under `ScenarioOption::Knobs` it does not, so the overload
    /// checks assert nothing, and only the general oracles check their load.
    fn has_shipped_limits(&self) -> bool {
        !self.cluster.has(ScenarioOption::Knobs)
    }

    /// Creates the `COMPARED_KEYS` keys that expensive writes compare. Returns the latency of the slowest put, or
    /// `None` if one fails.
    async fn put_compared_keys(&self, member: Address) -> Option<Micros> {
        let mut slowest = 0;
        for number in 0..COMPARED_KEYS {
            let start = self.cluster.host.now();
            self.put(member, &format!("overload/compared/{number}"), "v").await?;
            slowest = slowest.max(self.cluster.host.now() - start);
        }
        Some(slowest)
    }

    async fn expensive_write(&self, member: Address, number: usize) -> Outcome {
        let compare = pb::Compare {
            key: "overload/compared/".into(),
            range_end: "overload/compared0".into(),
            result: CompareResult::Equal.into(),
            target: CompareTarget::Value.into(),
            target_union: Some(TargetUnion::Value("v".into())),
        };
        let put = Request::RequestPut(Self::put_request("overload/heavy", &number.to_string()));
        let txn = pb::TxnRequest {
            compare: vec![compare],
            success: vec![pb::RequestOp { request: Some(put) }],
            failure: Vec::new(),
        };
        self.client.call(member, txn).await
    }

    pub(super) async fn check_small_write_passes_a_flood(&self, member: Address) -> Option<()> {
        let usual = self.put_compared_keys(member).await?;
        let ended = AtomicUsize::new(0);
        let heavy = (0..FLOOD_WRITES).map(|number| {
            let ended = &ended;
            async move {
                let outcome = self.expensive_write(member, number).await;
                ended.fetch_add(1, Relaxed);
                super::revision(&outcome)
            }
        });
        let light = async {
            while ended.load(Relaxed) == 0 {
                self.cluster.host.sleep(1 + usual / 8).await;
            }
            self.put(member, "overload/light", "light").await
        };
        let (flood, light) = join(join_all(heavy), light).await;

        let all_succeeded = light.is_some() && !flood.contains(&None);
        if !self.has_shipped_limits() || usual >= QUICK_WRITE || !all_succeeded {
            return None;
        }
        self.require("overload/flood", flood.iter().any(|heavy| *heavy > light), || {
            format!("a small put at member {member} has waited for all {FLOOD_WRITES} writes of a flood")
        });
        Some(())
    }

    pub(super) async fn check_slow_disks_refuse_no_flood(&self, member: Address) -> Option<()> {
        self.put_compared_keys(member).await?;
        for voter in self.voters() {
            if let Some(pace) = self.cluster.pace(voter) {
                pace.set_sync((SLOW_SYNC, SLOW_SYNC));
            }
        }
        let began = self.cluster.host.now();
        let outcomes =
            join_all((0..LONG_FLOOD_WRITES).map(|number| self.expensive_write(member, number))).await;

        // Small limits on proposals and uncommitted bytes reject such a flood by design.
        let backlog_fits = !self.cluster.has(ScenarioOption::SmallLimits)
            && self.cluster.knobs.tuning.apply_lag_max as usize > LONG_FLOOD_WRITES;
        if !self.has_shipped_limits() || !backlog_fits {
            return None;
        }

        let too_many = Refusal::TooManyRequests.to_string();
        let mut refused = 0;
        for outcome in &outcomes {
            if let Outcome::Refused { message, .. } | Outcome::Unknown(message) = outcome
                && *message == too_many
            {
                refused += 1;
            }
        }
        if Exemption::FormerRelayTarget
            .applies(refused > 0 && self.cluster.net.has_left_target(member, began))
        {
            return Some(());
        }
        self.require("overload/slow-disk", refused == 0, || {
            format!(
                "member {member} has refused {refused} of {LONG_FLOOD_WRITES} writes that only wait for fsyncs"
            )
        });
        Some(())
    }

    /// Checks that one client that stops reading its responses delays no other client, and stays connected. Then checks
    /// that the member disconnects at least one of several such clients, once they occupy all its buffers.
    pub(super) async fn check_frozen_readers_delay_no_other(&self, member: Address) -> Option<()> {
        let knobs = &self.cluster.knobs;
        let takes_value = knobs.request_bytes_max > VALUE_BYTES && knobs.quota_bytes == 0;
        if !self.has_shipped_limits() || !takes_value || knobs.auth {
            return None;
        }

        self.put(member, "overload/large", &"v".repeat(VALUE_BYTES)).await?;
        let host = self.cluster.host.clone();
        let process = self.cluster.process(member)?;
        let handle = self.cluster.handle(member)?;
        let reading = async move {
            let readers = Readers { host, services: Grpc::new(handle) };
            let frozen: [Connection; FROZEN_READERS] = Default::default();
            let alone = readers.time_of_a_get().await;
            let _first = readers.freeze(&frozen[..1], FROZEN_GETS).await;
            let beside = readers.time_of_a_get().await;
            let was_evicted = internals::is_evicted(&frozen[0]);
            let _others = readers.freeze(&frozen[1..], FROZEN_GETS / 8).await;
            readers.time_of_a_get().await;
            Ok((alone, beside, [was_evicted, frozen.iter().any(internals::is_evicted)]))
        };
        let (alone, beside, evicted) = run_in(&self.cluster.host, process, reading).await.ok()?;

        let holds = beside < alone + BUFFER_WAIT && evicted == [false, true];
        self.require("overload/frozen-reader", holds, || {
            format!("a get takes {alone} µs alone and {beside} beside a frozen reader; evictions of one and of several: {evicted:?}")
        });
        Some(())
    }
}

/// Clients that call a member's gRPC services inside its process. They consume response bodies frame by frame, as a
/// socket would, and so can stop reading midway.
struct Readers<H: Host> {
    host: H,
    services: Grpc<SimHandle<H>>,
}

impl<H: Host> Readers<H> {
    async fn get(&self, connection: &Connection) -> Body {
        let get = pb::RangeRequest { key: "overload/large".into(), serializable: true, ..Default::default() }
            .encode_to_vec();
        let framed = bytes::Bytes::from([&[0], &(get.len() as u32).to_be_bytes()[..], &get].concat());
        let request =
            http::Request::post("/etcdserverpb.KV/Range").body(Full::new(framed)).expect("the path is valid");
        let Ok(response) = self.services.over(connection).call(request).await;
        response.into_body()
    }

    async fn time_of_a_get(&self) -> Micros {
        let start = self.host.now();
        let mut body = self.get(&Connection::default()).await;
        while body.frame().await.is_some() {}
        self.host.now() - start
    }

    /// Sends `gets` requests on each connection, reads the first two frames of each response, and then reads nothing
    /// for [`FROZEN_MAX`]. Returns the unread bodies, which keep their buffers until they are dropped.
    async fn freeze(&self, connections: &[Connection], gets: usize) -> Vec<Body> {
        let unread = join_all((0..gets * connections.len()).map(|number| async move {
            let mut body = self.get(&connections[number / gets]).await;
            for _ in 0..2 {
                body.frame().await;
            }
            body
        }))
        .await;
        self.host.sleep(FROZEN_MAX).await;
        unread
    }
}
