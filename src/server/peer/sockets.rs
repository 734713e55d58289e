//! Implements the transport's `Environment` trait for production and for madsim. It gives `server::transport` its
//! sockets, tokio tasks and timers, disk, and Prometheus metrics.

use std::{
    io,
    sync::{Arc, OnceLock},
    time::Duration,
};

use hyper::{HeaderMap, Method, StatusCode};
use prometheus::IntCounter;
use tokio::runtime::Handle;

use super::{dial::Connection, leases::LeaseClient, probes::Probes, traffic::Traffic};
use crate::{
    runtime::PeerEvent,
    server::{
        metrics::Metrics,
        net::{RejectionLog, Tls, tasks},
        transport::{Body, Count, Environment, Observation, Progress, Transport, headers, link::Peer},
    },
    storage::MachineDisk,
    sync::{Mutex, lock},
    types::{Instant, NodeId},
};

/// The interval between the probes that measure the round-trip time to a peer, and compare the two clocks.
const PROBE_PERIOD: Duration = Duration::from_secs(4);

pub(super) struct Sockets {
    me: NodeId,
    disk: MachineDisk,
    pub tls: Arc<Tls>,
    pub now: Arc<dyn Fn() -> Instant + Send + Sync>,
    start: tokio::time::Instant,
    pub metrics: Arc<Metrics>,
    pub runtime: Handle,
    refusals: RejectionLog,
    /// The statistics on Raft appends for `/v2/stats`. They are only recorded once `HttpPeers::measure_traffic` has set
    /// this field.
    pub traffic: OnceLock<Arc<Traffic>>,
}

/// The state that the production environment keeps for each peer: its Prometheus counters, the client for lease
/// requests, and the results of its probes.
pub(super) struct PeerState {
    /// The values of the metric labels: this member's id and the peer's id.
    labels: [String; 2],
    pub sent_bytes: IntCounter,
    received_bytes: IntCounter,
    sent_failures: IntCounter,
    received_failures: IntCounter,
    pub leases: LeaseClient,
    pub probes: Mutex<Probes>,
}

impl Sockets {
    /// Creates the transport's environment for the member `me`. It must be called within a tokio runtime, on which the
    /// transport's tasks will run.
    pub fn new(
        me: NodeId,
        disk: MachineDisk,
        tls: Arc<Tls>,
        now: Arc<dyn Fn() -> Instant + Send + Sync>,
        metrics: Arc<Metrics>,
    ) -> Self {
        Self {
            me,
            disk,
            tls,
            now,
            start: tokio::time::Instant::now(),
            metrics,
            runtime: Handle::current(),
            refusals: RejectionLog::new(),
            traffic: OnceLock::new(),
        }
    }

    fn count_sending(&self, to: NodeId, progress: Progress) {
        let network = &self.metrics.network;
        let label = [to.to_string()];
        let in_flight_change = if progress == Progress::Began { 1 } else { -1 };
        network.snapshot_sends.with_label_values(&label).add(in_flight_change);
        match progress {
            Progress::Began => {}
            Progress::Done(took) => {
                network.snapshot_send_success.with_label_values(&label).inc();
                network.snapshot_send_seconds.with_label_values(&label).observe(took.as_secs_f64());
            }
            Progress::Failed => network.snapshot_send_failures.with_label_values(&label).inc(),
        }
    }

    fn count_receiving(&self, from: Option<NodeId>, progress: Progress) {
        let network = &self.metrics.network;
        let label = [from.map_or("unknown".into(), |id| id.to_string())];
        let in_flight_change = if progress == Progress::Began { 1 } else { -1 };
        network.snapshot_receives.with_label_values(&label).add(in_flight_change);
        match progress {
            Progress::Began => {}
            Progress::Done(took) => {
                network.snapshot_receive_success.with_label_values(&label).inc();
                network.snapshot_receive_seconds.with_label_values(&label).observe(took.as_secs_f64());
                self.metrics.disk.snap_db_save.observe(took.as_secs_f64());
            }
            Progress::Failed => network.snapshot_receive_failures.with_label_values(&label).inc(),
        }
    }
}

impl Environment for Sockets {
    type Connection = Connection;
    type Disk = MachineDisk;
    type PeerState = PeerState;

    fn now(&self) -> Instant {
        (self.now)()
    }

    fn elapsed(&self) -> Duration {
        self.start.elapsed()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send + 'static {
        tokio::time::sleep(duration)
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    fn spawn_blocking(&self, task: impl Future<Output = ()> + Send + 'static) {
        tasks::spawn_blocking(&self.runtime, task);
    }

    async fn connect(&self, url: &str, write_timeout: Duration) -> io::Result<Connection> {
        Connection::open(&self.tls, url, write_timeout).await
    }

    fn disk(&self) -> MachineDisk {
        MachineDisk::clone(&self.disk)
    }

    fn peer_state(&self, id: NodeId) -> PeerState {
        let network = &self.metrics.network;
        let label = [id.to_string()];
        PeerState {
            labels: [self.me.to_string(), id.to_string()],
            sent_bytes: network.peer_sent_bytes.with_label_values(&label),
            received_bytes: network.peer_received_bytes.with_label_values(&label),
            sent_failures: network.peer_sent_failures.with_label_values(&label),
            received_failures: network.peer_received_failures.with_label_values(&label),
            leases: LeaseClient::new(&self.tls),
            probes: Mutex::default(),
        }
    }

    #[inline]
    fn count(&self, peer: &PeerState, count: Count) {
        let network = &self.metrics.network;
        match count {
            Count::Sent(bytes) => peer.sent_bytes.inc_by(bytes),
            Count::Received(bytes) => peer.received_bytes.inc_by(bytes),
            Count::SendFailed => peer.sent_failures.inc(),
            Count::ReceiveFailed => peer.received_failures.inc(),
            Count::Active(active) => {
                network.active_peers.with_label_values(&peer.labels).set(active.into());
                if !active {
                    network.disconnected_peers.with_label_values(&peer.labels).inc();
                }
            }
            Count::Stopped => {
                drop(network.known_peers.remove_label_values(&peer.labels));
                drop(network.active_peers.remove_label_values(&peer.labels));
            }
        }
    }

    #[inline]
    fn observe(&self, observation: Observation<'_>) {
        match (observation, self.traffic.get()) {
            (Observation::Offered(message), Some(traffic)) => traffic.record_sent(message),
            (Observation::Received(message, _), Some(traffic)) => traffic.record_received(message),
            (Observation::Reported(PeerEvent::Unreachable(id)), Some(traffic)) => {
                traffic.record_send_failure(*id)
            }
            (Observation::Sending(to, progress), _) => self.count_sending(to, progress),
            (Observation::Receiving(from, progress), _) => self.count_receiving(from, progress),
            (Observation::Synced(took), _) => self.metrics.disk.snap_db_fsync.observe(took.as_secs_f64()),
            _ => {}
        }
    }

    fn should_log(&self, refusal: &str) -> bool {
        self.refusals.should_log(None, refusal).is_some()
    }
}

/// Starts the lease renewal task and the round-trip probe for a peer that was added to the member list, and marks the
/// peer as known in the metrics.
pub(super) fn start(transport: &Arc<Transport<Sockets>>, peer: &Arc<Peer<Sockets>>) {
    let env = &transport.env;
    peer.env_state.leases.start(env, peer);
    peer.spawn(env, probe(Arc::clone(transport), Arc::clone(peer)));
    env.metrics.network.known_peers.with_label_values(&peer.env_state.labels).set(1);
}

/// Probes `peer` periodically and records the results for the metrics and the problem list. It runs until its task is
/// aborted.
async fn probe(transport: Arc<Transport<Sockets>>, peer: Arc<Peer<Sockets>>) {
    let mut period = tokio::time::interval(PROBE_PERIOD);
    let round_trip_seconds =
        transport.env.metrics.network.peer_round_trip.with_label_values(&[&peer.id.to_string()]);
    let mut idle_connection = None;
    loop {
        period.tick().await;
        let connection = match idle_connection.take() {
            Some(connection) => Ok(connection),
            None => transport.connect(&peer.url()).await,
        };
        let Ok(mut connection) = connection else { continue };

        let request =
            headers::build_request(Method::GET, "/raft/probing", HeaderMap::new(), None, Body::default());
        let sent_at = transport.env.elapsed();
        let sent_unix_seconds = unix_seconds();
        let response = transport.request(&mut connection, request).await;
        let round_trip = transport.env.elapsed() - sent_at;
        let response = match response {
            Ok(response) => response,
            Err(error) => {
                if error.kind() == io::ErrorKind::TimedOut {
                    lock(&peer.env_state.probes).record_round_trip(sent_at, round_trip);
                }
                continue;
            }
        };
        round_trip_seconds.observe(round_trip.as_secs_f64());
        if response.status() != StatusCode::OK {
            continue;
        }

        let body = transport.body_text(response.into_body()).await;
        let mut probes = lock(&peer.env_state.probes);
        probes.record_round_trip(sent_at, round_trip);
        probes.record_clock_drift(&body, sent_unix_seconds, unix_seconds());
        idle_connection = Some(connection);
    }
}

#[allow(clippy::disallowed_types, reason = "the time is only compared with a peer's, for the problem list")]
fn unix_seconds() -> f64 {
    std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default().as_secs_f64()
}
