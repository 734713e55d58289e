//! Defines the Prometheus metrics of the relay, which forwards a degraded member's client requests to a peer. etcd has
//! no equivalent. They are added to a member's `Metrics` separately, with `add_relay`.

use prometheus::{IntCounter, IntGauge};

use super::{Builder, Metrics, families};

families! {
    /// Metrics that show whether this member is forwarding its clients' requests to a peer, and how many it has
    /// forwarded.
    RelayMetrics {
        active: IntGauge = gauge(
            "kontiki_relay_active", "Whether this member lags or is cut off from the leader, and relays requests to a peer: 1 or 0.");
        requests: IntCounter = counter("kontiki_relay_requests_total", "Requests of clients that this member has relayed to a peer.");
    }
}

impl Metrics {
    /// Registers and returns the metrics of the relay, which forwards a degraded member's client requests to a peer.
    /// Must be called at most once.
    pub(crate) fn add_relay(&self) -> RelayMetrics {
        RelayMetrics::new(&Builder(&self.registry))
    }
}
